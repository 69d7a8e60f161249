#!/bin/bash
# With kafkajs and @platformatic/kafka, members of one group that read different topics leave partitions unassigned.
#
# Versions: kafkajs 2.2.4, @platformatic/kafka 1.35.0, Apache Kafka 4.4.0.
# Expected: two services share a group id, one subscribes to "orders", the other to "payments". Subscriptions belong to the member, so
#   each gets the two partitions of its topic, and all 20 records are read.
# What happens: the member that leads the group deals out the partitions of its own topic alone, to all members in turn. The other
#   member does not read the partition it is given, as it did not ask for this topic. So one partition of four is read. No error comes,
#   only kafkajs logs a warning.
# Seen:
#   kafkajs: some records are never read (5 of 20 were read)
#   @platformatic/kafka: some records are never read (5 of 20 were read)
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

cd "$work" && npm install --no-audit --no-fund --silent kafkajs@2.2.4 @platformatic/kafka@1.35.0 > "$work/log" 2>&1 || unable "npm"
cat > program.mjs <<'END'
import { setTimeout as pause } from 'node:timers/promises'
import { Consumer } from '@platformatic/kafka'
import kafkajs from 'kafkajs'

const broker = process.argv[2]
const kafka = new kafkajs.Kafka({ brokers: [broker], logLevel: kafkajs.logLevel.NOTHING })
const admin = kafka.admin()
const producer = kafka.producer()
await admin.connect()
await producer.connect()

const joins = {
  async kafkajs(groupId, topic, read) {
    const consumer = kafka.consumer({ groupId })
    await consumer.connect()
    await consumer.subscribe({ topic, fromBeginning: true })
    await consumer.run({ eachMessage: async () => read() })
  },
  async '@platformatic/kafka'(groupId, topic, read) {
    const consumer = new Consumer({ groupId, clientId: topic, bootstrapBrokers: [broker] })
    const stream = await consumer.consume({ topics: [topic], mode: 'committed', fallbackMode: 'earliest' })
    stream.on('data', read)
  },
}

for (const [client, join] of Object.entries(joins)) {
  const groupId = client.replace(/\W/g, '')
  const topics = ['orders', 'payments'].map(name => `${groupId}-${name}`)
  await admin.createTopics({ topics: topics.map(topic => ({ topic, numPartitions: 2 })) })
  let count = 0
  await Promise.all(topics.map(topic => join(groupId, topic, () => { count++ })))
  for (let group; group?.state !== 'Stable' || group.members.length < 2; await pause(200)) {
    [group] = (await admin.describeGroups([groupId])).groups
  }
  await pause(3000)
  for (const topic of topics) {
    const messages = Array.from({ length: 10 }, (_, number) => ({ value: 'record', partition: number % 2 }))
    await producer.send({ topic, messages })
  }
  await pause(8000)
  console.log(`${client}: ${count < 20 ? 'some records are never read' : 'all is read'} (${count} of 20 were read)`)
}
process.exit(0)
END
seen=$(node program.mjs "127.0.0.1:$port" 2> "$work/log") || unable "the program"
echo "$seen"
if [ "$(grep -c "never read" <<< "$seen")" -eq 2 ]; then
    echo "It is still so."
    exit 0
fi
echo "It has changed: all is read."
exit 1
