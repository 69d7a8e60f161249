#!/bin/bash
# The same pattern subscription reads fewer topics once group.protocol is "consumer".
#
# Versions: confluent-kafka 2.16.2 (librdkafka 2.16.0), Apache Kafka 4.4.0.
# Expected: group.protocol (KIP-848) changes how partitions are assigned, not which topics "^shop.orders" stands for.
# What happens: under the classic protocol librdkafka matches the pattern itself, and it may match the beginning of a name. Under
#   the new one the broker does it, and the pattern must match the whole name. No error comes, the other topics are just not read.
#   "^shop.orders.*" means the same to both.
# Seen:
#   classic  ^shop.orders: shop.orders shop.orders.eu
#   consumer ^shop.orders: shop.orders
#   classic  ^shop.orders.*: shop.orders shop.orders.eu
#   consumer ^shop.orders.*: shop.orders shop.orders.eu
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q confluent-kafka==2.16.2; } > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import sys
import time

from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

broker = {"bootstrap.servers": sys.argv[1]}
admin = AdminClient(broker)
for made in admin.create_topics([NewTopic(name, 1, 1) for name in ("shop.orders", "shop.orders.eu")]).values():
    made.result()

for pattern in "^shop.orders", "^shop.orders.*":
    for protocol in "classic", "consumer":
        consumer = Consumer({**broker, "group.id": protocol + pattern, "group.protocol": protocol})
        consumer.subscribe([pattern])
        deadline, topics = time.monotonic() + 15, set()
        # Two seconds more than the first assignment, for one that comes in parts.
        while time.monotonic() < deadline:
            consumer.poll(0.2)
            if not topics and consumer.assignment():
                deadline = time.monotonic() + 2
            topics = {partition.topic for partition in consumer.assignment()}
        consumer.close()
        print(f"{protocol:8} {pattern}:", *sorted(topics))
END
seen=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='classic  ^shop.orders: shop.orders shop.orders.eu
consumer ^shop.orders: shop.orders
classic  ^shop.orders.*: shop.orders shop.orders.eu
consumer ^shop.orders.*: shop.orders shop.orders.eu'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
