#!/bin/bash
# pmacct discards flows if the broker pauses for a few seconds, although librdkafka is configured to retry for five minutes.
#
# Versions: pmacct 1.7.7 and librdkafka 2.0.2 from Debian 12, Apache Kafka 4.4.0.
# Expected: with message.timeout.ms=300000 in kafka_config_file, records survive a pause of 12 s, as those of kcat -E do.
# What happens: pmacct creates a producer for each purge of its cache, and destroys it as soon as the producer's queue has not
#   become shorter for a few seconds. librdkafka's timeout never applies, and the next purge does not repeat the flows.
# Seen (one flow before, one during and one after the pause):
#   kcat: during
#   pmacct: 10.0.0.1 10.0.0.3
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

broker=$!

# Debian 12's packages, and the dependencies that this machine lacks, unpacked.
packages=(pmacct=1.7.7-1+b1 kcat=1.7.1-2 librdkafka1=2.0.2-1)
plan=$(apt-get install --simulate --no-install-recommends "${packages[@]}" 2> "$work/log") || unable "apt-get"
(cd "$work" && apt-get download -qq "${packages[@]}" $(awk '/^Inst/ { print $2 }' <<< "$plan")) > "$work/log" 2>&1 || unable "apt-get"
for deb in "$work"/*.deb; do dpkg-deb -x "$deb" "$work/root"; done
export PATH=$work/root/usr/sbin:$work/root/usr/bin:$PATH
export LD_LIBRARY_PATH=$work/root/usr/lib/$(uname -m)-linux-gnu:$work/root/lib/$(uname -m)-linux-gnu

echo "topic, message.timeout.ms, 300000" > "$work/librdkafka.conf"
cat > "$work/nfacctd.conf" <<END
nfacctd_ip: 127.0.0.1
nfacctd_port: $port
plugins: kafka
aggregate: src_host
kafka_broker_host: 127.0.0.1
kafka_broker_port: $port
kafka_topic: flows
kafka_refresh_time: 1
kafka_config_file: $work/librdkafka.conf
END
flow() { # sends a NetFlow version 5 record with the source address 10.0.0.$1
    python3 - "$port" "$1" <<'END'
import socket, struct, sys, time
port, number = map(int, sys.argv[1:])
header = struct.pack(">HHIIII4x", 5, 1, 1000, int(time.time()), 0, number)
record = struct.pack(">4B4B8xII8xHH2xB9x", 10, 0, 0, number, 10, 0, 1, 1, 1, 100, 50000, 443, 6)
socket.socket(type=socket.SOCK_DGRAM).sendto(header + record, ("127.0.0.1", port))
END
}
values() { kcat -b "127.0.0.1:$port" -C -t "$1" -e -q; }
sources() { values flows | grep -oE '10\.0\.0\.[0-9]+' | xargs; }

echo first | kcat -b "127.0.0.1:$port" -P -t flows 2> "$work/log" || unable "kcat"
nfacctd -f "$work/nfacctd.conf" > "$work/log" 2>&1 &
collector=$!
until grep -q "waiting for NetFlow" "$work/log"; do
    kill -0 $collector 2>/dev/null || unable "nfacctd ended"
    sleep 0.2
done
flow 1
until [ -n "$(sources)" ]; do sleep 1; done
kill -STOP $broker
flow 2
echo during | kcat -b "127.0.0.1:$port" -P -E -t control 2> /dev/null &
sleep 12
kill -CONT $broker
wait $!
flow 3
until [[ $(sources) = *.3* ]]; do sleep 1; done
sleep 5
seen="kcat: $(values control)
pmacct: $(sources)"
kill -INT $collector
wait $collector
described='kcat: during
pmacct: 10.0.0.1 10.0.0.3'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
