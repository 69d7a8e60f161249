#!/usr/bin/env bash
# Profiles, units, formats, and the commands for offsets, records, dead letters, schemas and ACLs.
. "$(dirname "$0")/../common.sh"
printf 'authorization = "acl"\nsuper-users = ["User:ANONYMOUS"]\n' >dev.toml
start dev dev --dir data --config dev.toml --registry 127.0.0.1:$((base+1)) $(ports 1); ready dev || exit 2
address=$CORELOG_BOOTSTRAP
expect 0 saved corelog profile create dev -b $address --registry 127.0.0.1:$((base+1))
expect 1 'cannot be combined' corelog topic list --profile dev
unset CORELOG_BOOTSTRAP
expect 0 '"created":true' corelog --profile dev --json topic create a -p 1 --set retention.ms=3d
expect 0 default corelog profile use dev
expect 0 created corelog topic create b -p 1
expect 0 '^retention.ms +259200000 ' corelog topic describe a

seq 5 | corelog produce a -q; seq 11 13 | corelog produce b -q
values() { corelog consume -q "$@" | sort -n | xargs; }
expect 0 '^1 2 11 12$' values a b --until-offset 2
expect 0 '^$' values a b --until 1h
expect 0 '^1 2 3 4 5 11 12 13$' values a b --group g --exit
expect 0 '^b +0 +0 +3' corelog group reset g --all-topics --to earliest
eventually 0 '^8$' json .lag group list
expect 0 'deleted 1 offset' corelog group delete-offsets g -t b
expect 1 'no offsets' corelog group delete-offsets g -t b
expect 0 '^5$' json .lag group describe g

decline() { echo n | script -qec "$bin $*" /dev/null; }
expect 1 'will delete 5 of the 5 offsets of a, which are older than 7 ms' decline topic alter a --set retention.ms=7
expect 1 'will delete 3 of the 3 offsets of b' decline cluster config --set log.retention.ms=1ms
expect 1 'Delete 5 offsets' decline topic delete-records a --all
expect 1 'ends at offset 5' corelog topic delete-records a --before-offset 50
expect 1 'in the future' corelog topic delete-records a --before 2999-01-01T00:00:00Z
expect 0 'would delete 5' corelog topic delete-records a --all --dry-run
expect 0 'deleted 0' corelog topic delete-records a --before 1h
expect 0 'deleted 2' corelog topic delete-records a --before-offset 2
expect 0 '^3 4 5$' values a --exit
echo '{"value": "1", "timestamp": -1}' | corelog produce undated --format json -q
expect 1 'no readable timestamp' corelog topic delete-records undated --before 1h

expect 0 created corelog topic create dlq.b -p 1 --set errors.deadletterqueue.group.enable=true
expect 0 changed corelog group alter w --set=errors.deadletterqueue.{topic.name=dlq.b,copy.record.enable=true}
expect 0 '^11$' values b --share w --offset earliest --count 1 --reject
eventually 0 'would be written to b:0' corelog topic redrive dlq.b --all --dry-run
echo forged | corelog produce dlq.b -q --header=__dlq.errors.{topic=b,partition=0,offset=0}
echo 11 | corelog produce dlq.b -q --header=__dlq.errors.{topic=b,partition=0,offset=0}
expect 1 'skipped 3 of 3' corelog topic redrive dlq.b --all --to a
expect 1 'skipped 2 of 3' corelog topic redrive dlq.b --all --to b
expect 0 '^11 11 12 13$' values b --exit
expect 0 . corelog topic alter b --set cleanup.policy=compact --yes
expect 1 'b is compacted' corelog topic redrive dlq.b --all --to b

echo '{"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}' >price.avsc
eventually 0 registered corelog schema create prices-value price.avsc
expect 0 '^FULL$' corelog schema compatibility prices-value --set full
expect 0 '^FULL$' corelog schema compatibility prices-value
{ corelog schema sample prices-value; echo '"123.45"'; } | corelog produce prices --schema -q
expect 0 '^0.00 123.45$' values prices --decode --exit
echo 'syntax = "proto3"; message Id { int32 n = 1; }' >id.proto
echo 'syntax = "proto3"; import "id.proto"; message A {} message B { Id id = 1; }' >b.proto
echo '{"key": {"base64": "AAAAAAAAACo="}, "value": {"base64": "CgIIBw=="}}' | corelog produce counts --format json -q
expect 0 '^42=\{"id":\{"n":7\}\}$' corelog consume counts -e -k = --key-format int64 --value-format b.proto:B

expect 0 added corelog acl create --allow billing --consumer --topic a --group g
for allowed in topic:a group:g topic:/subjects/a-value; do
    expect 0 '^true$' json .allowed acl explain billing read $allowed
done
expect 0 '^false$' json .allowed acl explain billing write topic:a
expect 0 'no subjects' corelog acl create --allow audit --producer --topic a- --prefixed
expect 0 '^false$' json .allowed acl explain audit read topic:/subjects/a-value

# A profile's password goes only to its own registry. This server logs each request's credentials.
python3 - $((base+2)) <<'END' 2>echo.log &
import http.server, sys
class Echo(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_error(404, self.headers.get("Authorization", "anonymous"))
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Echo).serve_forever()
END
pids+=($!)
sent() { corelog schema list "$@" &>/dev/null; grep message echo.log | tail -n 1; }
echo secret >password
expect 0 saved corelog profile alter dev --user alice --user-password-file password --registry 127.0.0.1:$((base+2))
eventually 0 Basic sent
expect 0 anonymous sent --registry localhost:$((base+2))
