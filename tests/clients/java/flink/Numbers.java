import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Optional;
import java.util.stream.Stream;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Writes the numbers below COUNT with Apache Flink, exactly once: Numbers BOOTSTRAP TOPIC COUNT CHECKPOINTS NAMING.
 *
 * <p>Resumes from the newest checkpoint in the directory CHECKPOINTS and exits when all numbers are
 * written. NAMING is the sink's transaction naming strategy, INCREMENTING or POOLING, which
 * determines how it finds the transactions that it left open.
 */
public final class Numbers {
    private static final int PER_SECOND = 2_000;

    public static void main(String[] arguments) throws Exception {
        Path checkpoints = Path.of(arguments[3]);
        Configuration settings = new Configuration();
        settings.setString("execution.checkpointing.interval", "300 ms");
        settings.setString("execution.checkpointing.dir", checkpoints.toUri().toString());
        settings.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        settings.setString("restart-strategy.type", "fixed-delay");
        settings.setString("restart-strategy.fixed-delay.attempts", "100");
        settings.setString("restart-strategy.fixed-delay.delay", "500 ms");
        newest(checkpoints).ifPresent(it -> settings.setString("execution.state-recovery.path", it.toUri().toString()));

        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, settings);
        var source = new DataGeneratorSource<String>(
                String::valueOf, Long.parseLong(arguments[2]), RateLimiterStrategy.perSecond(PER_SECOND), Types.STRING);
        var sink = KafkaSink.<String>builder()
                .setBootstrapServers(arguments[0])
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(arguments[1])
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[4]))
                // The broker's maximum, so that only Flink ends the transactions that it left open.
                .setProperty("transaction.timeout.ms", "900000")
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic(arguments[1])
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .build();
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "numbers").sinkTo(sink);
        environment.execute();
    }

    /**
     * Finds the newest complete checkpoint, which is a directory JOB/chk-N with a _metadata file.
     */
    private static Optional<Path> newest(Path checkpoints) throws IOException {
        try (Stream<Path> files = Files.find(checkpoints, 3, (path, about) -> path.endsWith("_metadata"))) {
            return files.map(Path::getParent).max(Comparator.comparingInt(Numbers::number));
        }
    }

    private static int number(Path checkpoint) {
        return Integer.parseInt(checkpoint.getFileName().toString().substring("chk-".length()));
    }

    private Numbers() {}
}
