#!/bin/bash
# kafka-python cannot log in by SCRAM as a user whose name has a "=", and reports a time-out.
#
# Versions: kafka-python 3.0.13, aiokafka 0.14.0 and confluent-kafka 2.16.2 (for comparison), Apache Kafka 4.4.0.
# Expected: a user whom Kafka knows can log in with any client, or gets an authentication error.
# What happens: in SCRAM a "=" in the name must be sent as "=3D". kafka-python sends the name as it is, and is not let in. The program
#   waits, and then gets "Unable to bootstrap", which sends one looking at the network.
# Seen:
#   confluent-kafka: billing is accepted, team=billing is accepted
#   aiokafka: billing is accepted, team=billing is accepted
#   kafka-python: billing is accepted, team=billing gets KafkaTimeoutError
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
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1)),SASL_PLAINTEXT://127.0.0.1:$((port + 2))
log.dirs=$work/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-256
listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q confluent-kafka==2.16.2 kafka-python==3.0.13 aiokafka==0.14.0; } \
    > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import asyncio
import sys
import time

import aiokafka
import confluent_kafka.admin as confluent
import kafka

plain, sasl = sys.argv[1:]
users = ["billing", "team=billing"]
admin = confluent.AdminClient({"bootstrap.servers": plain})
scram = confluent.ScramCredentialInfo(confluent.ScramMechanism.SCRAM_SHA_256, 4096)
for done in admin.alter_user_scram_credentials([confluent.UserScramCredentialUpsertion(user, scram, b"tulip") for user in users]).values():
    done.result()
time.sleep(1)  # the broker learns of it a moment after the controller


def settings(user):
    return dict(bootstrap_servers=sasl, security_protocol="SASL_PLAINTEXT", sasl_mechanism="SCRAM-SHA-256",
                sasl_plain_username=user, sasl_plain_password="tulip")


def with_confluent(user):
    confluent.AdminClient({"bootstrap.servers": sasl, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256",
                           "sasl.username": user, "sasl.password": "tulip"}).list_topics(timeout=10)


def with_aiokafka(user):
    async def connect():
        async with aiokafka.AIOKafkaProducer(**settings(user)):
            pass
    asyncio.run(connect())


def with_kafka_python(user):
    kafka.KafkaAdminClient(**settings(user)).close()


for name, authenticate in ("confluent-kafka", with_confluent), ("aiokafka", with_aiokafka), ("kafka-python", with_kafka_python):
    outcomes = []
    for user in users:
        try:
            authenticate(user)
            outcomes.append(f"{user} is accepted")
        except Exception as error:
            outcomes.append(f"{user} gets {type(error).__name__}")
    print(f"{name}: {', '.join(outcomes)}")
END
seen=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" "127.0.0.1:$((port + 2))" 2> "$work/log") || unable "the program"
described='confluent-kafka: billing is accepted, team=billing is accepted
aiokafka: billing is accepted, team=billing is accepted
kafka-python: billing is accepted, team=billing gets KafkaTimeoutError'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
