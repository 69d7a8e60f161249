#!/bin/bash
# @platformatic/kafka with stringSerializers writes a deletion for each value that is no string.
#
# Versions: @platformatic/kafka 1.35.0 (2.12.1, for newer versions of Node, does the same), Apache Kafka 4.4.0.
# Expected: send() with a Buffer, which is what a value becomes in the end, sends it; a number is turned to text or refused.
# What happens: the serializer returns undefined, which goes out as null. send() resolves with an offset as always. In a compacted topic
#   this is the order to forget the key. In the same way a key that is a Buffer is no key.
# Seen:
#   "text": value "text"
#   Buffer: null
#   42: null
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

cd "$work" && npm install --no-audit --no-fund --silent @platformatic/kafka@1.35.0 > "$work/log" 2>&1 || unable "npm"
cat > program.mjs <<'END'
import { Consumer, Producer, stringSerializers } from '@platformatic/kafka'

const bootstrapBrokers = [process.argv[2]]
const producer = new Producer({ clientId: 'writer', bootstrapBrokers, serializers: stringSerializers, autocreateTopics: true })
const values = new Map([['"text"', 'text'], ['Buffer', Buffer.from('text')], ['42', 42]])
for (const [key, value] of values) await producer.send({ messages: [{ topic: 'accounts', key, value }] })

// Without deserializers it shows the bytes, or undefined for a null.
const consumer = new Consumer({ clientId: 'reader', groupId: 'readers', bootstrapBrokers })
let left = values.size
for await (const { key, value } of await consumer.consume({ topics: ['accounts'], mode: 'earliest' })) {
  console.log(`${key}: ${value === undefined || value === null ? 'null' : `value "${value}"`}`)
  if (--left === 0) process.exit(0)
}
END
seen=$(node program.mjs "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='"text": value "text"
Buffer: null
42: null'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
