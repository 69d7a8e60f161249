#!/bin/bash
# After an abort, librdkafka can reuse sequence numbers, and Kafka then drops records of the next transaction although it commits.
#
# Versions: confluent-kafka 2.16.2 (librdkafka 2.16.0), Apache Kafka 4.4.0. A retry backoff of 3 s makes the timing repeatable.
# Expected: every record of a committed transaction can be read.
# What happens: a batch is written, but its response is lost. abort_transaction() removes the batch from the retry queue, and gives its
#   sequence numbers to the next batch without a new producer epoch. If that batch has as many records, Kafka acknowledges it as a
#   duplicate and does not write it. No call returns an error.
# Seen (one record per transaction; the aborted transaction is between "first" and "second"):
#   first: committed
#   second: committed
#   third: committed
#   read: first third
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

# Apache Kafka, one node, on loopback. It advertises the program's proxy.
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
advertised.listeners=PLAINTEXT://127.0.0.2:$port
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
import socket
import sys
import threading
from contextlib import suppress

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

port = int(sys.argv[1])
listener, dropped = socket.create_server(("127.0.0.2", port)), threading.Event()


def frame(stream):
    size = stream.recv(4, socket.MSG_WAITALL)
    return size and size + stream.recv(int.from_bytes(size, "big"), socket.MSG_WAITALL)


def relay(client):
    """Passes requests on, and closes the connection instead of responding to the record "aborted"."""
    with suppress(OSError), client, socket.create_connection(("127.0.0.1", port)) as server:
        while request := frame(client):
            server.sendall(request)
            response = frame(server)
            if b"aborted" in request:
                return dropped.set()
            client.sendall(response)


def accept():
    while True:
        threading.Thread(target=relay, args=[listener.accept()[0]], daemon=True).start()


threading.Thread(target=accept, daemon=True).start()
broker = {"bootstrap.servers": f"127.0.0.2:{port}"}
producer = Producer({**broker, "transactional.id": "writer", "retry.backoff.ms": 3000, "retry.backoff.max.ms": 3000})
producer.init_transactions()


def commit(value):
    producer.begin_transaction()
    producer.produce("orders", value, partition=0)
    try:
        producer.commit_transaction()
        print(f"{value}: committed")
    except KafkaException as error:
        print(f"{value}: {error.args[0].name()}")
        producer.abort_transaction()


commit("first")
producer.begin_transaction()
producer.produce("orders", "aborted", partition=0)
dropped.wait()
producer.flush(0.5)
producer.abort_transaction()
commit("second")
commit("third")

consumer, values = Consumer({**broker, "group.id": "reader"}), []
consumer.assign([TopicPartition("orders", 0, 0)])
while "third" not in values:
    values += [it.value().decode() for it in consumer.consume(1, 1) if not it.error()]
consumer.close()
print("read:", *values)
END
seen=$(PYTHONPATH="$work/python" python3 "$work/program.py" "$port" 2> "$work/log") || unable "the program"
described='first: committed
second: committed
third: committed
read: first third'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
