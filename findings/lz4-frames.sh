#!/bin/bash
# Kafka refuses lz4 batches that the lz4 library writes by default, but only large ones.
#
# Versions: lz4 4.4.5 and kafka-python 3.0.13 (it sends the batches), Apache Kafka 4.4.0.
# Expected: a record batch of type lz4 holds an LZ4 frame, and lz4.frame.compress() makes one; each LZ4 reader takes it.
# What happens: Kafka's reader knows frames of independent blocks alone. The library links blocks unless configured otherwise, but marks
#   a frame of a single block (up to 64 KiB) as independent all the same. So a home-made client works until its batches grow. The
#   response is then UNKNOWN_SERVER_ERROR (-1), which says nothing of compression. Two frames one behind the other, which the format
#   allows, are refused at any size, with INVALID_RECORD (87); two gzip members or two zstd frames are taken.
# Seen:
#   lz4 defaults, 20 kB: taken
#   lz4 defaults, 200 kB: error -1
#   lz4 block_linked=False, 200 kB: taken
#   two lz4 frames, 20 kB: error 87
#   two gzip members, 20 kB: taken
#   two zstd frames, 20 kB: taken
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q kafka-python==3.0.13 lz4==4.4.5 zstandard==0.26.0; } \
    > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import gzip
import sys

import lz4.frame
import zstandard
from kafka import KafkaProducer
from kafka.errors import BrokerResponseError
from kafka.record import default_records


def independent(data):
    return lz4.frame.compress(data, block_linked=False)


def in_two(compress):
    return lambda data: compress(data[:len(data) // 2]) + compress(data[len(data) // 2:])


def send(what, codec, compress, size):
    # The client's own way to compress is put aside; all else about the batch is as it always is.
    setattr(default_records, codec + "_encode", lambda data, *_, **__: compress(bytes(data)))
    producer = KafkaProducer(bootstrap_servers=sys.argv[1], compression_type=codec, batch_size=1_000_000, linger_ms=500,
                             retries=0, acks=1, enable_idempotence=False)
    sent = [producer.send("batches", b"%0999d" % number) for number in range(size)]
    try:
        for record in sent:
            record.get(20)
        print(f"{what}, {size} kB: taken")
    except BrokerResponseError as error:
        print(f"{what}, {size} kB: error {error.errno}")
    producer.close()


send("lz4 defaults", "lz4", lz4.frame.compress, 20)
send("lz4 defaults", "lz4", lz4.frame.compress, 200)
send("lz4 block_linked=False", "lz4", independent, 200)
send("two lz4 frames", "lz4", in_two(independent), 20)
send("two gzip members", "gzip", in_two(gzip.compress), 20)
send("two zstd frames", "zstd", in_two(zstandard.ZstdCompressor().compress), 20)
END
seen=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='lz4 defaults, 20 kB: taken
lz4 defaults, 200 kB: error -1
lz4 block_linked=False, 200 kB: taken
two lz4 frames, 20 kB: error 87
two gzip members, 20 kB: taken
two zstd frames, 20 kB: taken'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
