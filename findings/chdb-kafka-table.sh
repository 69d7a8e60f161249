#!/bin/bash
# In chDB, creating a table with the Kafka engine raises "Shutdown was called", but the table exists and works.
#
# Versions: chdb-core 26.11.1, Apache Kafka 4.4.0.
# Expected: CREATE TABLE either succeeds, or fails and creates nothing.
# What happens: the statement raises a LOGICAL_ERROR about a shutdown in a session that has just been opened. A program that
#   ignores the error can attach a materialized view to the table and consume the topic.
# Seen:
#   CREATE TABLE: Code: 49. DB::Exception: Shutdown was called. (LOGICAL_ERROR)
#   rows consumed: 3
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q --no-compile chdb-core==26.11.1 confluent-kafka==2.16.2; } \
    > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import sys
import time

from chdb.session import Session
from confluent_kafka import Producer

broker = sys.argv[1]
producer = Producer({"bootstrap.servers": broker})
for value in "123":
    producer.produce("numbers", value)
assert producer.flush(60) == 0

session = Session(sys.argv[2])
session.query("CREATE TABLE stored (n Int64) ENGINE = MergeTree ORDER BY n")
try:
    session.query(f"CREATE TABLE queue (n Int64) ENGINE = Kafka('{broker}', 'numbers', 'group', 'CSV')")
    print("CREATE TABLE: succeeded")
except Exception as error:
    print("CREATE TABLE:", error)
session.query("CREATE MATERIALIZED VIEW consumer TO stored AS SELECT n FROM queue")
for _ in range(40):
    if count := int(str(session.query("SELECT count() FROM stored"))):
        break
    time.sleep(1)
print("rows consumed:", count)
END
seen=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" "$work/clickhouse" 2> "$work/log") || unable "the program"
described='CREATE TABLE: Code: 49. DB::Exception: Shutdown was called. (LOGICAL_ERROR)
rows consumed: 3'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
