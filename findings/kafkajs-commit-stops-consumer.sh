#!/bin/bash
# A kafkajs consumer stops for good if the group rejects its consumer.commitOffsets, although kafkajs can rejoin after that error.
#
# Versions: kafkajs 2.2.4, Apache Kafka 4.4.0.
# Expected: a commit that fails because the member has lost its place in the group makes the consumer rejoin, whichever function
#   sent it.
# What happens: consumer.commitOffsets wraps the broker's error in a KafkaJSNonRetriableError. When that leaves the batch handler,
#   the consumer does not recognize the error code, emits CRASH and does not restart. With the batch's commitOffsetsIfNecessary, or
#   if the handler throws the error's cause, it rejoins. Here the first batch takes longer than the session timeout.
# Seen:
#   consumer.commitOffsets: stopped (KafkaJSNonRetriableError, restart false), records 1
#   commitOffsetsIfNecessary: committed after 2 joins, records 2
#   consumer.commitOffsets, cause rethrown: committed after 2 joins, records 2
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
group.min.session.timeout.ms=2000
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

const kafka = new Kafka({ brokers: [process.argv[2]], logLevel: logLevel.NOTHING, retry: { retries: 10 } })
const topic = 'orders'
const position = { partition: 0, offset: '1' }
const commits = {
  'consumer.commitOffsets': consumer => consumer.commitOffsets([{ topic, ...position }]),
  commitOffsetsIfNecessary: (_, batch) => batch.commitOffsetsIfNecessary({ topics: [{ topic, partitions: [position] }] }),
  'consumer.commitOffsets, cause rethrown': consumer =>
    consumer.commitOffsets([{ topic, ...position }]).catch(error => { throw error.cause }),
}

async function consume([name, commit], number) {
  const consumer = kafka.consumer({ groupId: `group-${number}`, sessionTimeout: 3000, heartbeatInterval: 500, maxWaitTimeInMs: 200 })
  let joins = 0, records = 0, finish
  const finished = new Promise(resolve => { finish = resolve })
  consumer.on(consumer.events.GROUP_JOIN, () => { joins += 1 })
  consumer.on(consumer.events.CRASH, ({ payload }) => records && finish(`stopped (${payload.error.name}, restart ${payload.restart})`))
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    autoCommit: false,
    eachBatch: async batch => {
      if (++records === 1) await new Promise(resolve => setTimeout(resolve, 8000))
      await commit(consumer, batch)
      finish(`committed after ${joins} joins`)
    },
  })
  return `${name}: ${await finished}, records ${records}`
}

async function main() {
  const admin = kafka.admin(), producer = kafka.producer()
  await admin.connect()
  await admin.createTopics({ topics: [{ topic, numPartitions: 1 }], waitForLeaders: false })
  await producer.connect()
  await producer.send({ topic, messages: [{ value: 'order' }] })
  console.log((await Promise.all(Object.entries(commits).map(consume))).join('\n'))
  process.exit(0)
}

main().catch(error => { console.error(error); process.exit(2) })
END
seen=$(node program.js "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='consumer.commitOffsets: stopped (KafkaJSNonRetriableError, restart false), records 1
commitOffsetsIfNecessary: committed after 2 joins, records 2
consumer.commitOffsets, cause rethrown: committed after 2 joins, records 2'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
