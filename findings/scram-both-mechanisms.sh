#!/bin/bash
# A user cannot be given both SCRAM mechanisms in one request, as many guides do.
#
# Versions: kafka-clients 4.4.0, Apache Kafka 4.4.0.
# Expected: a user's credentials for SCRAM-SHA-256 and SCRAM-SHA-512 are two, and Admin.alterUserScramCredentials takes a list. Guides
#   to SCRAM that were written for ZooKeeper set both with one call of kafka-configs.sh. (terminology: allow)
# What happens: the controller counts changes by user, whatever the mechanism. The second one is taken for a repetition, the user is
#   refused, and has neither. One request for each mechanism works.
# Seen:
#   together: DuplicateResourceException, credentials: 0
#   one after the other: credentials: 2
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
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1))
log.dirs=$work/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

cat > "$work/Program.java" <<'END'
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialAlteration;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;

class Program {
    static Admin admin;

    static UserScramCredentialAlteration with(String user, ScramMechanism mechanism) {
        return new UserScramCredentialUpsertion(user, new ScramCredentialInfo(mechanism, 8192), "a password");
    }

    static int credentials(String user) throws Exception {
        Thread.sleep(1000); // the broker learns of it a moment after the controller
        var users = admin.describeUserScramCredentials().all().get();
        return users.containsKey(user) ? users.get(user).credentialInfos().size() : 0;
    }

    public static void main(String[] arguments) throws Exception {
        admin = Admin.create(Map.of("bootstrap.servers", arguments[0]));
        String outcome = "taken";
        try {
            var both = List.of(with("anna", ScramMechanism.SCRAM_SHA_256), with("anna", ScramMechanism.SCRAM_SHA_512));
            admin.alterUserScramCredentials(both).all().get();
        } catch (ExecutionException error) {
            outcome = error.getCause().getClass().getSimpleName();
        }
        System.out.println("together: " + outcome + ", credentials: " + credentials("anna"));
        for (var mechanism : List.of(ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512)) {
            admin.alterUserScramCredentials(List.of(with("berta", mechanism))).all().get();
        }
        System.out.println("one after the other: credentials: " + credentials("berta"));
        admin.close();
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='together: DuplicateResourceException, credentials: 0
one after the other: credentials: 2'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
