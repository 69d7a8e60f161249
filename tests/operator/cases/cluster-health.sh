#!/usr/bin/env bash
# 'cluster health' follows the loss of a broker and then of the quorum, and the recovery.
. "$(dirname "$0")/../common.sh"
coordinators=$(sed 's/[0-9]@//g' <<<$quorum)
for n in 1 2 3; do coordinator $n; done
for n in 1 2 3; do broker $n b$n; done
expect 0 created corelog topic create orders -p 3 -r 3 -s min.insync.replicas=2
expect 0 '^healthy: 3 of 3 coordinators up, 3 of 3 brokers up' corelog cluster health --wait 1m
expect 0 'node 2 is safe to stop' corelog cluster health --stop 2 --wait 1m
expect 1 'the cluster has no broker 9' corelog cluster health --stop broker:9

expect 0 created corelog topic create solo -p 3 -r 1
eventually 1 '1 partition would have no leader: solo:' corelog cluster health --stop broker:3
expect 0 '3 partitions have only one replica: solo:0' corelog cluster describe

kill -9 "${broker_pid[3]}"
# The check must fail at once, before the controller has fenced the broker.
expect 1 'broker 3 (is down|does not respond)' corelog cluster health
eventually 1 'critical: 1 partition has no leader: solo:[0-2]' corelog cluster health
eventually 1 '3 partitions are under-replicated: orders:0, orders:1, orders:2' corelog cluster health
expect 1 '3 partitions are at min.insync.replicas' corelog cluster health
expect 1 '3 partitions would fall below min.insync.replicas' corelog cluster health --stop broker:2
expect 0 'coordinator 2 is safe to stop' corelog cluster health --stop coordinator:2 --wait 1m
expect 0 '^\[false,\[1,2\],1\]$' json '[.healthy, [.brokers[] | select(.is_up).id], .partitions.offline.count]' cluster health
expect 0 'has no leader: solo:[0-2]' corelog cluster describe
eventually 0 '^orders +3 +3 +[0-9.]+ K?i?B +under-replicated' corelog topic list
eventually 0 '^solo +3 +1 .* offline' corelog topic list

kill -9 "${pid[1]}"
eventually 1 'coordinator 1 at .* is down for [0-9]+ s' corelog cluster health
expect 1 'only 1 of 3 coordinators would be up' corelog cluster health --stop coordinator:2
kill -9 "${pid[2]}"
eventually 1 'reaches a controller, and 1 of 3 coordinators respond' corelog cluster health
expect 1 'has no leader: solo:' corelog cluster health
eventually 0 'cannot reach a controller' curl -s 127.0.0.1:$((base+12))/health
expect 0 '1 of 3 coordinators respond' corelog cluster describe
grep -qE "^2 +127.0.0.1:$((base+20)) .* up" output || fail "the brokers are missing: $(cat output)"

coordinator 1; coordinator 2; broker 3 b3
expect 0 '^healthy' corelog cluster health --wait 1m
