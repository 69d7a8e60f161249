#!/bin/bash
# kafka-go: a Writer made as a struct reports success for a record that the broker refused; one made by NewWriter does not.
#
# Versions: github.com/segmentio/kafka-go 0.4.51, Apache Kafka 4.4.0.
# Expected: WriterConfig, which NewWriter takes, is deprecated in favour of the fields of Writer itself, so both should write alike.
# What happens: what is left out of WriterConfig means acks from all replicas, what is left out of Writer means none. Without
#   them no error comes back: here a record without a key for a compacted topic, which Kafka does not take. A topic that was
#   full of errors under the old call is silent, and empty, under the new one.
# Seen:
#   NewWriter: refused
#   Writer{}: no error
#   records in the topic: 0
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

mkdir "$work/program" && cd "$work/program" || unable "no folder"
cat > main.go <<'END'
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/segmentio/kafka-go"
)

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 40*time.Second)
	defer cancel()
	broker := os.Args[1]
	connection, err := kafka.DialContext(ctx, "tcp", broker)
	must(err)
	must(connection.CreateTopics(kafka.TopicConfig{
		Topic: "compacted", NumPartitions: 1, ReplicationFactor: 1,
		ConfigEntries: []kafka.ConfigEntry{{ConfigName: "cleanup.policy", ConfigValue: "compact"}},
	}))
	leader, err := kafka.DialLeader(ctx, "tcp", broker, "compacted", 0)
	must(err)

	report := func(name string, writer *kafka.Writer) {
		err := writer.WriteMessages(ctx, kafka.Message{Value: []byte("no key")})
		var refused kafka.WriteErrors
		switch {
		case err == nil:
			fmt.Println(name+":", "no error")
		case errors.As(err, &refused) && errors.Is(refused[0], kafka.InvalidRecord):
			fmt.Println(name+":", "refused")
		default:
			must(err)
		}
		must(writer.Close())
	}
	report("NewWriter", kafka.NewWriter(kafka.WriterConfig{Brokers: []string{broker}, Topic: "compacted"}))
	report("Writer{}", &kafka.Writer{Addr: kafka.TCP(broker), Topic: "compacted"})

	// An acknowledged record behind it: what came before has been dealt with.
	last := kafka.Writer{Addr: kafka.TCP(broker), Topic: "compacted", RequiredAcks: kafka.RequireAll}
	must(last.WriteMessages(ctx, kafka.Message{Key: []byte("last")}))
	end, err := leader.ReadLastOffset()
	must(err)
	fmt.Println("records in the topic:", end-1)
}
END
{ go mod init finding && go get github.com/segmentio/kafka-go@v0.4.51 && go build -o program .; } > "$work/log" 2>&1 || unable "Go"
seen=$(./program "127.0.0.1:$port" 2>> "$work/log") || unable "the program"
described='NewWriter: refused
Writer{}: no error
records in the topic: 0'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
