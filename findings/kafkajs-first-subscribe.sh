#!/bin/bash
# kafkajs: the first subscribe to a new topic fails although it makes the topic; the same call succeeds right afterwards.
#
# Versions: kafkajs 2.2.4, Apache Kafka 4.4.0 with its default auto.create.topics.enable=true.
# Expected: allowAutoTopicCreation (true unless configured otherwise) makes the missing topic and subscribe() resolves; or no topic is made.
# What happens: the request for metadata has the topic made and gets "unknown topic" while that goes on, and subscribe() fails
#   with this response. A service that is started before there is a topic ends the first time, and never again, so that no developer can
#   reproduce it.
# Seen:
#   first subscribe: This server does not host this topic-partition
#   topic exists: true
#   second subscribe: resolved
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

async function main() {
  const admin = kafka.admin()
  const consumer = kafka.consumer({ groupId: 'readers' })
  await admin.connect()
  await consumer.connect()
  const subscribe = () => consumer.subscribe({ topic: 'orders' }).then(() => 'resolved', error => error.message)
  const exists = async () => (await admin.listTopics()).includes('orders')

  console.log(`first subscribe: ${await subscribe()}`)
  for (let tries = 0; tries < 50 && !await exists(); tries++) await new Promise(resolve => setTimeout(resolve, 100))
  console.log(`topic exists: ${await exists()}`)
  console.log(`second subscribe: ${await subscribe()}`)
  process.exit(0)
}

main().catch(error => { console.error(error); process.exit(2) })
END
seen=$(node program.js "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='first subscribe: This server does not host this topic-partition
topic exists: true
second subscribe: resolved'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
