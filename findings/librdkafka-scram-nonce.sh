#!/bin/bash
# librdkafka before 2.6.1 cannot log in to Kafka 4.4 by SCRAM, and gets an error saying that its right password is wrong.
#
# Versions: confluent-kafka 2.6.0 and 2.6.1, each with the librdkafka of that number; Apache Kafka 4.4.0.
# Expected: a client of late 2024 authenticates to a newer broker, or learns that it is too old.
# What happens: the older librdkafka puts its own nonce once more in front of the one that the broker has sent. Kafka compares
#   the two exactly and refuses. The client sees only invalid credentials. Distributions ship such versions: Debian 12 has 2.0.2.
# Seen:
#   2.6.0: refused, invalid credentials
#   2.6.1: authenticated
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
port=$((12000 + RANDOM % 6000 * 3))
cat > "$work/settings" <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$((port + 1))
controller.listener.names=CONTROLLER
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.secure.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.security.protocol.map=SECURE:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
listeners=SECURE://127.0.0.1:$port,PLAINTEXT://127.0.0.1:$((port + 2)),CONTROLLER://127.0.0.1:$((port + 1))
log.dirs=$work/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" \
    --add-scram 'SCRAM-SHA-512=[name=anna,password=pencil]' > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

cat > "$work/program.py" <<'END'
import sys
import confluent_kafka

reasons = []
producer = confluent_kafka.Producer({
    "bootstrap.servers": sys.argv[1], "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "anna", "sasl.password": "pencil", "log_level": 0, "error_cb": lambda error: reasons.append(error.str()),
})
try:
    producer.list_topics(timeout=12)
    outcome = "authenticated"
except confluent_kafka.KafkaException:
    producer.poll(0)
    outcome = "refused, invalid credentials" if any("invalid credentials" in reason for reason in reasons) else str(reasons)
print(f"{confluent_kafka.libversion()[0]}: {outcome}")
END
python3 -m venv "$work/venv" > "$work/log" 2>&1 || unable "no virtual environment"
seen=
# The newer one first: when it is in, the broker is ready.
for version in 2.6.1 2.6.0; do
    "$work/venv/bin/pip" -q install --only-binary :all: "confluent-kafka==$version" > "$work/log" 2>&1 || unable "pip"
    line=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
    seen=$line${seen:+$'\n'$seen}
done
described='2.6.0: refused, invalid credentials
2.6.1: authenticated'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
