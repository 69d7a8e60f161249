#!/bin/bash
# kafka-go cannot log in by SCRAM with the right password if that has a "²"; an "ü" does no harm.
#
# Versions: github.com/segmentio/kafka-go 0.4.51, franz-go 1.22.4 and kafka-clients 4.4.0 (for comparison), Apache Kafka 4.4.0.
# Expected: a password that works with one client works with all.
# What happens: SCRAM's standard has passwords normalized before they are hashed (SASLprep), which turns "²" into "2". kafka-go does that,
#   by way of xdg-go/scram. Kafka's Java client, which sets the password here, does not, nor does franz-go. So the client that keeps to the
#   standard is refused, as if its password were wrong.
# Seen:
#   Java: both log in
#   franz-go: grün-m2 is accepted, grün-m² is accepted
#   kafka-go: grün-m2 is accepted, grün-m² is refused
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

mkdir "$work/program" && cd "$work/program" || unable "no folder"
cat > Users.java <<'END'
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;

class Users {
    public static void main(String[] arguments) throws Exception {
        var passwords = Map.of("anna", "gr\u00fcn-m2", "berta", "gr\u00fcn-m\u00b2");
        var scram = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096);
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            for (var user : passwords.entrySet()) {
                var credential = new UserScramCredentialUpsertion(user.getKey(), scram, user.getValue());
                admin.alterUserScramCredentials(List.of(credential)).all().get();
            }
        }
        Thread.sleep(1000); // the broker learns of it a moment after the controller
        for (var user : passwords.entrySet()) {
            try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[1], "security.protocol", "SASL_PLAINTEXT",
                "sasl.mechanism", "SCRAM-SHA-256", "sasl.jaas.config", "org.apache.kafka.common.security.scram.ScramLoginModule required"
                    + " username=\"" + user.getKey() + "\" password=\"" + user.getValue() + "\";"))) {
                admin.describeCluster().clusterId().get();
            }
        }
        System.out.println("Java: both log in");
    }
}
END
cat > main.go <<'END'
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	kafkago "github.com/segmentio/kafka-go"
	kafkagoscram "github.com/segmentio/kafka-go/sasl/scram"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	franzscram "github.com/twmb/franz-go/pkg/sasl/scram"
)

func franz(user, password string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.SASL(franzscram.Auth{User: user, Pass: password}.AsSha256Mechanism()))
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Ping(context.Background())
}

func kafkaGo(user, password string) error {
	mechanism, err := kafkagoscram.Mechanism(kafkagoscram.SHA256, user, password)
	if err != nil {
		return err
	}
	connection, err := (&kafkago.Dialer{SASLMechanism: mechanism}).Dial("tcp", os.Args[1])
	if err != nil {
		return err
	}
	return connection.Close()
}

func outcome(err error) string {
	if err == nil {
		return "is accepted"
	}
	if errors.Is(err, kafkago.SASLAuthenticationFailed) || errors.Is(err, kerr.SaslAuthenticationFailed) {
		return "is refused"
	}
	return err.Error()
}

func try(name string, authenticate func(user, password string) error) {
	fmt.Printf("%s: grün-m2 %s, grün-m² %s\n", name, outcome(authenticate("anna", "grün-m2")), outcome(authenticate("berta", "grün-m²")))
}

func main() {
	try("franz-go", franz)
	try("kafka-go", kafkaGo)
}
END
{
    go mod init finding && go get github.com/segmentio/kafka-go{,/sasl/scram}@v0.4.51 \
        github.com/twmb/franz-go/pkg/{kgo,sasl/scram}@v1.22.4 && go build -o program .
} > "$work/log" 2>&1 || unable "Go"
sasl=127.0.0.1:$((port + 2))
seen=$({ "${java[@]}" Users.java "127.0.0.1:$port" "$sasl" && ./program "$sasl"; } 2> "$work/log") || unable "a program"
described='Java: both log in
franz-go: grün-m2 is accepted, grün-m² is accepted
kafka-go: grün-m2 is accepted, grün-m² is refused'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
