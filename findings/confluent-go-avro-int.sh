#!/bin/bash
# confluent-kafka-go's Avro serializer silently truncates a Go int to 32 bits.
#
# Versions: confluent-kafka-go 2.14.1 (package avrov2, with hamba/avro 2.24.0) and its mock registry client, on a 64-bit machine.
# Expected: the deserializer returns the number that was serialized, or the serializer returns an error.
# What happens: the serializer derives the Avro type "int", which has 32 bits, from Go's int, which has 64. It then writes the low
#   32 bits of larger values without an error. A field of type int64 is not affected.
# Seen:
#   wrote 2000000000, read 2000000000 as int and 2000000000 as int64
#   wrote 3000000000, read -1294967296 as int and 3000000000 as int64
#   wrote 5000000000, read 705032704 as int and 5000000000 as int64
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

cd "$work" || exit 2
cat > go.mod <<'END'
module finding

go 1.26.0

require github.com/confluentinc/confluent-kafka-go/v2 v2.14.1
END
cat > main.go <<'END'
package main

import (
	"fmt"
	"log"

	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
)

type File struct {
	Size   int
	Size64 int64
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	registry := must(schemaregistry.NewClient(schemaregistry.NewConfig("mock://")))
	serializer := must(avrov2.NewSerializer(registry, serde.ValueSerde, avrov2.NewSerializerConfig()))
	deserializer := must(avrov2.NewDeserializer(registry, serde.ValueSerde, avrov2.NewDeserializerConfig()))
	for _, size := range []int{2_000_000_000, 3_000_000_000, 5_000_000_000} {
		payload := must(serializer.Serialize("files", &File{size, int64(size)}))
		var file File
		must(0, deserializer.DeserializeInto("files", payload, &file))
		fmt.Printf("wrote %d, read %d as int and %d as int64\n", size, file.Size, file.Size64)
	}
}
END
PATH=$PATH:/usr/local/go/bin go build -mod=mod -ldflags='-s -w' -o program . > "$work/log" 2>&1 || unable "go build"
seen=$(./program 2> "$work/log") || unable "the program"
described='wrote 2000000000, read 2000000000 as int and 2000000000 as int64
wrote 3000000000, read -1294967296 as int and 3000000000 as int64
wrote 5000000000, read 705032704 as int and 5000000000 as int64'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
