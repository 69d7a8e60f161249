#!/bin/bash
# After a transaction has timed out, commitTransaction() ruins a Java producer for good; abortTransaction() leaves it whole.
#
# Versions: kafka-clients 4.4.0, Apache Kafka 4.4.0 (which looks for old transactions each 200 ms here, each 10 s by default).
# Expected: the broker has aborted the transaction, so a commit fails; the program then aborts and begins again, as the well-known
#   example does: "For all other exceptions, just abort the transaction and try again."
# What happens: the failed commit is fatal, and abortTransaction() in the catch block throws as well; only a new producer helps. A
#   producer in the same state that aborts first, or whose next send fails before it commits, goes on.
# Seen:
#   commit: InvalidTxnStateException, abort: KafkaException, begin: KafkaException
#   abort: ok, begin: ok
#   send: InvalidProducerEpochException, abort: ok, begin: ok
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
transaction.abort.timed.out.transaction.cleanup.interval.ms=200
END
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")
"${java[@]}" kafka.tools.StorageTool format -t ZmluZGluZ3MtZmluZGluZw -c "$work/settings" > "$work/log" 2>&1 || unable "no format"
"${java[@]}" kafka.Kafka "$work/settings" > "$work/log" 2>&1 &
until (: < "/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || unable "Kafka ended"
    sleep 0.2
done

cat > "$work/Program.java" <<'END'
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

class Program {
    interface Step {
        void run() throws Exception;
    }

    static String outcome(String name, Step step) throws Exception {
        try {
            step.run();
            return name + ": ok";
        } catch (ExecutionException failed) {
            return name + ": " + failed.getCause().getClass().getSimpleName();
        } catch (RuntimeException failed) {
            return name + ": " + failed.getClass().getSimpleName();
        }
    }

    public static void main(String[] arguments) throws Exception {
        List<KafkaProducer<String, String>> producers = new ArrayList<>();
        for (String id : List.of("commits", "aborts", "sends")) {
            Map<String, Object> settings =
                Map.of("bootstrap.servers", arguments[0], "transactional.id", id, "transaction.timeout.ms", 1000);
            var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("payments", "slow")).get();
            producers.add(producer);
        }
        Thread.sleep(4000);
        for (var producer : producers) {
            List<String> outcomes = new ArrayList<>();
            switch (producers.indexOf(producer)) {
                case 0 -> outcomes.add(outcome("commit", producer::commitTransaction));
                case 2 -> outcomes.add(outcome("send", () -> producer.send(new ProducerRecord<>("payments", "next")).get()));
                default -> { }
            }
            outcomes.add(outcome("abort", producer::abortTransaction));
            outcomes.add(outcome("begin", producer::beginTransaction));
            System.out.println(String.join(", ", outcomes));
        }
        System.exit(0);
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "127.0.0.1:$port" 2> "$work/log") || unable "the program"
described='commit: InvalidTxnStateException, abort: KafkaException, begin: KafkaException
abort: ok, begin: ok
send: InvalidProducerEpochException, abort: ok, begin: ok'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
