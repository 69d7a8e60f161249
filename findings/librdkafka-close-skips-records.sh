#!/bin/bash
# On a topic with transactions, a librdkafka consumer's close() can commit past records that the application never received.
#
# Versions: confluent-kafka 2.16.2 (librdkafka 2.16.0), Apache Kafka 4.4.0; commits and the offset store at their defaults.
# Expected: close() commits the offset after the last record that poll() returned.
# What happens: close() empties the queue of prefetched records. It discards the records, but stores the offsets of the transaction
#   markers among them, and races with the final commit. When the markers win, the group never reads those records. Nothing is logged.
#   With enable.auto.offset.store=false and store_offsets() the commit is correct. librdkafka issue 3400 has the same symptom.
# Seen (each of 20 groups reads one of nine records and closes; the topic with transactions has three, and ends at offset 12):
#   without transactions: no group skips records
#   with transactions: some groups skip records
#   with transactions and store_offsets(): no group skips records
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

python3 -m pip install -q --disable-pip-version-check --target "$work/python" confluent-kafka==2.16.2 > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, Producer, TopicPartition

broker = {"bootstrap.servers": sys.argv[1]}
plain, transactional = Producer(broker), Producer({**broker, "transactional.id": "writer"})
transactional.init_transactions()
for _ in range(3):
    transactional.begin_transaction()
    for _ in range(3):
        plain.produce("plain", "record")
        transactional.produce("transactional", "record")
    transactional.commit_transaction()
plain.flush()


def committed_after_one_record(topic, group, stores):
    settings = {**broker, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.offset.store": not stores}
    consumer = Consumer(settings)
    consumer.subscribe([topic])
    while (record := consumer.poll(1)) is None or record.error():
        pass
    if stores:
        consumer.store_offsets(record)
    time.sleep(0.2)
    consumer.close()
    consumer = Consumer(settings)
    offset = consumer.committed([TopicPartition(topic, 0)], 30)[0].offset
    consumer.close()
    return offset


for name, topic, stores in (("without transactions", "plain", False), ("with transactions", "transactional", False),
                            ("with transactions and store_offsets()", "transactional", True)):
    with ThreadPoolExecutor(5) as pool:
        offsets = list(pool.map(lambda number: committed_after_one_record(topic, f"{name} {number}", stores), range(20)))
    print(f"{name}: {'some groups skip' if max(offsets) > 1 else 'no group skips'} records")
    print(f"committed {name}:", *offsets, file=sys.stderr)
END
seen=$(PYTHONPATH="$work/python" python3 "$work/program.py" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='without transactions: no group skips records
with transactions: some groups skip records
with transactions and store_offsets(): no group skips records'
grep '^committed' "$work/log"
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
