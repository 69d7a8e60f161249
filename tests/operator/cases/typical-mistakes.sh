#!/usr/bin/env bash
# Each typical mistake gets a message that names the remedy. Needs openssl.
. "$(dirname "$0")/../common.sh"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=ca -keyout ca.key -out ca.pem 2>/dev/null
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=broker -CA ca.pem -CAkey ca.key \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE -keyout server.key -out server.pem 2>/dev/null
# The command signs only with a CA of its own, and with that CA's key.
expect 1 'ca.pem: cannot sign with this CA' corelog cluster certificates --dir . broker-1
expect 0 'for broker-1' corelog cluster certificates broker-1
expect 0 'for broker-2' corelog cluster certificates broker-2
expect 0 OK openssl verify -CAfile members/ca.pem members/broker-2.pem
expect 1 "cannot be a node's name" corelog cluster certificates ca
expect 1 'broker-' corelog cluster certificates broker4
cp ca.key members
expect 1 'ca.pem: cannot sign with this CA' corelog cluster certificates broker-3
! ls broker-1.pem members/broker{-3,4}.pem 2>/dev/null | grep . || fail "an unusable certificate was written"
echo secret > password
tls=127.0.0.1:$((base+13)) admin=127.0.0.1:$((base+12))
cat > dev.toml <<END
[defaults]
log.retention.hours=72
[users.alice]
password-file = "password"
[[listeners]]
name = "TLS"
address = "$tls"
protocol = "SASL_SSL"
certificate = "server.pem"
key = "server.key"
END
start dev dev --dir data --config dev.toml $(ports 1); dev=$!; ready dev || exit 2
expect 0 '^log.retention.hours +72 +file' corelog cluster config --broker 1

expect 1 'this port uses TLS; pass --ca' corelog topic list -b $tls
expect 1 'may require authentication: pass --user' corelog topic list -b $tls --ca ca.pem
expect 0 TOPIC corelog topic list -b $tls --ca ca.pem --user alice --user-password-file password
expect 1 'this port uses HTTP.*the Kafka port is 9092 by default' corelog topic list -b $admin
expect 1 'no HTTP response.*the admin port is 9644 by default' corelog health --admin $CORELOG_BOOTSTRAP

printf '[defaults]\n"log.retention.hour" = 72\n' > typo.toml
expect 1 "did you mean 'log.retention.hours'\?" corelog dev --dir typo --config typo.toml $(ports 2)
expect 1 "did you mean 'retention.ms'\?" corelog topic create t -s retention.m=1
expect 2 '--set retention.ms=1' corelog topic create t -c retention.ms=1
expect 1 '--set retention.ms=1' corelog topic create t --config retention.ms=1
expect 1 '^corelog: replication factor 3 needs 3 brokers; 1 is available$' corelog topic create t -r 3
expect 0 created env -u CORELOG_BOOTSTRAP "$bin" topic create t --bootstrap-server $CORELOG_BOOTSTRAP
expect 1 "did you mean 'retention.ms'\?" corelog topic alter t -s retention.m=1

expect 1 '\{"key":\.\.,"value":\.\.\}.*for plain JSON lines, leave it out' corelog produce t --format json <<<'{"id":1}'
expect 0 produced corelog produce t --format json <<<'{"key":"k","value":{"z":1,"id":2}}'
expect 0 '^\{"z":1,"id":2\}$' corelog consume t --exit

start small dev --dir small --memory 512 $(ports 2)
eventually 0 'WARN.*--memory is only 512 bytes' cat small.log
start large dev --dir large --memory 900TiB $(ports 3)
eventually 0 'WARN.*--memory is 900.0 TiB, but only' cat large.log

# The broker freezes after the producer has connected. The default request timeout is 30 seconds.
mkfifo input
corelog produce t --timeout 2s < input 2> producer.log & producer=$!
exec 3> input
echo first >&3
eventually 0 '^2$' json '.partitions[0].end_offset' topic describe t
kill -STOP $dev
# The signal reaches one thread, and the others run until that one is scheduled.
while ps -L -o state= -p $dev | grep -qv T; do sleep 0.1; done
began=$SECONDS
echo second >&3; exec 3>&-
wait $producer && fail "a frozen broker acknowledged a record"
[ $((SECONDS - began)) -lt 15 ] || fail "--timeout 2s took $((SECONDS - began)) s"
expect 0 'record 2: .*in time' cat producer.log
