import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.PartitionInfo;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Copies a topic in transactions, or reads the committed records. Usage: Transfer copy BOOTSTRAP ID
 * FROM TO, or Transfer read BOOTSTRAP TOPIC.
 *
 * <p>copy aborts every second transaction, and prints "C count" after a commit and "A" after an
 * abort. It exits when everything is copied, or on the first error; the test then restarts it. read
 * prints "partition value" for each record.
 */
public final class Transfer {
    public static void main(String[] arguments) {
        try {
            if (arguments[0].equals("copy")) {
                copy(arguments[1], arguments[2], arguments[3], arguments[4]);
            } else {
                read(arguments[1], arguments[2]);
            }
        } catch (Exception error) {
            System.out.println("E " + error);
            // Exit without closing the clients, to simulate a crash.
            Runtime.getRuntime().halt(1);
        }
    }

    private static KafkaConsumer<String, String> consumer(String bootstrap, String group) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        if (group != null) {
            settings.put("group.id", group);
            settings.put("session.timeout.ms", "6000");
            settings.put("heartbeat.interval.ms", "500");
        }
        settings.put("isolation.level", "read_committed");
        settings.put("enable.auto.commit", "false");
        settings.put("auto.offset.reset", "earliest");
        settings.put("max.poll.records", "10");
        // The seek after an abort has to wait for the in-flight fetch.
        settings.put("fetch.max.wait.ms", "20");
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    private static boolean isAtEnd(KafkaConsumer<String, String> consumer) {
        Set<TopicPartition> assigned = consumer.assignment();
        Map<TopicPartition, Long> ends = consumer.endOffsets(assigned);
        return assigned.stream().allMatch(it -> consumer.position(it) >= ends.get(it));
    }

    private static void copy(String bootstrap, String id, String from, String to) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("transactional.id", id);
        settings.put("transaction.timeout.ms", "10000");
        try (KafkaConsumer<String, String> consumer = consumer(bootstrap, id);
                KafkaProducer<String, String> producer =
                        new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            consumer.subscribe(List.of(from));
            for (int round = 1;; ) {
                ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(200));
                if (records.isEmpty()) {
                    // A killed member may still own some partitions.
                    if (consumer.assignment().size() == consumer.partitionsFor(from).size() && isAtEnd(consumer)) {
                        return;
                    }
                    continue;
                }
                producer.beginTransaction();
                Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
                for (ConsumerRecord<String, String> record : records) {
                    producer.send(new ProducerRecord<>(to, record.partition(), null, record.value()));
                    offsets.put(new TopicPartition(from, record.partition()), new OffsetAndMetadata(record.offset() + 1));
                }
                producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                if (round++ % 2 == 0) {
                    producer.abortTransaction();
                    rewind(consumer);
                    System.out.println("A");
                } else {
                    producer.commitTransaction();
                    System.out.println("C " + records.count());
                }
            }
        }
    }

    private static void rewind(KafkaConsumer<String, String> consumer) {
        Set<TopicPartition> assigned = consumer.assignment();
        consumer.committed(assigned).forEach((partition, offset) -> {
            if (offset == null) {
                consumer.seekToBeginning(List.of(partition));
            } else {
                consumer.seek(partition, offset);
            }
        });
    }

    private static void read(String bootstrap, String topic) {
        try (KafkaConsumer<String, String> consumer = consumer(bootstrap, null)) {
            Collection<PartitionInfo> partitions = consumer.partitionsFor(topic);
            List<TopicPartition> all = partitions.stream().map(it -> new TopicPartition(topic, it.partition())).toList();
            consumer.assign(all);
            consumer.seekToBeginning(all);
            while (!isAtEnd(consumer)) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
                    System.out.println(record.partition() + " " + record.value());
                }
            }
        }
    }

    private Transfer() {}
}
