#!/usr/bin/env bash
# The disk of one broker of three fills up. Topics with three replicas and min.insync.replicas=2
# must keep accepting records in every partition. Needs root, for a loop device.
# Slow: more than a minute.
. "$(dirname "$0")/../common.sh"
start c coordinator --id 1 --dir c --listen 127.0.0.1:$base --quorum 1@127.0.0.1:$base
truncate -s 200M volume.img && mkfs.ext4 -q -m 0 volume.img && mkdir volume && mount -o loop volume.img volume || exit 2
broker 1 b1; broker 2 b2; broker 3 volume/b3
for topic in small hog; do "$bin" topic create $topic -p 3 -r 3 -s min.insync.replicas=2 || exit 2; done
head -c 300000000 /dev/zero | timeout 240 "$bin" produce hog --chunk 100KiB --timeout 30s
df -h volume | tail -1 | grep -E " (9[5-9]|100)% " || { echo "the disk did not fill"; exit 2; }
sleep 45    # beyond replica.lag.time.max.ms
status=0
for partition in 0 1 2; do
    echo x | timeout 20 "$bin" produce small -p $partition --timeout 10s -q || { echo "small:$partition takes no records"; status=1; }
done
timeout 20 "$bin" topic describe small
exit $status
