#!/bin/bash
# A quota makes kafka-go write a record twice, though broker and network are healthy.
#
# Versions: github.com/segmentio/kafka-go 0.4.51, franz-go 1.22.4 (for comparison) and its kadm 1.20.1, Apache Kafka 4.4.0.
# Expected: a producer that is over its quota becomes slower, and that is all.
# What happens: Kafka responds to the large record at once, says how long to wait (15 s here), and does not read from that connection meanwhile.
#   kafka-go sends the next record without waiting, gives up on it after its WriteTimeout (10 s by default), and sends it again. When the
#   wait is over, the broker reads the first request too. The program sees no error.
# Seen:
#   franz-go: two records written without an error; sizes in the topic: [500000 5]
#   kafka-go: two records written without an error; sizes in the topic: [500000 5 5]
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
	"fmt"
	"os"
	"time"

	kafka "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	return value
}

func main() {
	ctx, broker := context.Background(), os.Args[1]
	admin := kadm.NewClient(must(kgo.NewClient(kgo.SeedBrokers(broker))))
	must(0, must(admin.CreateTopics(ctx, 1, 1, nil, "franz-go", "kafka-go")).Error())
	// Each client id may write 20,000 bytes a second.
	must(0, must(admin.AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id"}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 20_000}},
	}}))[0].Err)
	time.Sleep(time.Second)

	franz := must(kgo.NewClient(kgo.SeedBrokers(broker), kgo.ClientID("franz-go"), kgo.ProducerBatchCompression(kgo.NoCompression())))
	writer := &kafka.Writer{Addr: kafka.TCP(broker), RequiredAcks: kafka.RequireAll, Transport: &kafka.Transport{ClientID: "kafka-go"}}
	values := [][]byte{make([]byte, 500_000), []byte("small")}
	for _, value := range values {
		must(0, writer.WriteMessages(ctx, kafka.Message{Topic: "kafka-go", Value: value}))
	}
	for _, value := range values {
		must(0, franz.ProduceSync(ctx, &kgo.Record{Topic: "franz-go", Value: value}).FirstErr())
	}
	// franz-go has waited as long as the broker throttles a connection, so kafka-go's wait is over too.
	for _, topic := range []string{"franz-go", "kafka-go"} {
		end, _ := must(admin.ListEndOffsets(ctx, topic)).Lookup(topic, 0)
		reader := must(kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics(topic)))
		var sizes []int
		for int64(len(sizes)) < end.Offset {
			reader.PollFetches(ctx).EachRecord(func(record *kgo.Record) { sizes = append(sizes, len(record.Value)) })
		}
		fmt.Printf("%s: two records written without an error; sizes in the topic: %v\n", topic, sizes)
	}
}
END
{
    go mod init finding && go get github.com/segmentio/kafka-go@v0.4.51 github.com/twmb/franz-go/pkg/{kgo@v1.22.4,kadm@v1.20.1} \
        && go build -o program .
} > "$work/log" 2>&1 || unable "Go"
seen=$(./program "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='franz-go: two records written without an error; sizes in the topic: [500000 5]
kafka-go: two records written without an error; sizes in the topic: [500000 5 5]'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
