#!/bin/bash
# Kafka Connect's file source does not deliver the last lines of a file until the file grows.
#
# Versions: connect-file 4.3.1.
# Expected: FileStreamSource delivers every complete line of its file.
# What happens: when a poll reaches batch.size (2,000), the lines that the task has already read beyond the batch stay in its
#   buffer. The task looks at that buffer again only when the file has unread bytes. If the file ends shortly after a full batch,
#   its last lines are missing from the topic, without an error, until something is appended.
# Seen:
#   2,020 lines in the file; records of four polls: [2000, 0, 0, 0]
#   after one more line: 21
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

cat > "$work/pom.xml" <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>kafka</artifactId><version>1</version>
<dependencies><dependency>
  <groupId>org.apache.kafka</groupId><artifactId>connect-file</artifactId><version>4.3.1</version>
</dependency><dependency>
  <groupId>org.apache.kafka</groupId><artifactId>connect-api</artifactId><version>4.3.1</version>
</dependency></dependencies></project>
END
MAVEN_OPTS="-XX:+UseSerialGC -XX:TieredStopAtLevel=1" mvn -q -B -ntp -f "$work/pom.xml" dependency:copy-dependencies \
    -DincludeScope=runtime -DoutputDirectory="$work/jars" > "$work/log" 2>&1 || unable "Maven"
java=(java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$work" -cp "$work/jars/*")

cat > "$work/Program.java" <<'END'
import java.lang.reflect.Proxy;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.connect.file.FileStreamSourceTask;
import org.apache.kafka.connect.source.SourceTaskContext;
import org.apache.kafka.connect.storage.OffsetStorageReader;

class Program {
    // An implementation of `type` whose methods all return `result`.
    static <T> T returning(Class<T> type, Object result) {
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (self, method, values) -> result));
    }

    static int poll(FileStreamSourceTask task) throws Exception {
        var records = task.poll();
        return records == null ? 0 : records.size();
    }

    public static void main(String[] arguments) throws Exception {
        Path file = Files.writeString(Path.of(arguments[0]), "line\n".repeat(2020));
        var task = new FileStreamSourceTask();
        task.initialize(returning(SourceTaskContext.class, returning(OffsetStorageReader.class, null)));
        task.start(Map.of("file", file.toString(), "topic", "lines"));
        System.out.println("2,020 lines in the file; records of four polls: " + List.of(poll(task), poll(task), poll(task), poll(task)));
        Files.writeString(file, "line\n", StandardOpenOption.APPEND);
        System.out.println("after one more line: " + poll(task));
        task.stop();
    }
}
END
seen=$("${java[@]}" "$work/Program.java" "$work/lines" 2> "$work/log") || unable "the program"
described='2,020 lines in the file; records of four polls: [2000, 0, 0, 0]
after one more line: 21'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
