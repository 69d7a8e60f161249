#!/bin/bash
# The start offset of a share group stays before records that the group has finished.
#
# Versions: kafka-clients 4.4.0, Apache Kafka 4.4.0, with share.auto.offset.reset=earliest.
# Expected: once every record is accepted and the member has left, listShareGroupOffsets returns the end of the log, and giving that
#   offset to alterShareGroupOffsets changes nothing.
# What happens: the lag is 0, but the start offset is that of the last acknowledged batch. Saving and restoring the offsets, or copying
#   them to another cluster, delivers that batch again.
# Seen:
#   after 6 accepted records: start offset 3, lag 0
#   delivered after restoring that offset: 3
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
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

class Program {
    /** Joins, accepts the first records that arrive within 25 seconds, and leaves. */
    static int work(String broker) {
        Map<String, Object> settings = Map.of("bootstrap.servers", broker, "group.id", "workers");
        try (var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            worker.subscribe(List.of("jobs"));
            int count = worker.poll(Duration.ofSeconds(25)).count();
            worker.commitSync().values().forEach(error -> error.ifPresent(it -> { throw it; }));
            return count;
        }
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> broker = Map.of("bootstrap.servers", arguments[0], "linger.ms", 5000);
        var admin = Admin.create(broker);
        var producer = new KafkaProducer<>(broker, new StringSerializer(), new StringSerializer());
        admin.createTopics(List.of(new NewTopic("jobs", 1, (short) 1))).all().get();
        var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, "workers"), List.of(earliest))).all().get();
        int accepted = 0;
        for (int batch = 0; batch < 2; batch++) {
            for (int number = 0; number < 3; number++) {
                producer.send(new ProducerRecord<>("jobs", "job"));
            }
            producer.flush();
            accepted += work(arguments[0]);
        }
        Thread.sleep(3000);
        var partition = new TopicPartition("jobs", 0);
        var saved = admin.listShareGroupOffsets(Map.of("workers", new ListShareGroupOffsetsSpec())).all().get().get("workers").get(partition);
        System.out.println("after " + accepted + " accepted records: start offset " + saved.startOffset() + ", lag " + saved.lag().get());
        admin.alterShareGroupOffsets("workers", Map.of(partition, saved.startOffset())).all().get();
        System.out.println("delivered after restoring that offset: " + work(arguments[0]));
        System.exit(0);
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='after 6 accepted records: start offset 3, lag 0
delivered after restoring that offset: 3'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
