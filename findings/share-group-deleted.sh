#!/bin/bash
# kafka-consumer-groups neither lists nor describes a share group, but deletes it.
#
# Versions: Apache Kafka 4.4.0, its command-line tool and broker.
# Expected: the tool says of a share group "is not a consumer group" and leaves it alone; kafka-share-groups is there for these.
# What happens: --delete with the same name succeeds, and the share group is gone with its place in the topic. A script that deletes a list
#   of names and counts on the tool to refuse what is not its own removes another team's share group.
# Seen:
#   list: nothing
#   describe: Group workers is not a consumer group.
#   delete: Deletion of requested consumer groups ('workers') was successful.
#   share groups before: 1, after: 0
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
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1))
log.dirs=$work/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

cat > "$work/Program.java" <<'END'
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.tools.consumer.group.ConsumerGroupCommand;

class Program {
    /** What the tool prints, without its stack traces. */
    static String tool(String broker, String... words) {
        List<String> arguments = new ArrayList<>(List.of("--bootstrap-server", broker));
        arguments.addAll(List.of(words));
        PrintStream screen = System.out;
        var printed = new ByteArrayOutputStream();
        System.setOut(new PrintStream(printed));
        try {
            ConsumerGroupCommand.main(arguments.toArray(String[]::new));
        } finally {
            System.setOut(screen);
        }
        return printed.toString().lines().filter(line -> !line.isBlank() && !line.startsWith("\t") && !line.startsWith("Caused by"))
            .findFirst().map(line -> line.replaceFirst(".*Exception: ", "")).orElse("nothing");
    }

    static int shareGroups(Admin admin) throws Exception {
        return admin.listGroups(ListGroupsOptions.forShareGroups()).all().get().size();
    }

    public static void main(String[] arguments) throws Exception {
        String broker = arguments[0];
        try (var admin = Admin.create(Map.of("bootstrap.servers", broker))) {
            admin.createTopics(List.of(new NewTopic("jobs", 1, (short) 1))).all().get();
            admin.alterShareGroupOffsets("workers", Map.of(new TopicPartition("jobs", 0), 0L)).all().get();
            int before = shareGroups(admin);
            System.out.println("list: " + tool(broker, "--list"));
            System.out.println("describe: " + tool(broker, "--describe", "--group", "workers"));
            System.out.println("delete: " + tool(broker, "--delete", "--group", "workers"));
            System.out.println("share groups before: " + before + ", after: " + shareGroups(admin));
        }
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described="list: nothing
describe: Group workers is not a consumer group.
delete: Deletion of requested consumer groups ('workers') was successful.
share groups before: 1, after: 0"
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
