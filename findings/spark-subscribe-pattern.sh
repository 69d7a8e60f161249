#!/bin/bash
# Spark's subscribePattern matches any part of a topic name, so "orders" also reads "test-orders" and "orders-dlq".
#
# Versions: pyspark 4.3.0 with spark-sql-kafka-0-10 4.3.0, confluent-kafka 2.16.2, Apache Kafka 4.4.0.
# Expected: Spark documents the option as a Java regular expression. Kafka's Java consumer, which Spark once used for this, matches
#   such a pattern against the whole name.
# What happens: Spark lists the topics with an admin client and searches each name for the pattern. Only ^ and $ restrict the match.
# Seen:
#   orders: orders orders-dlq test-orders
#   ^orders$: orders
set -u
if [ "${1:-}" != limited ]; then # runs itself under a time limit, and ends it when interrupted
    timeout -k 5 480 bash "$0" limited &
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
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q --no-compile pyspark==4.3.0 confluent-kafka==2.16.2; } \
    > "$work/log" 2>&1 || unable "pip"
sed 's/org.apache.kafka/org.apache.spark/; s/kafka_2.13/spark-sql-kafka-0-10_2.13/; s/4\.4\.0/4.3.0/' "$work/pom.xml" > "$work/spark.xml"
MAVEN_OPTS="-XX:+UseSerialGC -XX:TieredStopAtLevel=1" mvn -q -B -ntp -f "$work/spark.xml" dependency:copy-dependencies \
    -DincludeArtifactIds=spark-sql-kafka-0-10_2.13,spark-token-provider-kafka-0-10_2.13,kafka-clients,commons-pool2 \
    -DoutputDirectory="$(echo "$work"/venv/lib/python*/site-packages/pyspark/jars)" > "$work/log" 2>&1 || unable "Maven"
cat > "$work/program.py" <<'END'
import sys

from confluent_kafka import Producer
from pyspark.sql import SparkSession

broker = sys.argv[1]
producer = Producer({"bootstrap.servers": broker})
for topic in "orders", "orders-dlq", "test-orders", "payments":
    producer.produce(topic, "value")
assert producer.flush(60) == 0

spark = SparkSession.builder.master("local[1]").config("spark.ui.enabled", "false").getOrCreate()
for pattern in "orders", "^orders$":
    records = spark.read.format("kafka").option("kafka.bootstrap.servers", broker).option("subscribePattern", pattern).load()
    print(f"{pattern}:", *sorted(row.topic for row in records.collect()))
END
export SPARK_LOCAL_IP=127.0.0.1 SPARK_LOCAL_DIRS=$work PYSPARK_PYTHON=$work/venv/bin/python
export JAVA_TOOL_OPTIONS="-XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir=$work"
seen=$(cd "$work" && venv/bin/python program.py "127.0.0.1:$port" 2> log) || unable "the program"
described='orders: orders orders-dlq test-orders
^orders$: orders'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
