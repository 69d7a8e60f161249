import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Produces records at a fixed rate. Each value starts with its scheduled send time ({@link
 * System#nanoTime}), so a stall counts against every record that was due during it. This avoids
 * coordinated omission.
 */
final class Source implements Run.Worker {
    /** Records older than this belong to the backlog that built up while the workers started. */
    private static final long FRESH_NS = 300_000_000;

    private final Run run;

    Source(Run run) {
        this.run = run;
    }

    static boolean isFresh(long due) {
        return System.nanoTime() - due < FRESH_NS;
    }

    @Override
    public void work() {
        Map<String, Object> settings = run.client();
        settings.put("linger.ms", 0);
        ByteArraySerializer bytes = new ByteArraySerializer();
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, bytes, bytes)) {
            int partitions = producer.partitionsFor(run.topic(0)).size();
            long interval = 1_000_000_000L / run.number("rate");
            long due = System.nanoTime();
            run.ready();
            for (int turn = 0; !run.isOver(); turn++) {
                due += interval;
                for (long left = due - System.nanoTime(); left > 0; left = due - System.nanoTime()) {
                    LockSupport.parkNanos(left);
                }
                byte[] value = ByteBuffer.allocate(run.number("record_bytes")).putLong(due).array();
                producer.send(new ProducerRecord<>(run.topic(0), turn % partitions, null, value));
            }
        }
    }
}
