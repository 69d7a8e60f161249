#!/bin/bash
# @platformatic/kafka, read committed: of a producer's aborted transactions only the last one is left out.
#
# Versions: @platformatic/kafka 1.35.0 (2.12.1, for newer versions of Node, does the same), confluent-kafka 2.16.2 (it writes),
#   Apache Kafka 4.4.0.
# Expected: isolationLevel READ_COMMITTED shows committed records alone. With one aborted transaction in the response it does.
# What happens: the broker's response lists each aborted transaction by producer and first offset. The client keeps one entry for each
#   producer, so the last one wins, and records of those before it are delivered. Whether it shows depends on how many transactions one
#   response holds: a slow test sees nothing, a consumer that catches up gets what was taken back.
# Seen:
#   aborted 1
#   committed 2
#   committed 4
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q confluent-kafka==2.16.2; } > "$work/log" 2>&1 || unable "pip"
cd "$work" && npm install --no-audit --no-fund --silent @platformatic/kafka@1.35.0 > "$work/log" 2>&1 || unable "npm"
cat > write.py <<'END'
import sys

from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": sys.argv[1], "transactional.id": "writer"})
producer.init_transactions(60)
for number in range(1, 5):
    producer.begin_transaction()
    producer.produce("payments", f"{'committed' if number % 2 == 0 else 'aborted'} {number}")
    producer.flush()
    if number % 2 == 0:
        producer.commit_transaction()
    else:
        producer.abort_transaction()
END
venv/bin/python write.py "127.0.0.1:$port" > "$work/log" 2>&1 || unable "write.py"
cat > read.mjs <<'END'
import { Consumer, FetchIsolationLevels, stringDeserializers } from '@platformatic/kafka'

const consumer = new Consumer({
  groupId: 'readers', clientId: 'reader', bootstrapBrokers: [process.argv[2]], deserializers: stringDeserializers,
})
const stream = await consumer.consume({
  topics: ['payments'], mode: 'earliest', isolationLevel: FetchIsolationLevels.READ_COMMITTED,
})
for await (const message of stream) {
  console.log(message.value)
  if (message.value === 'committed 4') process.exit(0)
}
END
seen=$(node read.mjs "127.0.0.1:$port" 2> "$work/log") || unable "read.mjs"
described='aborted 1
committed 2
committed 4'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
