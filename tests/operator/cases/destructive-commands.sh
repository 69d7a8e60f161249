#!/usr/bin/env bash
# Deleting a topic asks on a terminal, a misspelled group is not created, and a consumer that skips
# deleted records says so.
. "$(dirname "$0")/../common.sh"
printf '[defaults]\n"log.retention.check.interval.ms" = 200\n"log.retention.hours" = 72\n' > dev.toml
start dev dev --dir data --config dev.toml $(ports 1); ready dev || exit 2
on_terminal() { local reply=$1; shift; echo "$reply" | timeout 60 script -qec "'$bin' $*" /dev/null; }
seq 3 | corelog produce orders -q || exit 2
start member consume orders -g billing; member=$!
eventually 0 '^1$' json '.members[0].partitions' group describe billing

expect 1 'nothing was deleted' on_terminal '' topic delete orders
grep -q 'topic orders: 1 partition, .* being read by group "billing"' output || fail "$(cat output)"
eventually 0 '^3$' cat member.out
kill $member; wait $member

expect 1 "group biling does not exist \(did you mean 'billing'\?\)" corelog group reset biling -t orders --to earliest
expect 0 '^\["billing"\]$' bash -c "'$bin' group list --json | jq -sc 'map(.group)'"
expect 0 '^\[3,1\]$' json '.partitions[] | [.current, .new]' group reset billing -t orders --to 1
expect 0 'new offsets' corelog group reset audit -t orders --to latest --create

expect 0 changed corelog topic alter orders -s retention.ms=100
eventually 0 '^3$' json '.partitions[0].start_offset' topic describe orders
expect 0 changed corelog topic alter orders --reset retention.ms
echo four | corelog produce orders -q || exit 2
expect 0 'out of range.* continuing at the earliest offset .*orders.*offset.*1' corelog consume orders -g billing -n 1
grep -q '^four$' output || fail "$(cat output)"

# Resetting a topic's retention asks first if the default, or a mirror's source, keeps less.
expect 0 created corelog topic create old -s retention.ms=7d
echo "{\"value\":\"v\",\"timestamp\":$(date -d '5 days ago' +%s000)}" | corelog produce old --format json -q || exit 2
expect 1 'will delete 1 of the 1 offsets of old, which are older than 3' on_terminal '' topic alter old --reset retention.ms
start standby dev --dir standby $(ports 2); ready standby || exit 2
echo "bootstrap = \"$CORELOG_BOOTSTRAP\"" > source.toml
(
    CORELOG_BOOTSTRAP=127.0.0.1:$((base+20))
    expect 0 'mirrors 1 topic' corelog link create main --from source.toml --topics old
    eventually 0 changed corelog topic alter old -s retention.ms=-1
    expect 1 "will follow its source's retention" on_terminal '' topic alter old --reset retention.ms
) || exit

expect 0 'deleted topic orders' on_terminal y topic delete orders
for topic in a b; do expect 0 created corelog topic create $topic; done
expect 0 'deleted topic a' on_terminal n topic delete a --yes
expect 0 '^true$' json .deleted topic delete b
