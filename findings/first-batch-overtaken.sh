#!/bin/bash
# Kafka lets an idempotent producer's second batch overtake its first, and then rejects the first for ever.
#
# Versions: Apache Kafka 4.4.0; kafka-python 3.0.13 encodes the batches.
# Expected: sequence numbers keep the batches of a producer in order, also when one of several requests in flight fails.
# What happens: a partition accepts any sequence number from a producer that it has not seen, even if its log is new and empty. If
#   the first batch arrives just before the topic exists and the second just after, only the second is stored (KAFKA-15591).
# Seen:
#   sequence 0, before the topic exists: UNKNOWN_TOPIC_OR_PARTITION
#   sequence 1: stored at offset 0
#   sequence 0 again: OUT_OF_ORDER_SEQUENCE_NUMBER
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q kafka-python==3.0.13; } > "$work/log" 2>&1 || unable "pip"
cd "$work" && cat > program.py <<'END'
import socket
import sys
import time
from struct import pack, unpack_from

from kafka.record.default_records import DefaultRecordBatchBuilder

ERRORS = {3: "UNKNOWN_TOPIC_OR_PARTITION", 6: "NOT_LEADER_OR_FOLLOWER", 45: "OUT_OF_ORDER_SEQUENCE_NUMBER"}
TOPIC = pack(">h", 1) + b"t"
stream = socket.create_connection(("127.0.0.1", int(sys.argv[1]))).makefile("rwb")


def call(api, version, body):
    request = pack(">hhih", api, version, 0, -1) + body
    stream.write(pack(">i", len(request)) + request)
    stream.flush()
    return stream.read(unpack_from(">i", stream.read(4))[0])[4:]


def produce(sequence):
    builder = DefaultRecordBatchBuilder(2, 0, False, producer, 0, sequence, 1000)
    builder.append(0, None, None, b"value", [])
    batch = bytes(builder.build())
    response = call(0, 3, pack(">hhii", -1, -1, 10000, 1) + TOPIC + pack(">iii", 1, 0, len(batch)) + batch)
    error, offset = unpack_from(">hq", response, 15)
    return ERRORS.get(error, error) if error else f"stored at offset {offset}"


# InitProducerId fails until the broker has a block of ids.
while (producer := unpack_from(">q", call(22, 0, pack(">hi", -1, 60000)), 6)[0]) < 0:
    time.sleep(0.1)
print("sequence 0, before the topic exists:", produce(0))
call(19, 2, pack(">i", 1) + TOPIC + pack(">ihiiib", 1, 1, 0, 0, 10000, 0))
# ListOffsets fails until the broker leads the partition.
while unpack_from(">h", call(2, 1, pack(">ii", -1, 1) + TOPIC + pack(">iiq", 1, 0, -1)), 15)[0]:
    time.sleep(0.1)
print("sequence 1:", produce(1))
print("sequence 0 again:", produce(0))
END
seen=$(venv/bin/python program.py "$port" 2> "$work/log") || unable "the program"
described='sequence 0, before the topic exists: UNKNOWN_TOPIC_OR_PARTITION
sequence 1: stored at offset 0
sequence 0 again: OUT_OF_ORDER_SEQUENCE_NUMBER'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
