#!/usr/bin/env bash
# A dead broker with a leaderless partition is drained. The commands must say what the reassignment
# waits for, and it must be possible to cancel it or to complete it.
. "$(dirname "$0")/../common.sh"
start c coordinator --id 1 --dir c --listen 127.0.0.1:$base --quorum 1@127.0.0.1:$base
broker 1 b1; broker 2 b2
expect 0 created corelog topic create solo -p 2 -r 1
lost=$(json '.partitions[] | select(.replicas == [2]).partition' topic describe solo)
kill -9 "${broker_pid[2]}"
eventually 1 'has no leader' corelog cluster health
remedy="solo:$lost is waiting: .*no leader.*start broker 2.*elect --unclean solo:$lost"

start drain cluster reassign --drain 2; drain=$!
eventually 0 "$remedy" cat drain.out
expect 0 "$remedy" corelog cluster reassign --status
expect 0 '^\[\[1\],\[2\]\]$' json '.in_progress[] | [.adding, .removing]' cluster reassign --status
expect 0 '1 reassignment in progress, 1 blocked' corelog cluster plan
expect 0 'cancelled 0 ' corelog cluster reassign --cancel --topic other
expect 0 'cancelled 1 reassignment' corelog cluster reassign --cancel
wait $drain && fail "the cancelled command reports success"
expect 0 'no reassignment is in progress' corelog cluster reassign --status
expect 0 '^\[2\]$' json ".partitions[$lost].replicas" topic describe solo

# The second command continues the reassignment of the first.
expect 0 'reassignment started' corelog cluster reassign --drain 2 --no-wait
start removal cluster decommission 2; removal=$!
eventually 0 "$remedy" cat removal.out
expect 0 'new leader' corelog cluster elect --unclean solo:$lost
eventually 0 'broker 2 is unregistered' cat removal.out
wait $removal || fail "$(cat removal.log)"
expect 0 '^healthy' corelog cluster health --wait 1m
