#!/usr/bin/env bash
# One broker of three is killed while a group lags. The others must have the metrics for the
# standard alerts.
. "$(dirname "$0")/../common.sh"
start c coordinator --id 1 --dir c --listen 127.0.0.1:$base --quorum 1@127.0.0.1:$base
broker 1 b1; broker 2 b2; broker 3 b3
"$bin" topic create trio -p 3 -r 3 && "$bin" topic create solo -p 3 -r 1 || exit 2
for partition in 0 1 2; do seq 100 | "$bin" produce trio -p $partition -q; done
timeout 30 "$bin" consume trio -g billing -n 1
kill -9 "${pids[3]}"; unset 'pids[3]'; sleep 12
"$bin" cluster describe | tail -4
for n in 1 2; do curl -s 127.0.0.1:$((base+n*10+2))/metrics; done | grep -v '^#' > metrics
status=0
for pattern in 'under_?replicated' 'offline|leaderless' 'controller|quorum' 'group="billing"' 'topic="trio"' 'disk|volume' 'api="metadata"'; do
    grep -q -i -E "$pattern" metrics || { echo "no metric matches $pattern"; status=1; }
done
exit $status
