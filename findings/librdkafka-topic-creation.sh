#!/bin/bash
# librdkafka makes a topic when one only looks at it, and makes none when one subscribes to it and asks for it to be made.
#
# Versions: confluent-kafka 2.16.2 (librdkafka 2.16.0), Apache Kafka 4.4.0 with its default auto.create.topics.enable=true.
# Expected: list_topics("name") of the admin client asks and changes nothing. A consumer with allow.auto.create.topics=true ("Allow
#   automatic topic creation on the broker when subscribing to or assigning non-existent topics") makes the topic it subscribes to.
# What happens: the other way round. A misspelt name in a health check leaves a topic behind; the consumer receives
#   UNKNOWN_TOPIC_OR_PART and the topic never comes.
# Seen:
#   after AdminClient.list_topics("looked-at"): looked-at exists
#   after 8 s of Consumer.subscribe(["subscribed-to"]): subscribed-to does not exist, UNKNOWN_TOPIC_OR_PART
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
from confluent_kafka.admin import AdminClient

broker = {"bootstrap.servers": sys.argv[1]}
admin = AdminClient(broker)


def state(topic):
    # Asked for all topics, not for this one.
    return f"{topic} exists" if topic in admin.list_topics(timeout=20).topics else f"{topic} does not exist"


admin.list_topics("looked-at", timeout=20)
deadline = time.monotonic() + 8
while time.monotonic() < deadline and state("looked-at") != "looked-at exists":
    time.sleep(0.2)
print('after AdminClient.list_topics("looked-at"):', state("looked-at"))

consumer = Consumer({**broker, "group.id": "readers", "allow.auto.create.topics": True})
consumer.subscribe(["subscribed-to"])
deadline, reported = time.monotonic() + 8, "no error"
while time.monotonic() < deadline:
    message = consumer.poll(0.5)
    if message is not None and message.error():
        reported = message.error().name()
print('after 8 s of Consumer.subscribe(["subscribed-to"]):', state("subscribed-to") + ",", reported)
consumer.close()
END
seen=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='after AdminClient.list_topics("looked-at"): looked-at exists
after 8 s of Consumer.subscribe(["subscribed-to"]): subscribed-to does not exist, UNKNOWN_TOPIC_OR_PART'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
