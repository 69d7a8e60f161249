#!/bin/bash
# kafkajs writes records twice into healthy partitions when another partition of the same send is refused.
#
# Versions: kafkajs 2.2.4, Apache Kafka 4.4.0.
# Expected: what was acknowledged is not sent again. A topic of four partitions is deleted and recreated with two; the next send of 20
#   records, spread over the four that the producer knows, is refused for the partitions that are gone and put right by a retry.
# What happens: the retry takes all 20 records, also the ten that partitions 0 and 1 had acknowledged. send() resolves once, and there
#   are 30 records in the topic.
# Seen:
#   records sent: 20
#   records in the topic: 30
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

cd "$work" && npm install --no-audit --no-fund --silent kafkajs@2.2.4 > "$work/log" 2>&1 || unable "npm"
cat > program.js <<'END'
const { Kafka, logLevel } = require('kafkajs')

const kafka = new Kafka({ brokers: [process.argv[2]], logLevel: logLevel.NOTHING })
const topic = 'orders'

async function main() {
  const admin = kafka.admin()
  const producer = kafka.producer()
  const until = async there => { while ((await admin.listTopics()).includes(topic) !== there); }
  await admin.connect()
  await producer.connect()
  await admin.createTopics({ topics: [{ topic, numPartitions: 4 }] })
  await until(true)
  await producer.send({ topic, messages: [{ value: 'so that the producer knows the topic' }] })
  await admin.deleteTopics({ topics: [topic] })
  await until(false)
  await admin.createTopics({ topics: [{ topic, numPartitions: 2 }] })
  await until(true)

  const messages = Array.from({ length: 20 }, (_, number) => ({ value: `order ${number}` }))
  await producer.send({ topic, messages })
  console.log(`records sent: ${messages.length}`)
  const total = (await admin.fetchTopicOffsets(topic)).reduce((sum, partition) => sum + Number(partition.high), 0)
  console.log(`records in the topic: ${total}`)
  process.exit(0)
}

main().catch(error => { console.error(error); process.exit(2) })
END
seen=$(node program.js "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='records sent: 20
records in the topic: 30'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
