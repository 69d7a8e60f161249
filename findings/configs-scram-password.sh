#!/bin/bash
# kafka-configs stores another SCRAM password than it was given, if "iterations" comes after it or if it has a "]".
#
# Versions: Apache Kafka 4.4.0, its command-line tool and broker.
# Expected: password and iterations are named, so their order does not matter; a password that the tool cannot take is refused.
# What happens: all that follows "password=" is the password, ",iterations=8192" too, and the iterations stay at their default. A "]" in the
#   password is left out. The tool ends with 0 both times, and the user cannot log in with the password that was meant.
# Seen:
#   [iterations=8192,password=tulip]: exit 0, 8192 iterations; tulip is accepted
#   [password=tulip,iterations=8192]: exit 0, 4096 iterations; tulip is refused; tulip,iterations=8192 is accepted
#   [password=tu]lip]: exit 0, 4096 iterations; tu]lip is refused; tulip is accepted
set -u
if [ "${1:-}" != limited ]; then # runs itself under a time limit, and ends it when interrupted
    timeout -k 5 115 bash "$0" limited &
    trap 'kill $!' INT TERM
    until wait $!; code=$?; ! kill -0 $! 2>/dev/null; do :; done
    exit $((code > 2 ? 2 : code))
fi
work=$(mktemp -d)
trap '{ kill -KILL $(jobs -p); wait; } 2>/dev/null; rm -rf "$work"' EXIT
trap 'exit 2' TERM INT
unable() { echo "could not run: $1"; tail -n 5 "$work/log"; exit 2; }

# Apache Kafka, one node, on loopback.
cat > "$work/pom.xml" <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>kafka</artifactId><version>1</version>
<dependencies><dependency>
  <groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>4.4.0</version>
</dependency><dependency>
  <groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
</dependency></dependencies></project>
END
MAVEN_OPTS="-XX:+UseSerialGC -XX:TieredStopAtLevel=1" mvn -q -B -ntp -f "$work/pom.xml" dependency:copy-dependencies \
    -DincludeScope=runtime -DoutputDirectory="$work/jars" > "$work/log" 2>&1 || unable "Maven"
port=$((12000 + RANDOM % 10000 * 2))
cat > "$work/settings" <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$((port + 1))
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1)),SASL_PLAINTEXT://127.0.0.1:$((port + 2))
log.dirs=$work/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-256
listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

cat > "$work/Program.java" <<'END'
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.errors.SaslAuthenticationException;

class Program {
    static String plain, sasl;

    static String authenticate(String user, String password) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", sasl, "security.protocol", "SASL_PLAINTEXT",
            "sasl.mechanism", "SCRAM-SHA-256", "sasl.jaas.config",
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"" + user + "\" password=\"" + password + "\";"))) {
            admin.describeCluster().clusterId().get();
            return password + " is accepted";
        } catch (ExecutionException error) {
            if (error.getCause() instanceof SaslAuthenticationException) return password + " is refused";
            throw error;
        }
    }

    static void attempt(String user, String setting, String... passwords) throws Exception {
        int code = new ProcessBuilder("java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path"),
            "org.apache.kafka.tools.ConfigCommand", "--bootstrap-server", plain, "--alter", "--entity-type", "users", "--entity-name", user,
            "--add-config", "SCRAM-SHA-256=" + setting).redirectOutput(ProcessBuilder.Redirect.DISCARD)
            .redirectError(ProcessBuilder.Redirect.INHERIT).start().waitFor();
        Thread.sleep(1000); // the broker learns of it a moment after the controller
        List<String> outcomes = new ArrayList<>();
        for (String password : passwords) outcomes.add(authenticate(user, password));
        try (var admin = Admin.create(Map.of("bootstrap.servers", plain))) {
            int iterations = admin.describeUserScramCredentials().description(user).get().credentialInfos().get(0).iterations();
            System.out.println(setting + ": exit " + code + ", " + iterations + " iterations; " + String.join("; ", outcomes));
        }
    }

    public static void main(String[] arguments) throws Exception {
        plain = arguments[0];
        sasl = arguments[1];
        attempt("anna", "[iterations=8192,password=tulip]", "tulip");
        attempt("berta", "[password=tulip,iterations=8192]", "tulip", "tulip,iterations=8192");
        attempt("clara", "[password=tu]lip]", "tu]lip", "tulip");
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "127.0.0.1:$port" "127.0.0.1:$((port + 2))" 2> "$work/log") || unable "the program"
described='[iterations=8192,password=tulip]: exit 0, 8192 iterations; tulip is accepted
[password=tulip,iterations=8192]: exit 0, 4096 iterations; tulip is refused; tulip,iterations=8192 is accepted
[password=tu]lip]: exit 0, 4096 iterations; tu]lip is refused; tulip is accepted'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
