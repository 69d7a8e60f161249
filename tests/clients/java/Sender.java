import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A long-lived producer with the default configuration. Usage: Sender BOOTSTRAP.
 *
 * <p>For each line "TOPIC FIRST COUNT" on standard input, it produces COUNT numbers starting at
 * FIRST to partition 0, waits for the results, and prints "ok" or "E reason".
 */
public final class Sender {
    private static final long TIMEOUT_SECONDS = 60;

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try (KafkaProducer<String, String> producer =
                new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                String[] words = line.split(" ");
                long first = Long.parseLong(words[1]);
                long end = first + Long.parseLong(words[2]);
                try {
                    List<Future<?>> sent = new ArrayList<>();
                    for (long number = first; number < end; number++) {
                        sent.add(producer.send(new ProducerRecord<>(words[0], 0, null, Long.toString(number))));
                    }
                    for (Future<?> record : sent) {
                        record.get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
                    }
                    System.out.println("ok");
                } catch (Exception error) {
                    System.out.println("E " + error);
                }
            }
        }
    }

    private Sender() {}
}
