# Sourced by every `run` script: installs tools, starts and stops processes, and checks results.
# An application needs nothing from this file.
set -euo pipefail
# A relative path is relative to the caller's directory.
[[ ${CORELOG_BIN:-} != */* ]] || CORELOG_BIN=$(realpath "$CORELOG_BIN")
cd "$(dirname "$0")"
root=$(cd ../.. && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
tools=$target/tools
export LC_ALL=C.UTF-8 PYTHONUNBUFFERED=1
# Ignore the caller's settings for another cluster.
unset CORELOG_{CONFIG,CLIENT_CONFIG,LOG,LOG_FORMAT,OBJECT_STORAGE,CA,CERTIFICATE,CERTIFICATE_KEY}
unset CORELOG_{USER,USER_PASSWORD_FILE,REGISTRY_{CA,USER,PASSWORD_FILE,TOKEN_FILE}}

case $* in
'') keep=false ;;
--keep) keep=true ;;
*)
    echo "usage: $0 [--keep]"
    echo "Runs the example and checks its result. With --keep, it then runs until Ctrl-C."
    if [ "$*" = --help ] || [ "$*" = -h ]; then exit 0; else exit 2; fi
    ;;
esac

# Holds all data and logs. /tmp is often in memory, and the broker needs a disk.
work=$(mktemp -d "${TMPDIR:-/var/tmp}/corelog-example.XXXXXX")
declare -A pids=()
started=() failure=

step() { printf '\n== %s\n' "$*"; }
indent() { sed 's/^/   /'; }
# clean_up prints the message, after the logs.
fail() { failure=$*; exit 1; }

# Prints a command and its output.
show() {
    local word line=
    for word; do [[ $word == *' '* ]] && line+=" '$word'" || line+=" $word"; done
    echo "   \$$line"
    "$@" | indent
}

# check DESCRIPTION EXPECTED ACTUAL: fails unless the two texts are equal.
check() {
    if [ "$2" != "$3" ]; then
        diff --unified=1 --label expected --label actual <(echo "$2") <(echo "$3") \
            >"$work/difference" || true
        fail "expected that $1"
    fi
    echo "   ok: $1"
}

# install_tools TARGET...: runs these installers of ci/tools, which skips those that have run.
install_tools() {
    step "Installing $* under target/tools, unless already installed"
    local tool packages=jq:jq
    [[ " $* " != *" examples_rust "* ]] || packages+=" c++:build-essential make:make"
    PACKAGES=$packages "$root/ci/tools" "$@" 2>&1 | indent
    for tool; do [ -e "$tools/$tool.stamp" ] || fail "$tool could not be installed: see above"; done
}

# start NAME COMMAND...: runs a service in the background, in its own process group. Its output is
# appended to $work/NAME.out and its errors to $work/NAME.log.
start() {
    local name=$1
    shift
    touch "$work/$name".{out,log}
    setsid "$@" </dev/null >>"$work/$name.out" 2>>"$work/$name.log" &
    pids[$name]=$!
    started=("$name" "${started[@]}")
}

# stop NAME: sends SIGTERM to a service, and SIGKILL if it is still running after 30 seconds.
stop() {
    local pid=${pids[$1]:-} deadline=$((SECONDS + 30))
    [ -n "$pid" ] || return 0
    kill "$pid" 2>/dev/null || true
    while kill -0 "$pid" 2>/dev/null && [ $SECONDS -lt $deadline ]; do sleep 0.1; done
    kill -KILL -- "-$pid" 2>/dev/null || true
    unset "pids[$1]"
}

# wait_until DESCRIPTION COMMAND...: repeats the command until it succeeds. Fails if a service
# exits, or after EXAMPLE_TIMEOUT seconds.
wait_until() {
    local description=$1 deadline=$((SECONDS + ${EXAMPLE_TIMEOUT:-300})) name
    shift
    until "$@" >"$work/condition.log" 2>&1; do
        for name in "${!pids[@]}"; do
            kill -0 "${pids[$name]}" 2>/dev/null || fail "$name exited before $description"
        done
        [ $SECONDS -lt $deadline ] || fail "timed out waiting until $description"
        sleep 0.5
    done
    rm "$work/condition.log"
}

# has_lines COUNT COMMAND...: whether the command prints at least this many lines.
has_lines() { [ "$("${@:2}" | wc -l)" -ge "$1" ]; }

is_listening() { (: <>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Prints an unused port below the ephemeral range, for services that cannot listen on port 0.
free_port() {
    local port
    while port=$((12000 + SRANDOM % 16000)) && is_listening "$port"; do :; done
    echo "$port"
}

corelog() { command "$CORELOG_BIN" "$@"; }

# records TOPIC [OPTION...]: prints the records that are in a topic now.
records() { corelog consume "$@" --exit --quiet; }

# start_corelog [FLAG...]: starts a broker on free ports, and exports CORELOG_BOOTSTRAP and CORELOG_REGISTRY.
start_corelog() {
    if [ -z "${CORELOG_BIN:-}" ]; then
        step "Building Corelog; set CORELOG_BIN to use an existing binary"
        command -v cargo >/dev/null || fail "cargo is not installed: see https://rustup.rs"
        (cd "$root" && cargo build --release --package cli)
        CORELOG_BIN=$target/release/corelog
    fi
    step "Starting Corelog"
    start corelog "$CORELOG_BIN" dev --dir "$work/corelog" --shards 1 \
        --{kafka,native,admin,registry,console}=127.0.0.1:0 "$@"
    wait_until "the broker is ready" grep '^ready' "$work/corelog.out"
    CORELOG_BOOTSTRAP=$(grep -oP 'kafka \K[0-9.:]+' "$work/corelog.out")
    CORELOG_REGISTRY=$(grep -oP 'schema registry listening on \K\S+' "$work/corelog.log")
    export CORELOG_BOOTSTRAP CORELOG_REGISTRY
    echo "   broker $CORELOG_BOOTSTRAP, schema registry $CORELOG_REGISTRY"
}

# The last line of every example.
finish() {
    step "Passed"
    $keep || return 0
    echo "   Web console: $(grep -oP 'console \K\S+' "$work/corelog.out")"
    echo "   Data and logs: $work"
    echo "   In another terminal: export CORELOG_BOOTSTRAP=$CORELOG_BOOTSTRAP CORELOG_REGISTRY=$CORELOG_REGISTRY"
    echo "   Press Ctrl-C to stop everything and delete the data."
    while sleep 1; do :; done
}

clean_up() {
    local status=$? name
    set +e
    trap '' INT TERM HUP PIPE
    # Statuses above 128 are interruptions, which need no diagnosis.
    if [ $status -gt 0 ] && [ $status -lt 128 ]; then
        find "$work" -maxdepth 1 \( -name '*.log' -o -name '*.out' \) -size +0 \
            -exec tail --verbose --lines 15 {} + | cut -c 1-300 >&2
        [ ! -e "$work/difference" ] || { echo; head -40 "$work/difference"; } >&2
        echo "FAILED: ${failure:-a command exited with status $status}" >&2
    fi
    for name in "${started[@]}"; do stop "$name"; done 2>/dev/null
    rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 141' PIPE
trap 'exit 143' TERM

# These options make a short-lived JVM start faster.
java_options=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC)
java() {
    command java "${java_options[@]}" -Dorg.slf4j.simpleLogger.defaultLogLevel=warn \
        -cp "$tools/examples_java/*" "$@"
}
python=$tools/examples_python/venv/bin/python
export NODE_PATH=$tools/examples_node/node_modules
