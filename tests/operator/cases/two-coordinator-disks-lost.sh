#!/usr/bin/env bash
# Two coordinators of three return with empty disks. The cluster must either work, or log a warning
# that names the recovery command.
# Slow: 40 seconds.
. "$(dirname "$0")/../common.sh"
for n in 1 2 3; do coordinator $n; done
start b broker --id 1 --dir b --coordinators "$(sed 's/[0-9]@//g' <<<$quorum)" $(ports 1); ready b || exit 2
"$bin" topic create t || exit 2
kill -9 "${pid[1]}" "${pid[2]}"; wait "${pid[1]}" "${pid[2]}" 2>/dev/null
rm -rf c1 c2; for n in 1 2 3; do : > c$n.log; done
coordinator 1; coordinator 2; sleep 15
timeout 40 "$bin" topic create u && exit 0
echo "/health: $(curl -s 127.0.0.1:$((base+12))/health)"
grep -h -E '(WARN|ERROR).*corelog cluster recover' c?.log && exit 0
echo "no coordinator has logged a warning"; exit 1
