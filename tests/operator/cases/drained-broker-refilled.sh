#!/usr/bin/env bash
# A broker is drained, and then a topic is created. The drained broker must get none of its
# partitions.
. "$(dirname "$0")/../common.sh"
start c coordinator --id 1 --dir c --listen 127.0.0.1:$base --quorum 1@127.0.0.1:$base
broker 1 b1; broker 2 b2; broker 3 b3
"$bin" topic create old -p 3 -r 2 && timeout 60 "$bin" cluster reassign --drain 3 || exit 2
"$bin" topic create new -p 3 && "$bin" topic describe new | tee described || exit 2
awk '$1 ~ /^[0-9]+$/ && $4 ~ /3/ { found = 1 } END { exit found }' described
