#!/bin/bash
# Two share consumers both get confirmation that they completed the same job.
#
# Versions: kafka-clients 4.4.0, Apache Kafka 4.4.0.
# Expected: a worker takes longer than the lock on its record lasts, another one is given the record and completes it. When the slow one
#   then acknowledges, commitSync() reports an InvalidRecordStateException for the partition, and the worker can undo what it did.
# What happens: that error comes only if the slow one acknowledges first. Once the other is done, the group has moved past the record,
#   and to acknowledge what lies before the group's start is no error. So the result of commitSync() does not tell who did the work;
#   work that must not be done twice needs a guard of its own.
# Seen:
#   slow worker takes the job, delivery 1
#   quick worker takes the job, delivery 2
#   quick worker's commitSync(): no error
#   slow worker's commitSync(): no error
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
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

class Program {
    static KafkaShareConsumer<String, String> worker(String broker) {
        Map<String, Object> settings = Map.of("bootstrap.servers", broker, "group.id", "workers");
        var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        worker.subscribe(List.of("jobs"));
        return worker;
    }

    static void take(String name, KafkaShareConsumer<String, String> worker) {
        var records = worker.poll(Duration.ofMillis(200));
        while (records.isEmpty()) {
            records = worker.poll(Duration.ofMillis(200));
        }
        System.out.println(name + " worker takes the job, delivery " + records.iterator().next().deliveryCount().get());
    }

    static void commit(String name, KafkaShareConsumer<String, String> worker) {
        var errors = worker.commitSync().values().stream().flatMap(error -> error.stream()).toList();
        System.out.println(name + " worker's commitSync(): " + (errors.isEmpty() ? "no error" : errors.get(0).getClass().getSimpleName()));
    }

    static AlterConfigOp set(String name, String value) {
        return new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> broker = Map.of("bootstrap.servers", arguments[0]);
        try (var admin = Admin.create(broker)) {
            admin.createTopics(List.of(new NewTopic("jobs", 1, (short) 1))).all().get();
            var group = new ConfigResource(ConfigResource.Type.GROUP, "workers");
            // 15 s is the shortest lock that may be set; 30 s is the default.
            var settings = List.of(set("share.auto.offset.reset", "earliest"), set("share.record.lock.duration.ms", "15000"));
            admin.incrementalAlterConfigs(Map.of(group, settings)).all().get();
        }
        try (var producer = new KafkaProducer<>(broker, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>("jobs", "job")).get();
        }
        var slow = worker(arguments[0]);
        var quick = worker(arguments[0]);
        take("slow", slow);
        take("quick", quick);
        commit("quick", quick);
        commit("slow", slow);
        System.exit(0);
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described="slow worker takes the job, delivery 1
quick worker takes the job, delivery 2
quick worker's commitSync(): no error
slow worker's commitSync(): no error"
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
