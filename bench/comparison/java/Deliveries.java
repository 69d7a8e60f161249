import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;

/** Measures share group latency, from scheduled send time to delivery, at a fixed produce rate. */
public final class Deliveries {
    public static void main(String[] arguments) throws Exception {
        Run.serve(run -> {
            Queue.begin(run, Map.of());
            List<Run.Worker> workers = new ArrayList<>(List.of(new Source(run)));
            for (int member = 0; member < run.number("members"); member++) {
                workers.add(() -> work(run));
            }
            return workers;
        });
    }

    private static void work(Run run) {
        try (KafkaShareConsumer<byte[], byte[]> consumer = Queue.member(run)) {
            boolean isReady = false;
            while (!run.isOver()) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(200))) {
                    long due = ByteBuffer.wrap(record.value()).getLong();
                    run.recordLatency("e2e", due);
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

    private Deliveries() {}
}
