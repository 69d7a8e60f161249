# Functions for the test comments of documentation pages; see tests/runbooks/run.

# Gives the current mount namespace its own /etc and /var/lib, stored in the directory $1.
private_directories() {
    mkdir -p "$1/var-lib/units"
    cp -a /etc "$1/etc"
    mount --bind "$1/etc" /etc
    mount --bind "$1/var-lib" /var/lib
    mkdir -p /etc/corelog
    cp "$REPOSITORY/deploy/debian/coordinator.toml" /etc/corelog
    ip link set lo up
}

# Prepares the operator's machine, on which the page's commands run.
enter_page() {
    private_directories "$WORK/hosts/operator"
    for n in {1..9}; do echo "10.99.0.$n host-$n"; done >>/etc/hosts
    ip link add switch type bridge
    ip address add 10.99.0.100/24 dev switch
    ip link set switch up
    cd "$WORK/home"
}

# eventually COMMAND...: repeats the command until it succeeds, for at most two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.5
    done
}

# fails COMMAND...: succeeds if the command fails. `set -e` ignores a plain `! COMMAND`.
fails() { ! "$@"; }

# prints PATTERN COMMAND...: succeeds if the command's output matches the extended regular
# expression, whatever its exit code is.
prints() {
    local pattern=$1 output
    shift
    output=$("$@" 2>&1) || true
    echo "$output"
    grep -qE -- "$pattern" <<<"$output"
}

# small_disk HOST SIZE: mounts an empty file system of that size on the host's /var/lib/corelog.
small_disk() {
    local image
    image=$(mktemp -p "$WORK" disk.XXXXXX)
    truncate -s "$2" "$image"
    mkfs.ext4 -q -m 0 "$image"
    ssh "$1" "mkdir -p /var/lib/corelog && mount -o loop $image /var/lib/corelog"
}

# start_dev: starts `corelog dev` on its default ports.
start_dev() {
    corelog dev --shards 1 >dev.log 2>&1 &
    eventually grep -s ^ready dev.log
}

# start_cluster [COUNT]: starts a plaintext cluster on host-1 to host-COUNT (default: 3) and sets
# CORELOG_BOOTSTRAP. Every host runs a broker, and the first three also run a coordinator.
start_cluster() {
    local n quorum=1@host-1:9292,2@host-2:9292,3@host-3:9292
    for n in 1 2 3; do
        printf 'ID=%s\nLISTEN=0.0.0.0:9292\nQUORUM=%s\n' $n $quorum |
            ssh host-$n 'cat >/etc/default/corelog-coordinator; systemctl start corelog-coordinator'
    done
    for n in $(seq "${1:-3}"); do
        ssh host-$n 'echo ROLE=broker >/etc/default/corelog; cat >/etc/corelog/broker.toml' <<END
id = $n
dir = "/var/lib/corelog"
shards = 1
kafka = "0.0.0.0:9092"
advertise = "host-$n:9092"
native = "0.0.0.0:9192"
coordinators = ["host-1:9292", "host-2:9292", "host-3:9292"]
END
        ssh host-$n systemctl start corelog
    done
    export CORELOG_BOOTSTRAP=host-1:9092,host-2:9092,host-3:9092
}

# start_production_cluster [COUNT]: sets up host-1 to host-COUNT (default: 3) as
# docs/user/production-cluster.md does, with one shard each, and sets CORELOG_CLIENT_CONFIG.
start_production_cluster() {
    local n
    corelog cluster init $(seq -f host-%g "${1:-3}")
    export CORELOG_CLIENT_CONFIG=$PWD/cluster/admin/client.toml
    for n in $(seq "${1:-3}"); do
        sed -i '1i shards = 1' cluster/node-$n/server.toml
        tar -cC cluster/node-$n . | ssh host-$n 'tar -xC /etc/corelog
            id corelog || useradd --system corelog; systemctl start --no-block corelog-server'
    done
    for n in $(seq "${1:-3}"); do eventually ssh host-$n corelog health; done
    eventually corelog cluster health
}

# write_orders: creates the topic `orders` with three replicas and writes 1,000 records to it.
write_orders() {
    corelog topic create orders --partitions 6 --replication-factor 3 --set min.insync.replicas=2
    seq 1000 | sed 's/.*/&:&/' | corelog produce orders --key-separator : --quiet
}

# check_orders: succeeds if `orders` has exactly the records of `write_orders`.
check_orders() { corelog consume orders --exit | sort -n | cmp - <(seq 1000); }

# start_writer: writes a record to the topic `events` every 50 ms until `check_writer`, which
# succeeds if no write has failed and every record is in the topic exactly once.
start_writer() {
    corelog topic create events --partitions 3 --replication-factor 3 --set min.insync.replicas=2
    for ((n = 1; ; n++)); do
        [ ! -e "$WORK/stop-writer" ] || break
        echo "$n:$n"
        sleep 0.05
    done | tee "$WORK/written" | corelog produce events --key-separator : --quiet &
    writer=$!
}
check_writer() {
    touch "$WORK/stop-writer"
    wait $writer
    corelog consume events --exit | sort -n | cmp - <(cut -d : -f 1 "$WORK/written")
}
