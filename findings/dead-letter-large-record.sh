#!/bin/bash
# A rejected record of nearly 1 MiB never reaches the dead-letter queue, and takes the small one after it along.
#
# Versions: kafka-clients 4.4.0, Apache Kafka 4.4.0, all limits of size at their defaults.
# Expected: a record that fits into its topic fits into a dead-letter queue with the same limit. If not, it alone is missing there.
# What happens: the copy gets headers that say where it comes from, and is too large with them. The broker gives up on it, and on the record
#   of one byte that was rejected with it. The consumer's commit succeeds.
# Seen:
#   1000000 bytes: committed, in the queue: [large, small]
#   1048400 bytes: committed, in the queue: []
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
group.share.min.heartbeat.interval.ms=500
group.share.heartbeat.interval.ms=500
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
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

class Program {
    static String broker;

    static AlterConfigOp set(String name, String value) {
        return new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
    }

    /** Rejects as many records of the topic, in a group of the same name, and says what the commit returned. */
    static String reject(String topic, int count) {
        Map<String, Object> settings = Map.of("bootstrap.servers", broker, "group.id", topic, "share.acknowledgement.mode", "explicit");
        try (var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            worker.subscribe(List.of(topic));
            boolean failed = false;
            while (count > 0) {
                for (var record : worker.poll(Duration.ofMillis(200))) {
                    worker.acknowledge(record, AcknowledgeType.REJECT);
                    count--;
                }
                failed |= worker.commitSync().values().stream().anyMatch(error -> error.isPresent());
            }
            return failed ? "commit failed" : "committed";
        }
    }

    /** What arrives in the queue within five seconds. */
    static List<ConsumerRecord<String, String>> deadLetters(String queue) {
        List<ConsumerRecord<String, String>> deadLetters = new ArrayList<>();
        Map<String, Object> settings = Map.of("bootstrap.servers", broker, "auto.offset.reset", "earliest");
        try (var reader = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            reader.assign(List.of(new TopicPartition(queue, 0)));
            for (long end = System.nanoTime() + 5_000_000_000L; System.nanoTime() < end;) {
                reader.poll(Duration.ofMillis(200)).forEach(deadLetters::add);
            }
        }
        return deadLetters;
    }

    public static void main(String[] arguments) throws Exception {
        broker = arguments[0];
        try (var admin = Admin.create(Map.of("bootstrap.servers", broker));
             var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", broker), new StringSerializer(),
                 new StringSerializer())) {
            for (int size : new int[] {1_000_000, 1_048_400}) {
                String topic = "jobs" + size, queue = "dlq." + topic;
                admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1),
                    new NewTopic(queue, 1, (short) 1).configs(Map.of("errors.deadletterqueue.group.enable", "true")))).all().get();
                admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, topic), List.of(
                    set("share.auto.offset.reset", "earliest"), set("errors.deadletterqueue.topic.name", queue),
                    set("errors.deadletterqueue.copy.record.enable", "true")))).all().get();
                producer.send(new ProducerRecord<>(topic, "large", "x".repeat(size))).get();
                producer.send(new ProducerRecord<>(topic, "small", "x")).get();
                String outcome = reject(topic, 2);
                System.out.println(size + " bytes: " + outcome + ", in the queue: " + deadLetters(queue).stream().map(r -> r.key()).toList());
            }
        }
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='1000000 bytes: committed, in the queue: [large, small]
1048400 bytes: committed, in the queue: []'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
