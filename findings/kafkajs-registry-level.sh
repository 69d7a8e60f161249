#!/bin/bash
# Registering a schema with kafkajs' registry client overrides the registry's global compatibility level for that subject.
#
# Versions: @kafkajs/confluent-schema-registry 3.9.0. The registry is a stub that prints the requests. Like Confluent's registry, it
#   returns 404 for the configuration of a subject that has no level of its own.
# Expected: a call of register() without a compatibility option leaves the configuration unchanged, so the global level applies.
# What happens: the client never reads the global level, and sets the subject's level to its own default, BACKWARD. A subject's level
#   takes precedence, so a global FULL_TRANSITIVE no longer applies to the subject's later versions.
# Seen:
#   GET /config/users-value
#   POST /subjects/users-value/versions
#   PUT /config/users-value {"compatibility":"BACKWARD"}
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
npm install --prefix "$work" --no-package-lock --no-audit --no-fund --ignore-scripts --prefer-offline @kafkajs/confluent-schema-registry@3.9.0 \
    > "$work/log" 2>&1 || unable "npm"
cat > program.js <<'END'
const http = require("http");
const { text } = require("stream/consumers");
const { SchemaRegistry } = require("@kafkajs/confluent-schema-registry");

const RESPONSES = {
  "GET /config": [200, { compatibilityLevel: "FULL_TRANSITIVE" }],
  "GET /config/users-value": [404, { error_code: 40408, message: "the subject has no compatibility level" }],
  "POST /subjects/users-value/versions": [200, { id: 1 }],
  "PUT /config/users-value": [200, { compatibility: "BACKWARD" }],
};
const server = http.createServer(async (request, response) => {
  const line = `${request.method} ${request.url}`;
  const body = await text(request);
  console.log(request.method === "PUT" ? `${line} ${body}` : line);
  const [status, json] = RESPONSES[line];
  response.writeHead(status, { "Content-Type": "application/json", Connection: "close" }).end(JSON.stringify(json));
});
server.listen(0, "127.0.0.1", async () => {
  const registry = new SchemaRegistry({ host: `http://127.0.0.1:${server.address().port}` });
  const schema = JSON.stringify({ type: "record", name: "User", namespace: "shop", fields: [{ name: "id", type: "long" }] });
  await registry.register({ type: "AVRO", schema }, { subject: "users-value" });
  server.close();
});
END
seen=$(node program.js 2> "$work/log") || unable "the program"
described='GET /config/users-value
POST /subjects/users-value/versions
PUT /config/users-value {"compatibility":"BACKWARD"}'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
