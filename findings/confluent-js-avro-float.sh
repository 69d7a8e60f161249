#!/bin/bash
# Confluent's JavaScript Avro serializer silently rounds timestamps and prices to 32-bit floats when it derives the schema.
#
# Versions: @confluentinc/schemaregistry 1.10.1 with its mock registry client, and avsc 5.7.9.
# Expected: the deserializer returns the number that was serialized. A JavaScript number is a 64-bit float, like Avro's "double".
# What happens: with autoRegisterSchemas, the serializer derives the schema from the value. A number that is not a 32-bit integer
#   becomes a "float", which has 24 significant bits. A result of Date.now() can change by more than a minute.
# Seen:
#   quantity (int): wrote 3, read 3
#   price (float): wrote 1234567.89, read 1234567.875
#   time (float): wrote 1735732800000, read 1735732756480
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
npm install --prefix "$work" --no-package-lock --no-audit --no-fund --ignore-scripts --prefer-offline @confluentinc/schemaregistry@1.10.1 avsc@5.7.9 \
    > "$work/log" 2>&1 || unable "npm"
cat > program.js <<'END'
const { AvroDeserializer, AvroSerializer, SchemaRegistryClient, SerdeType } = require("@confluentinc/schemaregistry");

async function main() {
  const registry = SchemaRegistryClient.newClient({ baseURLs: ["mock://"] });
  const serializer = new AvroSerializer(registry, SerdeType.VALUE, { autoRegisterSchemas: true });
  const deserializer = new AvroDeserializer(registry, SerdeType.VALUE, {});
  const written = { quantity: 3, price: 1234567.89, time: Date.parse("2025-01-01T12:00:00Z") };
  const read = await deserializer.deserialize("orders", await serializer.serialize("orders", written));
  const { schema } = await registry.getLatestSchemaMetadata("orders-value");
  for (const { name, type } of JSON.parse(schema).fields) {
    console.log(`${name} (${type}): wrote ${written[name]}, read ${read[name]}`);
  }
}
main();
END
seen=$(node program.js 2> "$work/log") || unable "the program"
described='quantity (int): wrote 3, read 3
price (float): wrote 1234567.89, read 1234567.875
time (float): wrote 1735732800000, read 1735732756480'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
