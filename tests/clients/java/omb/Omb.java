import java.io.BufferedReader;
import java.io.File;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.dataformat.yaml.YAMLMapper;

/**
 * Runs workloads of the OpenMessaging Benchmark (OMB) with Kafka's Java clients, for bench/scripts/omb.
 *
 * <p>One JVM serves all runs, so that its code is compiled once. It reads one JSON command per line
 * and prints one JSON object for each. A failure ends the process with a stack trace.
 *
 * <pre>
 * {"command": "open", "bootstrap": ADDRESS, "topic": NAME, "workload": FILE, "driver": FILE}
 * {"command": "run", "bootstrap": ADDRESS, "pids": [NODE, ...], "warmUp": SECONDS, "duration": SECONDS}
 * {"command": "close", "bootstrap": ADDRESS}
 * </pre>
 */
public class Omb {
    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        ObjectMapper json = new ObjectMapper();
        ObjectMapper yaml = new YAMLMapper();
        Map<String, Clients> open = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            JsonNode request = json.readTree(line);
            String bootstrap = request.required("bootstrap").asString();
            Map<String, Object> response = Map.of();
            switch (request.required("command").asString()) {
                case "open" -> open.put(bootstrap, new Clients(
                        bootstrap,
                        request.required("topic").asString(),
                        yaml.readTree(new File(request.required("workload").asString())),
                        yaml.readTree(new File(request.required("driver").asString()))));
                case "run" -> response = open.get(bootstrap).run(
                        json.treeToValue(request.required("pids"), String[].class),
                        request.required("warmUp").asInt(),
                        request.required("duration").asInt());
                case "close" -> open.remove(bootstrap).close();
                default -> throw new IllegalArgumentException("unknown command: " + line);
            }
            System.out.println(json.writeValueAsString(response));
        }
        System.exit(0);
    }
}
