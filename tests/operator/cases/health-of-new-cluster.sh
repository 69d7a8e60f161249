#!/usr/bin/env bash
# 'cluster health' fails until the brokers of a new cluster have registered.
. "$(dirname "$0")/../common.sh"
server() { start s$1 server --id $1 --dir s$1 --quorum $quorum $(ports $1) --config one.toml; pid[$1]=$!; }
echo '[defaults]
"default.replication.factor" = 1' >one.toml
# Node 3 starts its coordinator, and its broker then blocks while it opens the pipe.
mkdir s3; mkfifo s3/manifest
for n in 1 2 3; do server $n; done
ready s1 && ready s2 || exit 2
eventually 1 '^unhealthy: 3 of 3 coordinators up, 2 of 3 brokers up' corelog cluster health
eventually 1 'node 3 runs a coordinator, but its broker has not registered' corelog cluster health
kill -9 "${pid[3]}"; wait "${pid[3]}" 2>/dev/null

# A separate coordinator in the same quorum has no broker to wait for.
start c3 coordinator --id 3 --dir s3/coordinator --listen 127.0.0.1:$((base+3)) --quorum $quorum
expect 0 '^healthy: 3 of 3 coordinators up, 2 of 2 brokers up' corelog cluster health --wait 1m
kill -9 "${pids[@]}" 2>/dev/null; wait 2>/dev/null; pids=()

# With separate coordinators, only the default replication factor shows that brokers are missing.
sed 's/= 1/= 2/' one.toml >two.toml
start c coordinator --id 1 --dir c --listen $coordinators --quorum 1@$coordinators --config two.toml
broker 1 b1
eventually 1 'default.replication.factor is 2, but the number of registered brokers is 1' corelog cluster health
broker 2 b2
expect 0 '^healthy: 1 of 1 coordinator up, 2 of 2 brokers up' corelog cluster health --wait 1m
