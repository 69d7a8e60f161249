#!/usr/bin/env bash
# A broker is decommissioned while it runs, and the replication factor of single topics is changed.
. "$(dirname "$0")/../common.sh"
printf '[defaults]\n"offsets.topic.num.partitions" = 2\n' > broker.toml
start c coordinator --id 1 --dir c --listen 127.0.0.1:$base --quorum 1@127.0.0.1:$base
for n in 1 2 3 4; do broker $n b$n --config broker.toml; done
factors() { corelog topic list --internal --json | jq -sc 'map(select(.state == "ok").replication_factor)'; }
replicas_on() { json ".brokers[] | select(.id == $1).replicas" cluster describe; }
expect 0 created corelog topic create one -p 4 -r 1
expect 0 created corelog topic create two -p 4 -r 2
seq 100 | corelog produce one -q || exit 2
expect 0 '^100$' corelog consume one -g billing --exit
eventually 0 '^\[3,1,2\]$' factors

expect 0 'topic one has replication factor 3' corelog topic alter one -r 3
eventually 0 '^\[3,3,2\]$' factors
expect 0 '^"complete"$' json .state cluster reassign --topic two --replication-factor 1
eventually 0 '^\[3,3,1\]$' factors
# __consumer_offsets keeps its three replicas.
expect 0 moved corelog cluster reassign --replication-factor 2
eventually 0 '^\[3,2,2\]$' factors

expect 1 'broker 9 is not registered' corelog cluster decommission 9
expect 0 'broker 4 is empty; stop it' corelog cluster decommission 4
eventually 0 '^4 .* up, cordoned' corelog cluster describe
expect 0 created corelog topic create new -p 4 -r 3
expect 1 'replication factor 4 needs 4 brokers; 3 are available, and 1 is cordoned' corelog topic create wide -r 4
expect 0 . corelog cluster reassign
expect 0 '^0$' replicas_on 4

expect 0 'no longer cordoned' corelog cluster decommission 4 --cancel
expect 0 moved corelog cluster reassign
eventually 0 '^[1-9]' replicas_on 4

start removal cluster decommission 4 --wait 1m --json; removal=$!
eventually 0 . grep 'stop it now' removal.log
kill "${broker_pid[4]}"
wait $removal || fail "$(cat removal.log)"
expect 0 unregistered jq .state removal.out
eventually 0 '^\[1,2,3\]$' json '[.brokers[].id]' cluster describe
expect 0 '^healthy' corelog cluster health --wait 1m
corelog consume one --exit | sort -n | cmp - <(seq 100) || fail "records are missing"
! grep 'unclean leader election' ./*.log || fail "a reassignment was logged as a loss of records"

# An impossible request changes nothing.
expect 1 'too few brokers remain' corelog cluster decommission 3
expect 0 '^false$' json '[.brokers[].cordoned] | any' cluster describe
