import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import javax.security.auth.callback.Callback;
import javax.security.auth.login.AppConfigurationEntry; // terminology: allow
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Authentication tests for the Java client. Each line on standard input is a JSON object with an
 * address and credentials. The client produces one record and prints "ok" or "E reason".
 */
public final class Authentication {
    private static final int TIMEOUT_MS = 12_000;

    /** Supplies the task's OAUTHBEARER token. */
    public static final class Bearer implements AuthenticateCallbackHandler {
        static volatile String token;

        @Override
        public void configure(Map<String, ?> settings, String mechanism, List<AppConfigurationEntry> entries) {}

        @Override
        public void handle(Callback[] callbacks) {
            for (Callback callback : callbacks) {
                if (callback instanceof OAuthBearerTokenCallback tokenCallback) {
                    tokenCallback.token(new Token(token, System.currentTimeMillis() + 600_000));
                }
            }
        }

        @Override
        public void close() {}
    }

    private record Token(String value, long lifetimeMs) implements OAuthBearerToken {
        @Override
        public Set<String> scope() {
            return Set.of();
        }

        @Override
        public String principalName() {
            return "unused";
        }

        @Override
        public Long startTimeMs() {
            return null;
        }
    }

    public static void main(String[] arguments) throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            JsonNode task = new ObjectMapper().readTree(line);
            try (KafkaProducer<String, String> producer =
                    new KafkaProducer<>(settings(task), new StringSerializer(), new StringSerializer())) {
                producer.send(new ProducerRecord<>(text(task, "topic"), text(task, "value")))
                    .get(TIMEOUT_MS, TimeUnit.MILLISECONDS);
                System.out.println("ok");
            } catch (Exception error) {
                System.out.println("E " + error.toString().replace('\n', ' '));
            }
        }
    }

    private static Map<String, Object> settings(JsonNode task) throws Exception {
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", text(task, "bootstrap"));
        settings.put("security.protocol", text(task, "protocol"));
        settings.put("max.block.ms", TIMEOUT_MS);
        if (task.hasNonNull("ca")) {
            settings.put("ssl.truststore.type", "PEM");
            settings.put("ssl.truststore.location", text(task, "ca"));
        }
        if (task.hasNonNull("certificate")) {
            settings.put("ssl.keystore.type", "PEM");
            settings.put("ssl.keystore.certificate.chain", Files.readString(Path.of(text(task, "certificate"))));
            settings.put("ssl.keystore.key", Files.readString(Path.of(text(task, "key"))));
        }
        if (task.hasNonNull("mechanism")) {
            String mechanism = text(task, "mechanism");
            settings.put("sasl.mechanism", mechanism);
            String modules = "org.apache.kafka.common.security.";
            String as = " required username=\"" + text(task, "user") + "\" password=\"" + text(task, "password") + "\";";
            if (mechanism.equals("OAUTHBEARER")) {
                Bearer.token = text(task, "token");
                settings.put("sasl.jaas.config", modules + "oauthbearer.OAuthBearerLoginModule required;");
                settings.put("sasl.login.callback.handler.class", Bearer.class.getName());
            } else if (mechanism.equals("PLAIN")) {
                settings.put("sasl.jaas.config", modules + "plain.PlainLoginModule" + as);
            } else {
                settings.put("sasl.jaas.config", modules + "scram.ScramLoginModule" + as);
            }
        }
        return settings;
    }

    private static String text(JsonNode task, String name) {
        return task.path(name).asText();
    }

    private Authentication() {}
}
