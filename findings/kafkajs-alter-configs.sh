#!/bin/bash
# kafkajs: to change one setting of a topic sets all its others back.
#
# Versions: kafkajs 2.2.4, Apache Kafka 4.4.0.
# Expected: alterConfigs with max.message.bytes changes max.message.bytes, as kafka-configs --alter does.
# What happens: kafkajs has only the old AlterConfigs request, which replaces the topic's whole configuration. Here a compacted topic
#   that keeps its records for ever becomes one whose records are deleted after a week. The response reports success.
# Seen:
#   before: cleanup.policy=compact retention.ms=-1 max.message.bytes=1048588
#   after: cleanup.policy=delete retention.ms=604800000 max.message.bytes=2000000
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
const { Kafka, ConfigResourceTypes, logLevel } = require('kafkajs')

const admin = new Kafka({ brokers: [process.argv[2]], logLevel: logLevel.NOTHING }).admin()
const topic = { type: ConfigResourceTypes.TOPIC, name: 'accounts' }
const names = ['cleanup.policy', 'retention.ms', 'max.message.bytes']

async function show(when) {
  const response = await admin.describeConfigs({ resources: [{ ...topic, configNames: names }] })
  const values = new Map(response.resources[0].configEntries.map(entry => [entry.configName, entry.configValue]))
  console.log(`${when}: ${names.map(name => `${name}=${values.get(name)}`).join(' ')}`)
}

async function main() {
  await admin.connect()
  const configEntries = [{ name: 'cleanup.policy', value: 'compact' }, { name: 'retention.ms', value: '-1' }]
  await admin.createTopics({ topics: [{ topic: 'accounts', configEntries }] })
  await show('before')
  await admin.alterConfigs({ resources: [{ ...topic, configEntries: [{ name: 'max.message.bytes', value: '2000000' }] }] })
  await show('after')
  await admin.disconnect()
}

main().catch(error => { console.error(error); process.exit(2) })
END
seen=$(node program.js "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='before: cleanup.policy=compact retention.ms=-1 max.message.bytes=1048588
after: cleanup.policy=delete retention.ms=604800000 max.message.bytes=2000000'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
