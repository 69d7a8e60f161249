import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A share group member. Usage: ShareMember BOOTSTRAP GROUP TOPIC.
 *
 * <p>It rejects records whose offset ends in 99, releases the first delivery of those whose offset
 * ends in 7, and accepts the rest. It leaves the group when standard input is closed.
 *
 * <p>It prints one line per event, with times in microseconds since the Unix epoch:
 *
 *  <ul>
 *    <li>"R partition offset deliveryCount time key": a poll returned this record at that time.
 *    <li>"K partition offset time": the broker confirmed an accept that was sent at that time.
 *    <li>"L ..." and "X ...": the same for a release and a reject.
 *    <li>"E reason": a non-fatal error.
 *  </ul>
 */
public final class ShareMember {
    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("group.id", arguments[1]);
        settings.put("share.acknowledgement.mode", "explicit");
        settings.put("max.poll.records", "50");
        settings.put("key.deserializer", StringDeserializer.class.getName());
        settings.put("value.deserializer", StringDeserializer.class.getName());
        AtomicBoolean ended = new AtomicBoolean();
        Thread input = new Thread(() -> {
            try {
                while (System.in.read() >= 0) { }
            } catch (java.io.IOException closed) {
                // Treat an error like EOF.
            }
            ended.set(true);
        });
        input.setDaemon(true);
        input.start();
        try (KafkaShareConsumer<String, String> consumer = new KafkaShareConsumer<>(settings)) {
            consumer.subscribe(List.of(arguments[2]));
            while (!ended.get()) {
                try {
                    work(consumer);
                } catch (KafkaException | IllegalStateException error) {
                    printLine("E " + error);
                }
            }
        }
    }

    private static void work(KafkaShareConsumer<String, String> consumer) {
        ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(200));
        long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        List<String> acknowledgements = new ArrayList<>();
        List<Integer> partitions = new ArrayList<>();
        for (ConsumerRecord<String, String> record : records) {
            int count = record.deliveryCount().orElse((short) 0);
            String topicPartition = record.partition() + " " + record.offset();
            printLine("R " + topicPartition + " " + count + " " + now + " " + record.key());
            if (record.offset() % 100 == 99) {
                consumer.acknowledge(record, AcknowledgeType.REJECT);
                acknowledgements.add("X " + topicPartition);
            } else if (record.offset() % 10 == 7 && count == 1) {
                consumer.acknowledge(record, AcknowledgeType.RELEASE);
                acknowledgements.add("L " + topicPartition);
            } else {
                consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                acknowledgements.add("K " + topicPartition);
            }
            partitions.add(record.partition());
        }
        if (records.isEmpty()) {
            return;
        }
        long sent = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        Map<TopicIdPartition, Optional<KafkaException>> outcomes = consumer.commitSync();
        for (int at = 0; at < acknowledgements.size(); at++) {
            int partition = partitions.get(at);
            boolean confirmed = outcomes.entrySet().stream()
                    .anyMatch(one -> one.getKey().partition() == partition && one.getValue().isEmpty());
            if (confirmed) {
                printLine(acknowledgements.get(at) + " " + sent);
            }
        }
        outcomes.forEach((topicPartition, error) -> error.ifPresent(it -> printLine("E " + topicPartition + " " + it)));
    }

    private static void printLine(String line) {
        System.out.println(line);
    }
}
