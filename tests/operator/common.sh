# The start of every case in tests/operator/cases. A case takes the path of the binary and uses the
# 50 ports from PORT on. It exits with 0 if it passes, 1 on the fault, and 2 if it could not run.
set -u
bin=$(realpath "${1:?path of the corelog binary}") base=${PORT:-30000} pids=()
tmp=$(mktemp -d -p /var/tmp operator-case.XXXXXX); cd "$tmp" || exit 2
finish() {
    [ $? = 0 ] || tail -n 10 ./*.log
    kill -9 "${pids[@]}"; wait; cd /; umount "$tmp/volume"; rm -rf "$tmp"
} 2>/dev/null
trap finish EXIT
export XDG_CONFIG_HOME=$tmp/config CORELOG_BOOTSTRAP=127.0.0.1:$((base+10))

# start NAME ARGUMENTS...: runs corelog in the background, with its output in NAME.out and NAME.log.
start() { local name=$1; shift; "$bin" "$@" >"$name.out" 2>>"$name.log" & pids+=($!); }
ready() { timeout "${2:-60}" sh -c "until grep -qs ^ready $1.out; do sleep 0.2; done"; }
# ports N: the flags of broker N, whose Kafka, native and admin ports start at PORT + 10 N.
ports() { echo "--kafka 127.0.0.1:$((base+$1*10)) --native 127.0.0.1:$((base+$1*10+1)) --admin 127.0.0.1:$((base+$1*10+2)) --shards 1"; }

# coordinator N: starts one of three coordinators.
quorum=1@127.0.0.1:$((base+1)),2@127.0.0.1:$((base+2)),3@127.0.0.1:$((base+3))
coordinator() { start c$1 coordinator --id $1 --dir c$1 --listen 127.0.0.1:$((base+$1)) --quorum $quorum; pid[$1]=$!; }
# broker N DIRECTORY FLAGS...: starts a broker. By default, its one coordinator listens on PORT.
coordinators=127.0.0.1:$base
broker() {
    local n=$1 dir=$2; shift 2
    rm -f b$n.out
    start b$n broker --id $n --dir "$dir" --coordinators $coordinators $(ports $n) "$@"; broker_pid[$n]=$!
    ready b$n || exit 2
}

corelog() { timeout 120 "$bin" "$@"; }
fail() { echo "FAILED: $*"; exit 1; }
# check CODE PATTERN COMMAND...: succeeds if the command exits with CODE and its output, which is
# left in the file `output`, matches the extended regular expression.
check() {
    local code=$1 pattern=$2; shift 2
    "$@" >output 2>&1
    [ $? = "$code" ] && grep -qE -- "$pattern" output
}
# expect ...: like check, but ends the case on a mismatch.
expect() { check "$@" || fail "${*:3}: expected exit code $1 and /$2/, but got: $(cat output)"; }
# eventually ...: like expect, but tries for a minute.
eventually() {
    local deadline=$((SECONDS + 60))
    until check "$@"; do
        [ $SECONDS -lt $deadline ] || { expect "$@"; break; }
        sleep 0.5
    done
}
# json FILTER ARGUMENTS...: runs corelog with --json and prints the jq filter's result.
json() { local filter=$1; shift; corelog "$@" --json 2>/dev/null | jq -c "$filter"; }
