# Sourced by tests that run containers. Restarts the test in its own network, mount and process
# namespaces, with an empty Podman store, so that it can use fixed ports and leaves nothing behind.
# Sets $repository, $tools, $binary and $work, and defines the helpers of tests/runbooks.
set -Eeuo pipefail
export PATH=$PATH:/usr/sbin:/sbin
repository=$(realpath "$(dirname "$0")/../..")
target=${CARGO_TARGET_DIR:-$repository/target}
tools=$target/tools
binary=$(realpath -e "${CORELOG_BIN:-$target/release/corelog}")

# require PROGRAM...: ends the test unless all programs exist and the user is root.
require() {
    local program
    for program; do
        command -v "$program" >/dev/null && [ "$(id -u)" = 0 ] && continue
        echo "proof: not run, requires $program and root; see ci/tools"
        [ "${CI:-}" != true ] && exit 0 || exit 1
    done
}

if [ -z "${work:-}" ]; then
    require podman runc unshare ip iptables dpkg-shlibdeps
    # deploy/notices reads the crates' sources, and the namespace has no network.
    cargo fetch --locked --quiet --manifest-path "$repository/Cargo.toml"
    export work
    work=$(mktemp -d -p /var/tmp containers.XXXXXX)
    # A cgroup outlives the namespaces, and can be removed only after its last process has exited.
    trap 'sleep 1; find /sys/fs/cgroup -depth -type d -path "*/${work##*/}*" -delete; rm -rf "$work"' EXIT
    timeout --signal KILL 900 unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
    exit
fi

trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2' ERR
. "$repository/tests/runbooks/helpers.sh"
ip link set lo up
mount -t tmpfs tmpfs /run
mkdir -p /var/lib/containers "$work/containers"
mount --bind "$work/containers" /var/lib/containers
export CONTAINERS_CONF=$work/containers.conf
cat >"$CONTAINERS_CONF" <<END
[containers]
# Podman's defaults exceed what some machines allow.
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
helper_binaries_dir = ["$tools/compose/root/usr/lib/podman", "/usr/lib/podman"]
[network]
network_config_dir = "$work/networks"
END
cd "$work"

passed=0
# pass TEXT: reports that the checks since the last call have passed.
pass() { passed=$((passed + 1)); echo "ok: $1"; }
