#!/usr/bin/env bash
# A broker gets SIGTERM just before a coordinator responds to its first request. It must stop.
. "$(dirname "$0")/../common.sh"
start c coordinator --id 1 --dir c --listen 127.0.0.1:$base --quorum 1@127.0.0.1:$base
paused=$!
broker 1 b1
kill -STOP $paused
start b2 broker --id 2 --dir b2 --coordinators $coordinators $(ports 2)
starting=$!
timeout 60 sh -c "until ss -Htnp state established 'dport = :$base' | grep -q pid=$starting,; do :; done" || exit 2
kill -TERM $starting
kill -CONT $paused
timeout 60 tail --pid $starting -f /dev/null || fail "the broker is still running"
wait $starting || fail "the broker exited with $?"
