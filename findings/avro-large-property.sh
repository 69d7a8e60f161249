#!/bin/bash
# Avro for Java 1.12 rejects a record with a custom property of 2^63 or more, and reports that the property is null.
#
# Versions: org.apache.avro:avro 1.12.2, and 1.11.4 for comparison.
# Expected: the specification allows any additional attribute as metadata, so a schema can state the maximum of an unsigned 64-bit number.
# What happens: 1.11.4 accepts the property everywhere. 1.12.2 accepts it on a field, but on a record only if it fits a Java long.
# Seen:
#   1.11.4, 2^63 - 1 on a record: accepted
#   1.11.4, 2^63 on a field: accepted
#   1.11.4, 2^63 on a record: accepted
#   1.12.2, 2^63 - 1 on a record: accepted
#   1.12.2, 2^63 on a field: accepted
#   1.12.2, 2^63 on a record: Can't set a property to null: max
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

for version in 1.11.4 1.12.2; do
    cat > "$work/pom.xml" <<END
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>avro</artifactId><version>1</version>
<dependencies><dependency>
  <groupId>org.apache.avro</groupId><artifactId>avro</artifactId><version>$version</version>
</dependency></dependencies></project>
END
    MAVEN_OPTS="-XX:+UseSerialGC -XX:TieredStopAtLevel=1" mvn -q -B -ntp -f "$work/pom.xml" dependency:copy-dependencies \
        -DincludeScope=runtime -DoutputDirectory="$work/$version" > "$work/log" 2>&1 || unable "Maven"
done

cat > "$work/Program.java" <<'END'
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Schema;

class Program {
    static void parse(String what, String recordProperty, String fieldProperty) {
        String text = "{'type': 'record', 'name': 'Counter', %s 'fields': [{%s 'name': 'value', 'type': 'string'}]}"
                .formatted(recordProperty, fieldProperty).replace('\'', '"');
        try {
            new Schema.Parser().parse(text);
            System.out.println(what + ": accepted");
        } catch (AvroRuntimeException error) {
            System.out.println(what + ": " + error.getMessage());
        }
    }

    public static void main(String[] arguments) {
        parse(arguments[0] + ", 2^63 - 1 on a record", "'max': 9223372036854775807,", "");
        parse(arguments[0] + ", 2^63 on a field", "", "'max': 9223372036854775808,");
        parse(arguments[0] + ", 2^63 on a record", "'max': 9223372036854775808,", "");
    }
}
END
seen=$(for version in 1.11.4 1.12.2; do
    java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$work/$version/*" "$work/Program.java" $version || exit
done 2> "$work/log") || unable "the program"
described='1.11.4, 2^63 - 1 on a record: accepted
1.11.4, 2^63 on a field: accepted
1.11.4, 2^63 on a record: accepted
1.12.2, 2^63 - 1 on a record: accepted
1.12.2, 2^63 on a field: accepted
1.12.2, 2^63 on a record: Can'\''t set a property to null: max'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
