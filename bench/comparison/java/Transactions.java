import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Commits transactions back to back, each with a fixed number of records. */
public final class Transactions {
    public static void main(String[] arguments) throws Exception {
        Run.serve(run -> List.of(() -> work(run)));
    }

    private static void work(Run run) {
        int records = run.number("records");
        byte[] value = new byte[run.number("record_bytes")];
        Map<String, Object> settings = run.client();
        settings.put("transactional.id", run.name());
        ByteArraySerializer bytes = new ByteArraySerializer();
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, bytes, bytes)) {
            int partitions = producer.partitionsFor(run.topic(0)).size();
            producer.initTransactions();
            run.ready();
            while (!run.isOver()) {
                long began = System.nanoTime();
                producer.beginTransaction();
                for (int index = 0; index < records; index++) {
                    producer.send(new ProducerRecord<>(run.topic(0), index % partitions, null, value));
                }
                long requested = System.nanoTime();
                producer.commitTransaction();
                run.recordLatency("commit", requested);
                run.recordLatency("transaction", began);
                run.count("requests", 1);
                run.count("records", records);
                run.count("bytes", (long) records * value.length);
            }
        }
    }

    private Transactions() {}
}
