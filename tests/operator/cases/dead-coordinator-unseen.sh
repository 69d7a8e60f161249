#!/usr/bin/env bash
# One coordinator of three is killed. 'cluster describe' must show it, and the others must log a
# warning.
. "$(dirname "$0")/../common.sh"
for n in 1 2 3; do coordinator $n; done
start b broker --id 1 --dir b --coordinators "$(sed 's/[0-9]@//g' <<<$quorum)" $(ports 1); ready b || exit 2
sleep 5
"$bin" cluster describe > before || exit 2
dead=$(awk '$2 == "voter" { print $1; exit }' before)
for n in 1 2 3; do : > c$n.log; done
kill -9 "${pid[$dead]}"; sleep 20
"$bin" cluster describe > after || exit 2
echo "coordinator $dead was killed 20 s ago:"; cat after
status=0
cmp -s before after && { echo "the same as before"; status=1; }
grep -h -E 'WARN|ERROR' c?.log || { echo "no coordinator has logged a warning"; status=1; }
grep -qE "^$dead .* down for [0-9]{2,} s" after || { echo "it is not shown as down"; status=1; }
exit $status
