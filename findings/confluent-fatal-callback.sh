#!/bin/bash
# After a fatal error confluent-kafka's flush() can raise something that "except Exception" does not catch.
#
# Versions: confluent-kafka 2.16.2 (librdkafka 2.16.0), Python 3.11, Apache Kafka 4.4.0.
# Expected: a producer's fatal error, here a missing right, comes out of flush() as a KafkaException, with or without a delivery callback.
# What happens: the callbacks of the failed records are run while that exception is already set, and what comes out depends on what they do:
#   a SystemError that blames the callback's code, or a KafkaError. That class is not derived from BaseException, so no except clause for
#   Exception or BaseException takes it. In one of a dozen runs the printing callback gave a SystemError as well, we do not know why; so the
#   program has up to four tries.
# Seen:
#   no callback: flush raises KafkaException
#   callback keeps the error: flush raises SystemError
#   callback prints the error: flush raises KafkaError, which only a bare except catches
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
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
sasl.enabled.mechanisms=PLAIN
listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_anna="tulip";
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q confluent-kafka==2.16.2; } > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import sys
import time

import confluent_kafka
import confluent_kafka.admin as confluent

plain, sasl = sys.argv[1:]
admin = confluent.AdminClient({"bootstrap.servers": plain})
if "orders" not in admin.list_topics(timeout=20).topics:
    admin.create_topics([confluent.NewTopic("orders", 1, 1)])["orders"].result()
rule = confluent.AclBinding(confluent.ResourceType.TOPIC, "orders", confluent.ResourcePatternType.LITERAL, "User:anna", "*",
                            confluent.AclOperation.READ, confluent.AclPermissionType.ALLOW)
admin.create_acls([rule])[rule].result()
time.sleep(2)  # the broker learns of it a moment after the controller


def attempt(name, callback):
    # anna may only read, so her producer gets no producer id. That is a fatal error.
    producer = confluent_kafka.Producer({"bootstrap.servers": sasl, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
                                         "sasl.username": "anna", "sasl.password": "tulip", "enable.idempotence": True})
    producer.produce("orders", "order", **({"on_delivery": callback} if callback else {}))
    try:
        producer.flush(20)
        outcome = "nothing"
    except confluent_kafka.KafkaException:
        outcome = "KafkaException"
    except BaseException as error:
        outcome = type(error).__name__
    except:
        outcome = f"{sys.exc_info()[0].__name__}, which only a bare except catches"
    print(f"{name}: flush raises {outcome}")


errors = []
attempt("no callback", None)
attempt("callback keeps the error", lambda error, record: errors.append(error))
attempt("callback prints the error", lambda error, record: print("not delivered:", error, file=sys.stderr))
END
described='no callback: flush raises KafkaException
callback keeps the error: flush raises SystemError
callback prints the error: flush raises KafkaError, which only a bare except catches'
for _ in 1 2 3 4; do
    seen=$("$work/venv/bin/python" "$work/program.py" "127.0.0.1:$port" "127.0.0.1:$((port + 2))" 2> "$work/log") || unable "the program"
    [ "$seen" = "$described" ] && break
done
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
