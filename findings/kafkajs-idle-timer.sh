#!/bin/bash
# A kafkajs client that is connected and does nothing wakes its process nearly a thousand times a second.
#
# Versions: kafkajs 2.2.4, Apache Kafka 4.4.0 without any quota.
# Expected: an idle producer sleeps.
# What happens: a connection's request queue sets a timer for the moment at which the broker's throttling ends, even if there never was any
#   and no request waits. That moment is in the past, so Node takes one millisecond, and the timer sets itself again, until the client
#   disconnects. We counted 884 a second.
# Seen:
#   before connect: fewer than 5 timers a second
#   connected, idle: more than 300 timers a second
#   after disconnect: fewer than 5 timers a second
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
const { createHook } = require('async_hooks')
const { setTimeout: sleep } = require('timers/promises')
const { Kafka, logLevel } = require('kafkajs')

let timers = 0
createHook({ init: (id, type) => { if (type === 'Timeout') timers++ } }).enable()

async function watch(when) {
  await sleep(500)
  timers = 0
  await sleep(3000)
  const rate = Math.round(timers / 3)
  console.log(`${when}: ${rate > 300 ? 'more than 300' : rate < 5 ? 'fewer than 5' : rate} timers a second`)
}

async function main() {
  const producer = new Kafka({ brokers: [process.argv[2]], logLevel: logLevel.NOTHING }).producer()
  await watch('before connect')
  await producer.connect()
  await watch('connected, idle')
  await producer.disconnect()
  await watch('after disconnect')
}

main().catch(error => { console.error(error); process.exit(2) })
END
seen=$(node program.js "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='before connect: fewer than 5 timers a second
connected, idle: more than 300 timers a second
after disconnect: fewer than 5 timers a second'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
