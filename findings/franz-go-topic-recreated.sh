#!/bin/bash
# A franz-go producer does not write to a topic that was deleted and recreated while it lived.
#
# Versions: franz-go 1.22.4, its kadm 1.20.1, Apache Kafka 4.4.0.
# Expected: the producer asks for metadata after UNKNOWN_TOPIC_ID, learns the new topic's id and goes on; at the latest after the
#   first error.
# What happens: each further record fails with UNKNOWN_TOPIC_ID, though other clients write to the topic and all tools show it.
#   It is meant so: the client holds on to the id that it saw first (its README, under "Topic recreation", says that it refuses the
#   new instance). Only a restart helps, or PurgeTopicsFromClient.
# Seen:
#   before: written
#   recreated, first record: UNKNOWN_TOPIC_ID
#   recreated, 8 s later: UNKNOWN_TOPIC_ID
#   after PurgeTopicsFromClient: written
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

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	client := func(options ...kgo.Opt) *kgo.Client {
		made, err := kgo.NewClient(append(options, kgo.SeedBrokers(os.Args[1]))...)
		must(err)
		return made
	}
	admin := kadm.NewClient(client())
	create := func() {
		_, err := admin.CreateTopic(ctx, 1, 1, nil, "orders")
		must(err)
	}
	producer := client(kgo.DefaultProduceTopic("orders"), kgo.MetadataMinAge(time.Second))
	write := func(when string) {
		err := producer.ProduceSync(ctx, kgo.StringRecord("order")).FirstErr()
		var refused *kerr.Error
		switch {
		case err == nil:
			fmt.Println(when + ": written")
		case errors.As(err, &refused):
			fmt.Println(when + ": " + refused.Message)
		default:
			must(err)
		}
	}
	create()
	write("before")
	_, err := admin.DeleteTopic(ctx, "orders")
	must(err)
	create()
	write("recreated, first record")
	time.Sleep(8 * time.Second)
	write("recreated, 8 s later")
	producer.PurgeTopicsFromClient("orders")
	write("after PurgeTopicsFromClient")
}
END
{
    go mod init finding && go get github.com/twmb/franz-go/pkg/{kgo@v1.22.4,kadm@v1.20.1} && go build -o program .
} > "$work/log" 2>&1 || unable "Go"
seen=$(./program "127.0.0.1:$port" 2>> "$work/log") || unable "the program"
described='before: written
recreated, first record: UNKNOWN_TOPIC_ID
recreated, 8 s later: UNKNOWN_TOPIC_ID
after PurgeTopicsFromClient: written'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
