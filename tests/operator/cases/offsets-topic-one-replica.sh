#!/usr/bin/env bash
# A consumer connects while only the first broker is up. Once the others have joined,
# __consumer_offsets must have its configured three replicas (KIP-115).
# Slow: 40 seconds.
. "$(dirname "$0")/../common.sh"
start c coordinator --id 1 --dir c --listen 127.0.0.1:$base --quorum 1@127.0.0.1:$base
printf '[defaults]\n"offsets.topic.replication.factor" = 3\n' > broker.toml
broker 1 b1 --config broker.toml
echo a | "$bin" produce t -q || exit 2
timeout 10 "$bin" consume t -g early -n 1
broker 2 b2 --config broker.toml; broker 3 b3 --config broker.toml
timeout 30 "$bin" consume t -g late -n 1
sleep 20
"$bin" topic describe __consumer_offsets > described || exit 2
head -4 described
short=$(awk '$1 ~ /^[0-9]+$/ && split($4, replicas, ",") < 3' described | wc -l)
echo "$short partitions of __consumer_offsets have fewer than 3 replicas"
preferred=$(awk '$1 ~ /^[0-9]+$/ { split($4, replicas, ","); print replicas[1] }' described | sort -u | wc -l)
echo "$preferred brokers are preferred leaders"
[ "$short" = 0 ] && [ "$preferred" = 3 ]
