import java.time.Duration;
import java.util.Map;
import java.util.Scanner;
import java.util.TreeMap;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import tools.jackson.databind.ObjectMapper;

/**
 * Bank accounts whose only storage is a topic. Rebuilds the balances from the topic, then runs the
 * commands on standard input: "deposit ACCOUNT AMOUNT", "withdraw ACCOUNT AMOUNT", "close ACCOUNT".
 */
public class Bank {
    /** Includes the resulting balance, because compaction keeps only an account's last event. */
    public record Event(String type, long amount, long balance) {}

    static final String TOPIC = "accounts";
    static final Map<String, Object> CONFIG = Map.of("bootstrap.servers", System.getenv("CORELOG_BOOTSTRAP"));
    static final ObjectMapper JSON = new ObjectMapper();

    final Map<String, Long> balances = new TreeMap<>();

    public static void main(String[] args) throws Exception {
        var bank = new Bank();
        bank.replay();
        bank.runCommands(new Scanner(System.in));
    }

    /** The only place that changes the state. A null event is a tombstone. */
    void apply(String account, Event event) {
        if (event == null) {
            balances.remove(account);
        } else {
            balances.put(account, event.balance());
        }
    }

    /** Reads all partitions from the beginning to their current end, without a consumer group. */
    void replay() throws Exception {
        try (var consumer = new KafkaConsumer<>(CONFIG, new StringDeserializer(), new StringDeserializer())) {
            var partitions = consumer.partitionsFor(TOPIC).stream()
                .map(info -> new TopicPartition(TOPIC, info.partition()))
                .toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            int count = 0;
            // Compare positions, not record counts: compaction leaves gaps in the offsets.
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    apply(record.key(), record.value() == null ? null : JSON.readValue(record.value(), Event.class));
                    count++;
                }
            }
            System.out.println("replayed " + count + " events: " + balances);
        }
    }

    void runCommands(Scanner input) throws Exception {
        try (var producer = new KafkaProducer<>(CONFIG, new StringSerializer(), new StringSerializer())) {
            while (input.hasNext()) {
                String command = input.next();
                String account = input.next();
                long balance = balances.getOrDefault(account, 0L);
                long amount = command.equals("close") ? 0 : input.nextLong();
                Event event = switch (command) {
                    case "deposit" -> new Event("Deposited", amount, balance + amount);
                    case "withdraw" -> new Event("Withdrawn", amount, balance - amount);
                    case "close" -> null;
                    default -> throw new IllegalArgumentException("unknown command: " + command);
                };
                if (event != null && (amount <= 0 || event.balance() < 0)) {
                    System.out.println("rejected: " + command + " " + account + " " + amount);
                    continue;
                }
                // Change the state only after the broker has the event on disk.
                String value = event == null ? null : JSON.writeValueAsString(event);
                producer.send(new ProducerRecord<>(TOPIC, account, value)).get();
                apply(account, event);
            }
        }
        System.out.println("balances: " + balances);
    }
}
