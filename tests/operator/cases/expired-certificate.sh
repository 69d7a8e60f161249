#!/usr/bin/env bash
# A listener's certificate is replaced by an expired one. The broker must keep serving the old one.
# Needs openssl and faketime.
. "$(dirname "$0")/../common.sh"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=ca -keyout ca.key -out ca.pem 2>/dev/null
openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out server.key
issue() { faketime "$1" openssl req -x509 -key server.key -days 2 -subj /CN=broker -CA ca.pem -CAkey ca.key \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE -out new.pem && mv new.pem server.pem || exit 2; }
issue '-1 hour'
printf '[[listeners]]\nname = "TLS"\naddress = "127.0.0.1:%s"\nprotocol = "SSL"\ncertificate = "server.pem"\nkey = "server.key"\n' $((base+13)) > dev.toml
start dev dev --dir data --config dev.toml $(ports 1); ready dev || exit 2
"$bin" topic list -b 127.0.0.1:$((base+13)) --ca ca.pem || exit 2
issue '-10 days'; sleep 4
grep -i certificate dev.log; curl -s 127.0.0.1:$((base+12))/metrics | grep ^corelog_listeners_stale
"$bin" topic list -b 127.0.0.1:$((base+13)) --ca ca.pem || exit 1
