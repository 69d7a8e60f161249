#!/bin/bash
# MirrorMaker 2 turns the records of aborted transactions into committed ones, even in exactly-once mode.
#
# Versions: MirrorMaker 4.3.1 with exactly.once.source.support=enabled, and an Apache Kafka 4.4.0 broker as source and target.
# Expected: a read_committed consumer gets the same records from the copy as from the original, or exactly-once mode reports that it cannot promise so.
# What happens: MirrorMaker's consumer reads uncommitted records unless isolation.level is set for it, and its producer commits them.
#   No consumer of the copy can filter them out. MirrorMaker logs no warning about the isolation level.
# Seen:
#   original: paid
#   copy: aborted paid
#   warnings about isolation: 0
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
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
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
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

class Program {
    public static void main(String[] arguments) {
        Map<String, Object> writer = Map.of("bootstrap.servers", arguments[0], "transactional.id", "shop");
        try (var producer = new KafkaProducer<>(writer, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("orders", "aborted"));
            producer.flush();
            producer.abortTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("orders", "paid"));
            producer.commitTransaction();
        }
        System.out.println("original: " + read(arguments[0], "orders"));
        System.out.println("copy: " + read(arguments[0], "a.orders"));
    }

    static String read(String broker, String topic) {
        Map<String, Object> reader =
            Map.of("bootstrap.servers", broker, "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(reader, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            List<String> values = new ArrayList<>();
            while (!values.contains("paid")) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> values.add(record.value()));
            }
            return String.join(" ", values);
        }
    }
}
END
"${java[@]}" "$work/Program.java" "127.0.0.1:$port" > "$work/printed" 2> "$work/log" &
program=$!

cat > "$work/pom.xml" <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>mirror</artifactId><version>1</version>
<dependencies><dependency>
  <groupId>org.apache.kafka</groupId><artifactId>connect-mirror</artifactId><version>4.3.1</version>
</dependency><dependency>
  <groupId>org.apache.kafka</groupId><artifactId>connect-runtime</artifactId><version>4.3.1</version>
</dependency><dependency>
  <groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version>
</dependency></dependencies></project>
END
MAVEN_OPTS="-XX:+UseSerialGC -XX:TieredStopAtLevel=1" mvn -q -B -ntp -f "$work/pom.xml" dependency:copy-dependencies \
    -DincludeScope=runtime -DoutputDirectory="$work/mirror" >> "$work/log" 2>&1 || unable "Maven"
cat > "$work/mirror.properties" <<END
clusters=a,b
a.bootstrap.servers=127.0.0.1:$port
b.bootstrap.servers=127.0.0.1:$port
a->b.enabled=true
a->b.topics=orders
b.exactly.once.source.support=enabled
dedicated.mode.enable.internal.rest=true
listeners=http://127.0.0.1:0
emit.heartbeats.enabled=false
refresh.topics.interval.seconds=2
plugin.discovery=service_load
b.plugin.discovery=service_load
END
for prefix in '' {checkpoints,heartbeats,offset-syncs}.topic. {config,offset,status}.storage.; do
    echo "${prefix}replication.factor=1"
done >> "$work/mirror.properties"
java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp "$work/mirror/*" \
    org.apache.kafka.connect.mirror.MirrorMaker "$work/mirror.properties" > "$work/mirror.log" 2>&1 &
wait $program || unable "the program"

seen="$(cat "$work/printed")
warnings about isolation: $(grep -ciE 'isolation[. ]level|committed' "$work/mirror.log")"
described='original: paid
copy: aborted paid
warnings about isolation: 0'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
