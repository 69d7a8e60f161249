import java.time.Duration;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Measures how fast the members of a share group drain a topic. Records are acknowledged implicitly
 * by the next poll or, if the job sets "synced", one at a time with commitSync.
 */
public final class Queue {
    public static void main(String[] arguments) throws Exception {
        Run.serve(run -> {
            if (run.is("plain")) {
                return List.of(() -> consume(run));
            }
            begin(run, run.is("ordered") ? Map.of("share.ordering", "key") : Map.of());
            AtomicLong left = new AtomicLong(run.number("records"));
            return Collections.nCopies(run.number("members"), () -> work(run, left));
        });
    }

    /** Configures the share group to start at the earliest offset, and applies {@code more}. */
    static void begin(Run run, Map<String, String> more) throws Exception {
        Map<String, String> settings = new HashMap<>(more);
        settings.put("share.auto.offset.reset", "earliest");
        Collection<AlterConfigOp> changes = settings.entrySet().stream()
            .map(it -> new AlterConfigOp(new ConfigEntry(it.getKey(), it.getValue()), AlterConfigOp.OpType.SET))
            .collect(Collectors.toList());
        try (Admin admin = Admin.create(run.client())) {
            ConfigResource group = new ConfigResource(ConfigResource.Type.GROUP, run.name());
            admin.incrementalAlterConfigs(Map.of(group, changes)).all().get();
        }
    }

    static KafkaShareConsumer<byte[], byte[]> member(Run run) {
        Map<String, Object> settings = run.client();
        settings.put("group.id", run.name());
        if (run.is("synced")) {
            settings.put("share.acknowledgement.mode", "explicit");
            // Otherwise a few members would acquire all the records that may be in flight.
            settings.put("max.poll.records", 50);
        }
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        KafkaShareConsumer<byte[], byte[]> consumer = new KafkaShareConsumer<>(settings, bytes, bytes);
        consumer.subscribe(List.of(run.topic(0)));
        return consumer;
    }

    /** The baseline: a consumer without a group reads the same records repeatedly. */
    private static void consume(Run run) {
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        TopicPartition partition = new TopicPartition(run.topic(0), 0);
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(run.client(), bytes, bytes)) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            run.ready();
            while (!run.isOver()) {
                run.count("records", consumer.poll(Duration.ofMillis(200)).count());
                // Rewind well before the log end, where a fetch would block.
                if (consumer.position(partition) > run.number("records") / 2) {
                    consumer.seek(partition, 0);
                }
            }
        }
    }

    private static void work(Run run, AtomicLong left) {
        try (KafkaShareConsumer<byte[], byte[]> consumer = member(run)) {
            boolean isReady = false;
            while (!run.isOver()) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(Duration.ofMillis(200));
                if (records.isEmpty()) {
                    continue;
                }
                if (!isReady) {
                    run.ready();
                    isReady = true;
                }
                if (run.is("synced")) {
                    acknowledge(run, consumer, records);
                } else {
                    run.count("records", records.count());
                    run.count("bytes", (long) records.count() * run.number("record_bytes"));
                }
                if (left.addAndGet(-records.count()) <= 0) {
                    run.nothingLeft();
                }
            }
        }
    }

    private static void acknowledge(
            Run run, KafkaShareConsumer<byte[], byte[]> consumer, ConsumerRecords<byte[], byte[]> records) {
        for (ConsumerRecord<byte[], byte[]> record : records) {
            if (run.isOver()) {
                return;
            }
            long requested = System.nanoTime();
            consumer.acknowledge(record);
            consumer.commitSync().values().forEach(error -> error.ifPresent(it -> {
                throw it;
            }));
            run.recordLatency("acknowledged", requested);
            run.count("records", 1);
            run.count("bytes", record.value().length);
        }
    }

    private Queue() {}
}
