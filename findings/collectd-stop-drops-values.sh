#!/bin/bash
# A clean stop of collectd discards the values that write_kafka has not sent yet, even after a successful FLUSH.
#
# Versions: collectd 5.12.0 and librdkafka 2.0.2 from Debian 12, Apache Kafka 4.4.0.
# Expected: FLUSH, or at the latest a stop by SIGTERM, sends the buffered values to a healthy broker.
# What happens: write_kafka has no flush callback, and destroys its producer without waiting for the queue. Each restart of collectd
#   loses the values of the last linger.ms. The script sets 5 s, to make the loss repeatable; the default is 5 ms.
#   The only sign is a warning that librdkafka prints to the standard error.
# Seen (ten values, then FLUSH, then SIGTERM):
#   stopped after 15 s: 10 values arrived, exit code 0
#   stopped after 1 s: 0 values arrived, exit code 0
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

# Debian 12's packages, and the dependencies that this machine lacks, unpacked.
packages=(collectd-core=5.12.0-14 kcat=1.7.1-2 librdkafka1=2.0.2-1)
plan=$(apt-get install --simulate --no-install-recommends "${packages[@]}" 2> "$work/log") || unable "apt-get"
(cd "$work" && apt-get download -qq "${packages[@]}" $(awk '/^Inst/ { print $2 }' <<< "$plan")) > "$work/log" 2>&1 || unable "apt-get"
for deb in "$work"/*.deb; do dpkg-deb -x "$deb" "$work/root"; done
export PATH=$work/root/usr/sbin:$work/root/usr/bin:$PATH
export LD_LIBRARY_PATH=$work/root/usr/lib/$(uname -m)-linux-gnu:$work/root/lib/$(uname -m)-linux-gnu

attempt() { # seconds between FLUSH and SIGTERM
    local topic=metrics-$1
    echo first | kcat -b "127.0.0.1:$port" -P -t "$topic" || return
    cat > "$work/collectd.conf" <<END
Hostname "web"
BaseDir "$work"
PluginDir "$work/root/usr/lib/collectd"
TypesDB "$work/root/usr/share/collectd/types.db"
LoadPlugin unixsock
LoadPlugin write_kafka
<Plugin unixsock>
    SocketFile "$work/socket-$1"
    SocketGroup "$(id -gn)"
</Plugin>
<Plugin write_kafka>
    Property "bootstrap.servers" "127.0.0.1:$port"
    Property "linger.ms" "5000"
    <Topic "$topic">
        Format JSON
    </Topic>
</Plugin>
END
    collectd -f -C "$work/collectd.conf" > "$work/collectd.log" 2>&1 &
    until [ -S "$work/socket-$1" ]; do sleep 0.2; done
    python3 - "$work/socket-$1" <<'END' || return
import socket, sys, time
connection = socket.socket(socket.AF_UNIX)
connection.connect(sys.argv[1])
lines = connection.makefile("rw")
for command in [*(f"PUTVAL web/test/gauge-{number} N:1" for number in range(10)), "FLUSH"]:
    time.sleep(0.05)
    print(command, file=lines, flush=True)
    assert lines.readline().startswith("0 ")
END
    sleep "$1"
    kill -TERM $!
    wait $!
    local code=$? arrived=$(kcat -b "127.0.0.1:$port" -C -t "$topic" -e -q | grep -c gauge)
    echo "stopped after $1 s: $arrived values arrived, exit code $code"
}
{ attempt 15 && attempt 1; } > "$work/seen" 2> "$work/log" || unable "collectd"
seen=$(< "$work/seen")
described='stopped after 15 s: 10 values arrived, exit code 0
stopped after 1 s: 0 values arrived, exit code 0'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
