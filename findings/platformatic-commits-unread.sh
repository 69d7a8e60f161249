#!/bin/bash
# @platformatic/kafka commits records that the program has not seen yet.
#
# Versions: @platformatic/kafka 1.35.0 (2.12.1, for newer versions of Node, does the same), kafkajs 2.2.4 (it writes, and asks for the
#   offset), Apache Kafka 4.4.0.
# Expected: with automatic commits, which are the default, a consumer that handled one record of ten and is closed has committed
#   offset 1, and the next one goes on with the second record. confluent-kafka, kafka-python and aiokafka do this.
# What happens: as soon as an response of the broker has arrived, its last offset counts as done, while the records wait in the stream.
#   Nine records are never handled by any consumer, without an error. A deployment in the middle of a full topic loses them each time.
# Seen:
#   handled: 1 of 10
#   committed: offset 10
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

cd "$work" && npm install --no-audit --no-fund --silent @platformatic/kafka@1.35.0 kafkajs@2.2.4 > "$work/log" 2>&1 || unable "npm"
cat > program.mjs <<'END'
import { Consumer } from '@platformatic/kafka'
import kafkajs from 'kafkajs'

const broker = process.argv[2]
const kafka = new kafkajs.Kafka({ brokers: [broker], logLevel: kafkajs.logLevel.NOTHING })
const admin = kafka.admin()
const producer = kafka.producer()
await admin.connect()
await producer.connect()
await admin.createTopics({ topics: [{ topic: 'orders' }] })
await producer.send({ topic: 'orders', messages: Array.from({ length: 10 }, (_, number) => ({ value: `order ${number}` })) })

const consumer = new Consumer({ groupId: 'billing', clientId: 'billing', bootstrapBrokers: [broker] })
let handled = 0
for await (const _ of await consumer.consume({ topics: ['orders'], mode: 'committed', fallbackMode: 'earliest' })) {
  handled++
  break
}
await consumer.close(true)
console.log(`handled: ${handled} of 10`)
const [{ partitions }] = await admin.fetchOffsets({ groupId: 'billing', topics: ['orders'] })
console.log(`committed: offset ${partitions[0].offset}`)
process.exit(0)
END
seen=$(node program.mjs "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='handled: 1 of 10
committed: offset 10'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
