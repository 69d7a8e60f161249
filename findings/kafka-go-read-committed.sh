#!/bin/bash
# kafka-go's ReadCommitted shows aborted records, and the transactions' end marks as if they were records.
#
# Versions: github.com/segmentio/kafka-go 0.4.51, franz-go 1.22.4 (it writes), Apache Kafka 4.4.0.
# Expected: "With ReadCommitted only non-transactional and committed records are visible", says the field's comment. The topic
#   holds one aborted transaction and one committed one, of one record each, and a last record without one: two records are to be seen.
# What happens: five come. A broker only withholds what is still open; to leave out aborted records by the list that comes
#   with each response, and control batches by their flag, is the client's work. kafka-go reads past both. A mark can be recognized by
#   its key of four bytes alone (version, then 0 for an abort and 1 for a commit), and fails in most programs' decoding.
# Seen:
#   0 key "" value "aborted"
#   1 key "\x00\x00\x00\x00" value "\x00\x00\x00\x00\x00\x00"
#   2 key "" value "committed"
#   3 key "\x00\x00\x00\x01" value "\x00\x00\x00\x00\x00\x00"
#   4 key "" value "last"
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

mkdir "$work/program" && cd "$work/program" || unable "no folder"
cat > main.go <<'END'
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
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
	writer, err := kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.DefaultProduceTopic("payments"),
		kgo.TransactionalID("writer"), kgo.AllowAutoTopicCreation())
	must(err)
	for _, commit := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		value := "aborted"
		if commit == kgo.TryCommit {
			value = "committed"
		}
		must(writer.BeginTransaction())
		must(writer.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr())
		must(writer.EndTransaction(ctx, commit))
	}
	last := kafka.Writer{Addr: kafka.TCP(os.Args[1]), Topic: "payments", RequiredAcks: kafka.RequireAll}
	must(last.WriteMessages(ctx, kafka.Message{Value: []byte("last")}))

	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: []string{os.Args[1]}, Topic: "payments", IsolationLevel: kafka.ReadCommitted, MaxWait: 200 * time.Millisecond,
	})
	for value := ""; value != "last"; {
		record, err := reader.ReadMessage(ctx)
		must(err)
		value = string(record.Value)
		fmt.Printf("%d key %q value %q\n", record.Offset, record.Key, value)
	}
}
END
{ go mod init finding && go get github.com/segmentio/kafka-go@v0.4.51 github.com/twmb/franz-go/pkg/kgo@v1.22.4 && go build -o program .; } \
    > "$work/log" 2>&1 || unable "Go"
seen=$(./program "127.0.0.1:$port" 2>> "$work/log") || unable "the program"
described='0 key "" value "aborted"
1 key "\x00\x00\x00\x00" value "\x00\x00\x00\x00\x00\x00"
2 key "" value "committed"
3 key "\x00\x00\x00\x01" value "\x00\x00\x00\x00\x00\x00"
4 key "" value "last"'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
