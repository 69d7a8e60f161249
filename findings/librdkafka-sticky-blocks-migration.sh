#!/bin/bash
# Kafka does not migrate a group with librdkafka's built-in cooperative-sticky assignor to KIP-848 while it has members.
#
# Versions: confluent-kafka 2.16.2, Apache Kafka 4.4.0.
# Expected: a group with a built-in assignor migrates online when a consumer with group.protocol=consumer joins.
# What happens: that works with the range assignor. With cooperative-sticky, the new consumer of a group with two classic
#   members gets no partitions within 20 s.
# Seen:
#   range: migrated True
#   cooperative-sticky: migrated False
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q --no-compile confluent-kafka==2.16.2; } \
    > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import os
import sys
import time

from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

common = {"bootstrap.servers": sys.argv[1]}
admin = AdminClient(common)
admin.create_topics([NewTopic("numbers", 6, 1)])["numbers"].result()


def join(members, settings, seconds):
    """Adds a member, and returns whether it gets partitions."""
    members.append(Consumer(common | settings))
    members[-1].subscribe(["numbers"])
    deadline = time.time() + seconds
    while time.time() < deadline:
        for member in members:
            member.poll(0.05)
        if members[-1].assignment():
            return True
    return False


groups = {"range": [], "cooperative-sticky": []}
for assignor, members in groups.items():
    classic = {"group.id": assignor, "partition.assignment.strategy": assignor, "heartbeat.interval.ms": 300}
    assert join(members, classic, 30) and join(members, classic, 30)
    print(f"{assignor}: migrated", join(members, {"group.id": assignor, "group.protocol": "consumer"}, 20), flush=True)
os._exit(0)
END
seen=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='range: migrated True
cooperative-sticky: migrated False'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
