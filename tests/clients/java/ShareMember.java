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
 * A member of a share group: ShareMember BOOTSTRAP GROUP TOPIC.
 *
 * <p>It says on standard output what happens, a line each: "R partition offset count time key" for a record that it got, with
 * the microseconds since 1970 at which its poll ended, and once the
 * broker has confirmed what became of that, "K partition offset time" if it was accepted at that time, "L ..." if it was given back, "X ..." if it
 * was rejected; "E reason" for an error that it goes on after. Of records whose offsets end with 7 the first delivery is given
 * back, those that end with 99 are rejected. It leaves when standard input ends.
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
                // The same as its end.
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
                    say("E " + error);
                }
            }
        }
    }

    private static void work(KafkaShareConsumer<String, String> consumer) {
        ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(200));
        long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        List<String> said = new ArrayList<>();
        List<Integer> partitions = new ArrayList<>();
        for (ConsumerRecord<String, String> record : records) {
            int count = record.deliveryCount().orElse((short) 0);
            String place = record.partition() + " " + record.offset();
            say("R " + place + " " + count + " " + now + " " + record.key());
            if (record.offset() % 100 == 99) {
                consumer.acknowledge(record, AcknowledgeType.REJECT);
                said.add("X " + place);
            } else if (record.offset() % 10 == 7 && count == 1) {
                consumer.acknowledge(record, AcknowledgeType.RELEASE);
                said.add("L " + place);
            } else {
                consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                said.add("K " + place);
            }
            partitions.add(record.partition());
        }
        if (records.isEmpty()) {
            return;
        }
        long sent = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        Map<TopicIdPartition, Optional<KafkaException>> outcomes = consumer.commitSync();
        for (int at = 0; at < said.size(); at++) {
            int partition = partitions.get(at);
            boolean confirmed = outcomes.entrySet().stream()
                    .anyMatch(one -> one.getKey().partition() == partition && one.getValue().isEmpty());
            if (confirmed) {
                say(said.get(at) + " " + sent);
            }
        }
        outcomes.forEach((place, error) -> error.ifPresent(it -> say("E " + place + " " + it)));
    }

    private static void say(String line) {
        System.out.println(line);
    }
}
