#!/usr/bin/env bash
# A topic is created, emptied by retention and deleted, without authorization. The log must name it.
. "$(dirname "$0")/../common.sh"
printf '[defaults]\n"log.retention.check.interval.ms" = 1000\n' > dev.toml
start dev dev --dir data --config dev.toml $(ports 1); ready dev || exit 2
: > dev.log
"$bin" topic create payments && seq 100 | "$bin" produce payments -q && "$bin" topic alter payments -s retention.ms=1000 || exit 2
sleep 6; "$bin" topic describe payments; "$bin" topic delete payments || exit 2
sleep 2; grep payments dev.log && exit 0
echo "the log has $(wc -l < dev.log) new lines, none about the topic"; exit 1
