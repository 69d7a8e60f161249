#!/usr/bin/env bash
# Slow: an unclean election takes the most complete log, wherever the empty or returned disk is in
# the list of replicas.
. "$(dirname "$0")/../common.sh"
start c coordinator --id 1 --dir c --listen $coordinators --quorum 1@$coordinators
broker 1 b1; broker 2 b2
export CORELOG_BOOTSTRAP=$CORELOG_BOOTSTRAP,127.0.0.1:$((base+20))
crash() { kill -9 "${broker_pid[$1]}"; wait "${broker_pid[$1]}"; sleep 3; } 2>/dev/null
write() { seq "$2" "$3" | corelog produce "$1" --quiet || exit 2; }
# outage TOPIC: leaves broker 1, the first replica, with 100 records and broker 2 with 10. Both are down.
outage() {
    expect 0 created corelog topic create $1 -p 1 -r 2
    echo '{"version":1,"partitions":[{"topic":"'$1'","partition":0,"replicas":[1,2]}]}' >plan.json
    expect 0 . corelog cluster reassign --plan plan.json
    write $1 1 10; crash 2; write $1 11 100; crash 1
}
# elect TOPIC COUNT: the election must keep the first COUNT records.
elect() {
    expect 0 'new leader' corelog cluster elect --unclean $1:0
    corelog consume $1 --exit | cmp - <(seq $2) || fail "$1 does not have $2 records"
    expect 0 . corelog topic delete $1
}

outage lost
broker 1 replacement; broker 2 b2
elect lost 10

# Broker 1 starts once without its disk, whose return the operator must then confirm.
outage unmounted
broker 2 b2; broker 1 empty; crash 1
expect 1 "rename .*replaced to 'takeover'" corelog broker --id 1 --dir replacement --coordinators $coordinators $(ports 1)
mv replacement/{replaced,takeover}; broker 1 replacement
elect unmounted 100
