#!/bin/bash
# In a topic with LogAppendTime two clients show the producer's time, which the broker has overruled.
#
# Versions: github.com/segmentio/kafka-go 0.4.51, @platformatic/kafka 1.35.0 (2.12.1, for newer versions of Node, does the same),
#   confluent-kafka 2.16.2 (it writes, and reads for comparison), Apache Kafka 4.4.0.
# Expected: message.timestamp.type=LogAppendTime puts the broker's clock in place of the producers', so readers see when a record came.
# What happens: Kafka does not write the times of the records again. It sets one bit in the batch's attributes and the moment as the
#   batch's greatest timestamp; a reader that sees the bit must give each record this time. These two add up the old times.
# Seen (the record was sent with a timestamp of 1 January 2000):
#   confluent-kafka: today
#   kafka-go: 2000-01-01
#   @platformatic/kafka: 2000-01-01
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

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q confluent-kafka==2.16.2; } > "$work/log" 2>&1 || unable "pip"
cd "$work" && npm install --no-audit --no-fund --silent @platformatic/kafka@1.35.0 > "$work/log" 2>&1 || unable "npm"
cat > program.py <<'END'
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

broker = {"bootstrap.servers": sys.argv[1]}
admin = AdminClient(broker)
admin.create_topics([NewTopic("events", 1, 1, config={"message.timestamp.type": "LogAppendTime"})])["events"].result()
producer = Producer(broker)
producer.produce("events", "event", timestamp=946_684_800_000)
assert producer.flush(20) == 0
reader = Consumer({**broker, "group.id": "reader"})
reader.assign([TopicPartition("events", 0, 0)])
age = time.time() - reader.poll(20).timestamp()[1] / 1000
print("confluent-kafka:", "today" if age < 3600 else f"{age:.0f} s ago")
reader.close()
END
cat > main.go <<'END'
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/segmentio/kafka-go"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	record, err := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{os.Args[1]}, Topic: "events"}).ReadMessage(ctx)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	fmt.Println("kafka-go:", record.Time.UTC().Format(time.DateOnly))
}
END
cat > program.mjs <<'END'
import { Consumer } from '@platformatic/kafka'

const consumer = new Consumer({ groupId: 'readers', clientId: 'reader', bootstrapBrokers: [process.argv[2]] })
for await (const record of await consumer.consume({ topics: ['events'], mode: 'earliest' })) {
  console.log(`@platformatic/kafka: ${new Date(Number(record.timestamp)).toISOString().slice(0, 10)}`)
  process.exit(0)
}
END
{ go mod init finding && go get github.com/segmentio/kafka-go@v0.4.51 && go build -o program .; } > "$work/log" 2>&1 || unable "Go"
broker=127.0.0.1:$port
seen=$({ venv/bin/python program.py "$broker" && ./program "$broker" && node program.mjs "$broker"; } 2> "$work/log") \
    || unable "a program"
described='confluent-kafka: today
kafka-go: 2000-01-01
@platformatic/kafka: 2000-01-01'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
