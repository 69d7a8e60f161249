#!/usr/bin/env bash
# The disk of a broker fills up. The log and /health must report it. Needs root, for a loop device.
. "$(dirname "$0")/../common.sh"
truncate -s 200M volume.img && mkfs.ext4 -q -m 0 volume.img && mkdir volume && mount -o loop volume.img volume || exit 2
start dev dev --dir volume/data $(ports 1); ready dev || exit 2
"$bin" topic create hog -p 3 || exit 2
head -c 300000000 /dev/zero | timeout 240 "$bin" produce hog --chunk 1000 --timeout 5s && exit 2
df -h volume | tail -1
status=0
grep -i -E 'no space|disk.*full' dev.log || { echo "the log says nothing"; status=1; }
health=$(curl -s 127.0.0.1:$((base+12))/health); echo "/health: $health"
[[ $health == *'"status":"ok"'* ]] && status=1
exit $status
