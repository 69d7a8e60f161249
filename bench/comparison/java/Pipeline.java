import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * A consume-transform-produce pipeline whose transactions include the consumer offsets. Latency
 * runs from a record's scheduled send time on the input topic until a read_committed consumer
 * receives it from the output topic.
 */
public final class Pipeline {
    public static void main(String[] arguments) throws Exception {
        Run.serve(run -> {
            // The time at which each transaction's commit was requested, by transaction number.
            Map<Long, Long> commits = new ConcurrentHashMap<>();
            return List.of(new Source(run), () -> transform(run, commits), () -> read(run, commits));
        });
    }

    private static KafkaConsumer<byte[], byte[]> consumer(Run run, int topic) {
        Map<String, Object> settings = run.client();
        settings.put("isolation.level", "read_committed");
        settings.put("auto.offset.reset", "earliest");
        settings.put("enable.auto.commit", false);
        settings.put("group.id", run.name() + "-" + topic);
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(settings, bytes, bytes);
        String name = run.topic(topic);
        consumer.assign(consumer.partitionsFor(name).stream().map(it -> new TopicPartition(name, it.partition())).toList());
        return consumer;
    }

    private static void transform(Run run, Map<Long, Long> commits) {
        long interval = run.number("commit_ms") * 1_000_000L;
        Map<String, Object> settings = run.client();
        settings.put("transactional.id", run.name());
        ByteArraySerializer bytes = new ByteArraySerializer();
        try (KafkaConsumer<byte[], byte[]> consumer = consumer(run, 0);
                KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, bytes, bytes)) {
            producer.initTransactions();
            run.ready();
            long commitAt = System.nanoTime() + interval;
            for (long number = 0; !run.isOver(); ) {
                Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
                producer.beginTransaction();
                for (long left = commitAt - System.nanoTime(); left > 0; left = commitAt - System.nanoTime()) {
                    for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofNanos(left))) {
                        byte[] value = ByteBuffer.wrap(record.value()).putLong(Long.BYTES, number).array();
                        producer.send(new ProducerRecord<>(run.topic(1), record.partition(), null, value));
                        offsets.put(new TopicPartition(record.topic(), record.partition()),
                            new OffsetAndMetadata(record.offset() + 1));
                    }
                }
                long requested = System.nanoTime();
                if (!offsets.isEmpty()) {
                    commits.put(number++, requested);
                    producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                }
                producer.commitTransaction();
                if (!offsets.isEmpty()) {
                    run.recordLatency("commit", requested);
                    run.count("requests", 1);
                }
                commitAt = Math.max(commitAt + interval, System.nanoTime());
            }
        }
    }

    private static void read(Run run, Map<Long, Long> commits) {
        try (KafkaConsumer<byte[], byte[]> consumer = consumer(run, 1)) {
            boolean isReady = false;
            while (!run.isOver()) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(100))) {
                    ByteBuffer value = ByteBuffer.wrap(record.value());
                    long due = value.getLong();
                    run.recordLatency("e2e", due);
                    run.recordLatency("visible", commits.get(value.getLong()));
                    run.count("records", 1);
                    run.count("bytes", record.value().length);
                    if (!isReady && Source.isFresh(due)) {
                        run.ready();
                        isReady = true;
                    }
                }
            }
        }
    }

    private Pipeline() {}
}
