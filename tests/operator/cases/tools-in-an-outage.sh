#!/usr/bin/env bash
# The CLI and the console with closed output, a paused broker, one that returns, and no quorum.
. "$(dirname "$0")/../common.sh"
node() { start n$1 server --id $1 --dir n$1 --quorum $quorum --memory 64MiB $(ports $1) "${@:2}"; pid[$1]=$!; }
api() { curl -s --noproxy '*' "http://127.0.0.1:$((base+4))/api/v1/$1" | jq -c "$2"; }
node 1 --console 127.0.0.1:$((base+4)); node 2; node 3
ready n1 && ready n2 && ready n3 || exit 2
expect 0 healthy corelog cluster health --wait 1m
eventually 0 created corelog topic create payments -p 3 -r 2

mkfifo pipe; exec 3<>pipe 4>pipe 3<&-
corelog topic alter payments -r 3 >&4 2>&4 || fail "topic alter failed with closed output"
expect 0 '^\[3,3,3\]$' json '[.partitions[].replicas | length]' topic describe payments
seq 2 | corelog produce payments 2>&4 || fail "produce failed with closed output"
corelog consume payments --exit >&4 2>&4 || fail "consume failed with closed output"
eventually 0 offsets corelog group reset billing -t payments --to earliest --create

# The request timeout is 30 s.
kill -STOP ${pid[3]}
expect 0 payments timeout 25 "$bin" topic list -b 127.0.0.1:$((base+30)),$CORELOG_BOOTSTRAP
eventually 1 'under-replicated: payments:' corelog cluster health
eventually 0 '^"2"$' api groups/billing .group.lag
kill -CONT ${pid[3]}
expect 0 healthy corelog cluster health --wait 2m
eventually 0 leader corelog cluster elect
eventually 0 '^\["2",\[\]\]$' api groups/billing '[.group.lag, .warnings]'

kill -9 ${pid[2]} ${pid[3]}
eventually 1 'isolated from the controller' corelog topic list
expect 1 'writes with acks=all have stopped.*: payments:' corelog cluster health
grep -q '1 of 3 brokers up' output || fail "wrong count: $(cat output)"
eventually 0 '^\[1,3,true,"writes_stopped"\]$' api overview '[.brokers_up, .brokers, .is_stale, .problems[1].kind]'
expect 0 '^\[2,3\]$' api session .brokers_down
expect 0 BROKER corelog cluster describe
expect 0 Wrote corelog debug bundle --seconds 0
