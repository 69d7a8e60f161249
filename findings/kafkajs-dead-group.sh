#!/bin/bash
# kafkajs calls a consumer group of the new protocol dead while it works, and reports offsets as set that stay as they are.
#
# Versions: kafkajs 2.2.4, confluent-kafka 2.16.2 (the group's member), Apache Kafka 4.4.0.
# Expected: describeGroups reports the member, and setOffsets refuses ("must have no running instances"), as both do for a group
#   of the classic protocol.
# What happens: the request that kafkajs knows returns "Dead" with no members for a group of KIP-848, since that is how it says "no
#   such classic group". So monitoring sees a dead group, and setOffsets takes it for an idle one: it joins as a second member, is
#   given no partition to commit for, and resolves. The group's offset, 7, is not the 3 that was asked for.
# Seen:
#   classic: Stable, members 1; setOffsets: The consumer group must have no running instances, current state: Stable; committed 7
#   consumer: Dead, members 0; setOffsets: done; committed 7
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q confluent-kafka==2.16.2; } > "$work/log" 2>&1 || unable "pip"
cd "$work" && npm install --no-audit --no-fund --silent kafkajs@2.2.4 > "$work/log" 2>&1 || unable "npm"
cat > program.js <<'END'
const { Kafka, logLevel } = require('kafkajs')

const [broker, groupId] = process.argv.slice(2)

async function main() {
  const admin = new Kafka({ brokers: [broker], logLevel: logLevel.NOTHING }).admin()
  await admin.connect()
  const [group] = (await admin.describeGroups([groupId])).groups
  const reset = await admin.setOffsets({ groupId, topic: 'orders', partitions: [{ partition: 0, offset: '3' }] })
    .then(() => 'done', error => error.message)
  console.log(`${group.state}, members ${group.members.length}; setOffsets: ${reset}`)
  await admin.disconnect()
}

main().catch(error => { console.error(error); process.exit(2) })
END
cat > program.py <<'END'
import subprocess
import sys
import time

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

broker = sys.argv[1]
admin = AdminClient({"bootstrap.servers": broker})
admin.create_topics([NewTopic("orders", 1, 1)])["orders"].result()
for protocol in "classic", "consumer":
    member = Consumer({"bootstrap.servers": broker, "group.id": protocol, "group.protocol": protocol, "enable.auto.commit": False})
    member.subscribe(["orders"])
    deadline = time.monotonic() + 20
    while not member.assignment():
        member.poll(0.2)
        assert time.monotonic() < deadline, "no assignment"
    member.commit(offsets=[TopicPartition("orders", 0, 7)], asynchronous=False)
    node = subprocess.Popen(["node", "program.js", broker, protocol], stdout=subprocess.PIPE, text=True)
    while node.poll() is None:
        member.poll(0.2)
    assert node.returncode == 0, "program.js"
    committed = member.committed([TopicPartition("orders", 0)], timeout=20)[0].offset
    print(f"{protocol}: {node.stdout.read().strip()}; committed {committed}")
    member.close()
END
seen=$(venv/bin/python program.py "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='classic: Stable, members 1; setOffsets: The consumer group must have no running instances, current state: Stable; committed 7
consumer: Dead, members 0; setOffsets: done; committed 7'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
