#!/bin/bash
# The synonyms of a topic's retention.ms omit the broker's log.retention.hours, although that applies once the topic's value is deleted.
#
# Versions: Apache Kafka 4.4.0, confluent-kafka 2.16.2.
# Expected: the synonyms of DescribeConfigs (KIP-226) list the values in order of precedence, so a tool can show what deleting an override leads to.
# What happens: with log.retention.hours=2 on the broker, the only synonym is the topic's own value. Deleting it shortens retention from unlimited to two hours.
# Seen:
#   synonyms: retention.ms=-1
#   after deleting the override: 7200000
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
log.retention.hours=2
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
mkdir "$work/program" && cd "$work/program" || unable "no folder"
cat > program.py <<'END'
import sys
import time

from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

admin = AdminClient({"bootstrap.servers": sys.argv[1]})
topic = ConfigResource("topic", "ledger")


def retention():
    return admin.describe_configs([topic])[topic].result()["retention.ms"]


admin.create_topics([NewTopic("ledger", 1, config={"retention.ms": "-1"})])["ledger"].result()
while "ledger" not in admin.list_topics().topics:
    time.sleep(0.2)
print("synonyms:", *(f"{name}={it.value}" for name, it in retention().synonyms.items()))
topic.add_incremental_config(ConfigEntry("retention.ms", None, incremental_operation=AlterConfigOpType.DELETE))
admin.incremental_alter_configs([topic])[topic].result()
while retention().value == "-1":
    time.sleep(0.2)
print("after deleting the override:", retention().value)
END
seen=$("$work/venv/bin/python" program.py "127.0.0.1:$port" 2>> "$work/log") || unable "the program"
described='synonyms: retention.ms=-1
after deleting the override: 7200000'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
