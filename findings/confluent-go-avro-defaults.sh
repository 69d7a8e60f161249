#!/bin/bash
# confluent-kafka-go's Avro serializer registers a schema without its default values, so a new optional field is not backward compatible.
#
# Versions: confluent-kafka-go 2.14.1 (package avrov2, with hamba/avro 2.24.0) and its mock registry client.
# Expected: the serializer registers the schema that the value's Schema() method returns. Adding a field with a default is the standard
#   compatible change.
# What happens: the serializer registers the schema's canonical form, which has no defaults. Without the default, the new version cannot
#   read old records, which is what a registry requires at its default level, BACKWARD. The mock registry does not check compatibility,
#   so this script uses the check in hamba/avro.
# Seen:
#   registered: {"name":"User","type":"record","fields":[{"name":"id","type":"long"},{"name":"email","type":["null","string"]}]}
#   the application's schema reads old records: true
#   the registered schema reads old records: false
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
	"github.com/hamba/avro/v2"
)

const before = `{"type": "record", "name": "User", "fields": [{"name": "id", "type": "long"}]}`
const after = `{"type": "record", "name": "User", "fields": [{"name": "id", "type": "long"},
	{"name": "email", "type": ["null", "string"], "default": null}]}`

type User struct {
	ID    int64   `avro:"id"`
	Email *string `avro:"email"`
}

func (*User) Schema() avro.Schema { return avro.MustParse(after) }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func readsOldRecords(schema string) bool {
	return avro.NewSchemaCompatibility().Compatible(avro.MustParse(schema), avro.MustParse(before)) == nil
}

func main() {
	registry := must(schemaregistry.NewClient(schemaregistry.NewConfig("mock://")))
	serializer := must(avrov2.NewSerializer(registry, serde.ValueSerde, avrov2.NewSerializerConfig()))
	must(serializer.Serialize("users", &User{ID: 1}))
	registered := must(registry.GetLatestSchemaMetadata("users-value")).Schema
	fmt.Println("registered:", registered)
	fmt.Println("the application's schema reads old records:", readsOldRecords(after))
	fmt.Println("the registered schema reads old records:", readsOldRecords(registered))
}
END
PATH=$PATH:/usr/local/go/bin go build -mod=mod -ldflags='-s -w' -o program . > "$work/log" 2>&1 || unable "go build"
seen=$(./program 2> "$work/log") || unable "the program"
described='registered: {"name":"User","type":"record","fields":[{"name":"id","type":"long"},{"name":"email","type":["null","string"]}]}
the application'\''s schema reads old records: true
the registered schema reads old records: false'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
