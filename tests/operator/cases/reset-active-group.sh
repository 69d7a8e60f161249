#!/usr/bin/env bash
# The offsets of a group are reset while a member runs. The error must say that the group is active.
. "$(dirname "$0")/../common.sh"
start dev dev --dir data $(ports 1); ready dev || exit 2
echo a | "$bin" produce t -q
start member consume t -g billing
timeout 30 sh -c "until '$bin' group describe billing 2>&1 | grep -q Stable; do sleep 0.5; done" || exit 2
"$bin" group reset billing -t t --to earliest 2>&1 | tee printed
! grep -q 'no such member' printed && grep -q 'group billing has 1 active member; stop it first' printed
