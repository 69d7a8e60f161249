"""The cluster under test: three `corelog server` nodes, and sometimes a fourth with only a broker
or a fifth with only a coordinator.

The test has a network namespace of its own, so addresses and ports are fixed. Each node runs with
its own group id, by which iptables marks the connections that the node opens.
"""

import json
import os
import select
import shutil
import subprocess
import sys
import time

from disk import Disk
from history import APPEND_ONLY, COMPACTED, OUTPUT
from kerberos import REALM, Realm
from launcher import Node
from report import until

QUORUM = (1, 2, 3)
EXTRA_NODE, EXTRA_COORDINATOR = 4, 5
WITH_TWO_DISKS = (2, 3)
KAFKA_PORT, NATIVE_PORT, COORDINATOR_PORT, ADMIN_PORT, REGISTRY_PORT = 9092, 9192, 9292, 9644, 8081
CATALOG_PORT, SASL_PORT = 8181, 9093
FIRST_GROUP_ID = 25_000
INTERNAL_TOPICS = ["__consumer_offsets", "__transaction_state", "__share_group_state", "_schemas"]
ALL_TOPICS = [*APPEND_ONLY, *COMPACTED, *INTERNAL_TOPICS]

TIERING = {"remote.storage.enable": "true", "segment.ms": 5000, "local.retention.ms": 5000}
COMPACTION = {"cleanup.policy": "compact", "segment.ms": 2000}
TOPIC_SETTINGS = {"tiered": TIERING, OUTPUT: TIERING, **dict.fromkeys(COMPACTED, COMPACTION)}
DEFAULTS = {
    "balancer.interval.ms": 1000,
    "balancer.rebuild.delay.ms": 5000,
    "balancer.min.imbalance.bytes": 1 << 18,
    "balancer.min.imbalance.bytes.per.second": 1000,
    "auto.create.topics.enable": "false",
    "log.segment.bytes": 1 << 20,
    "log.roll.ms": 10_000,
    "log.retention.check.interval.ms": 2000,
    "log.cleaner.backoff.ms": 1000,
    "log.cleaner.min.cleanable.ratio": 0.05,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
    # Shorter than most outages, for the internal topics too.
    "log.cleaner.delete.retention.ms": 4000,
    "remote.log.manager.task.interval.ms": 10_000,
    "delete.topic.retention.ms": 240_000,
    "offsets.topic.num.partitions": 4,
    "transaction.state.log.num.partitions": 3,
    "share.coordinator.state.topic.num.partitions": 2,
    **{f"group.{protocol}.{bound}{name}": value
       for protocol in ("consumer", "share") for bound in ("", "min.")
       for name, value in (("session.timeout.ms", 12_000), ("heartbeat.interval.ms", 2000))},
}
# Only the clients of limits.py reach these.
LIMITS = {"group-offsets-bytes": 20_000, "group-members-bytes": 20_000}


# Each node has two hosts, which replace each other. These nodes are on their second one.
ON_SECOND_HOST = set()


def address(node_id):
    return f"127.0.{int(node_id in ON_SECOND_HOST)}.{10 + node_id}"


def member(node_id):
    return f"{node_id}@{address(node_id)}:{COORDINATOR_PORT}"


BOOTSTRAP = ",".join(f"127.0.{host}.{10 + it}:{KAFKA_PORT}" for host in (0, 1) for it in QUORUM)


def iptables(rule):
    program = shutil.which("iptables-legacy") or "iptables"
    subprocess.run([program, "--wait", *rule.split()], check=True)


class Server(Node):
    """One node. `is_wanted` is true from its start until the test stops it."""

    def __init__(self, cluster, node_id):
        super().__init__("setpriv", [], cluster.work / f"node-{node_id}.log")
        self.disks = [Disk(cluster.work / f"node-{node_id}{it}") for it in ("ab" if node_id in WITH_TWO_DISKS else "a")]
        self.log_dirs = [it.mount_point / "data" for it in self.disks]
        self.cluster, self.id, self.directory = cluster, node_id, self.log_dirs[0]
        self.shards, self.storage_shards, self.is_wanted = 2, 2, False
        iptables(f"-t mangle -A OUTPUT -p tcp --syn -m owner "
                 f"--gid-owner {FIRST_GROUP_ID + node_id} -j CONNMARK --set-mark {node_id}")

    def start(self):
        # The other brokers' files must override the extra node's retention.
        retention = '"log.retention.bytes" = 1\n' if self.id == EXTRA_NODE else ""
        (self.cluster.work / f"node-{self.id}.toml").write_text(f"""{self.cluster.settings}{retention}
            [[listeners]]
            name = "SASL"
            address = "{address(self.id)}:{SASL_PORT}"
            protocol = "SASL_PLAINTEXT"
            mechanisms = ["GSSAPI", "SCRAM-SHA-512"]
            kerberos = {{ keytab = "{self.cluster.keytab}", realm = "{REALM}" }}""")
        ports = {"kafka": KAFKA_PORT, "native": NATIVE_PORT, "admin": ADMIN_PORT,
                 "registry": REGISTRY_PORT, "iceberg": CATALOG_PORT}
        flags = {
            "id": self.id, "dir": self.directory, "config": self.cluster.work / f"node-{self.id}.toml",
            "log-dirs": ",".join(map(str, self.log_dirs)),
            "quorum": ",".join(map(member, QUORUM)),
            "rack": f"rack-{self.id}", "shards": self.shards, "memory": "64MiB",
            "storage-shards": self.storage_shards, "object-storage": self.cluster.object_store,
            **{name: f"{address(self.id)}:{port}" for name, port in ports.items()},
        }
        self.arguments = [f"--regid={FIRST_GROUP_ID + self.id}", "--clear-groups",
                          self.cluster.binary, "server",
                          *(f"--{name}={value}" for name, value in flags.items())]
        super().start()
        self.is_wanted = True

    def has_been_ready(self):
        """Whether the process has printed its ready line, which stays unread in the pipe."""
        return bool(select.select([self.process.stdout], [], [], 0)[0])

    def prlimit(self, *arguments):
        """Runs `prlimit` on the process, in its group, and returns the output."""
        return subprocess.check_output(["prlimit", f"--pid={self.pid}", *arguments],
                                       group=FIRST_GROUP_ID + self.id)

    def kill(self):
        self.is_wanted = False
        super().kill()

    def stop(self):
        self.is_wanted = False
        super().stop()
        # A process that has only just started has no signal handler yet.
        if self.process.returncode not in (0, -15):
            self.cluster.report.anomaly(
                "shutdown failed", f"node {self.id} exited with {self.process.returncode}")


class Cluster:
    def __init__(self, binary, work, report, more_defaults):
        self.binary, self.work, self.report = binary, work, report
        self.object_store = f"file://{work}/bucket"
        (work / "bucket").mkdir()
        defaults = "".join(f'"{name}" = "{value}"\n' for name, value in (DEFAULTS | more_defaults).items())
        settings = 'journal = "32MiB"\nauthorization = "acl"\nallow-everyone-if-no-acl-found = true'
        limits = "".join(f"{name} = {value}\n" for name, value in LIMITS.items())
        for name in "token.keys", "password":
            (work / name).write_text(os.urandom(16).hex())
        self.settings = (f'{settings}\ndelegation-token-key-file = "token.keys"\nusers.alice.password-file = "password"\n'
                         f"[limits]\n{limits}[defaults]\n{defaults}")
        (work / "coordinator.toml").write_text(
            f'[defaults]\n{defaults}"default.replication.factor" = 3\n"min.insync.replicas" = 2\n')
        self.extra_coordinator = Node(binary, [], work / f"node-{EXTRA_COORDINATOR}.log")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.realm = Realm(work / "realm")
        self.keytab = self.realm.add("kafka/localhost", "broker.keytab")
        self.nodes = {it: Server(self, it) for it in (*QUORUM, EXTRA_NODE)}
        self.members = list(QUORUM)

    def start(self):
        for node_id in QUORUM:
            self.nodes[node_id].start()
        self.await_health()
        for topic, count in {**APPEND_ONLY, **COMPACTED}.items():
            settings = [f"--set={name}={it}" for name, it in TOPIC_SETTINGS.get(topic, {}).items()]
            self.insist("topic", "create", topic, f"-p{count}", "-r3", "--if-not-exists", *settings)
        self.insist("group", "alter", "share", "--set=share.auto.offset.reset=earliest",
                    "--set=share.delivery.count.limit=10")

    def start_extra_coordinator(self):
        """Starts it with an empty directory."""
        shutil.rmtree(directory := self.work / "coordinator", ignore_errors=True)
        self.extra_coordinator.arguments = [
            "coordinator", f"--id={EXTRA_COORDINATOR}", f"--dir={directory}", f"--config={self.work}/coordinator.toml",
            f"--listen={address(EXTRA_COORDINATOR)}:{COORDINATOR_PORT}",
            f"--quorum={','.join(map(member, (*QUORUM, EXTRA_COORDINATOR)))}"]
        self.extra_coordinator.start()

    def run(self, *arguments, timeout=60, stdin=""):
        """Runs a CLI command, which may fail during a fault. Failures go to standard error."""
        command = ["env", f"CORELOG_BOOTSTRAP={BOOTSTRAP}", self.binary, *map(str, arguments)]
        try:
            done = subprocess.run(command, input=stdin, capture_output=True, text=True,
                                  timeout=timeout)
        except subprocess.TimeoutExpired:
            done = subprocess.CompletedProcess(command, 124, "", "timed out")
        if done.returncode != 0:
            print(time.strftime("%T", time.gmtime()), "corelog", *arguments, "failed:",
                  (done.stdout + done.stderr)[-500:], file=sys.stderr, flush=True)
        return done

    def succeeds(self, *arguments):
        return self.run(*arguments).returncode == 0

    def insist(self, *arguments):
        """Repeats a command until the cluster has recovered enough for it to succeed."""
        until(f"corelog {' '.join(map(str, arguments))}", lambda: self.succeeds(*arguments))

    def await_health(self):
        def is_healthy():
            output = self.run("cluster", "health", "--json").stdout
            # The test does not control how full the machine's disk is.
            return output and all(
                it["severity"] == "notice" or (it["kind"], it["severity"]) == ("disk", "warning")
                for it in json.loads(output)["problems"])

        until("a healthy cluster", is_healthy)

    def describe(self, topics):
        """Returns the partitions of `topics` as `topic describe` prints them, each with "topic"."""
        def attempt():
            done = self.run("topic", "describe", *topics, "--json")
            return done.returncode == 0 and [json.loads(it) for it in done.stdout.splitlines()]

        return [{**partition, "topic": topic["name"]}
                for topic in until(f"a description of {topics}", attempt)
                for partition in topic["partitions"]]

    def write_plan(self, topics, replicas_of):
        """Writes a reassignment plan from `replicas_of(partition)`, and returns its path."""
        moves = [{"topic": it["topic"], "partition": it["partition"], "replicas": replicas_of(it)}
                 for it in self.describe(topics)]
        path = self.work / "plan.json"
        path.write_text(json.dumps({"version": 1, "partitions": moves}))
        return path

    def rotate_leaders(self):
        """Makes the next replica of every partition its leader."""
        plan = self.write_plan(ALL_TOPICS, lambda it: it["replicas"][1:] + it["replicas"][:1])
        wanted = [it["replicas"][0] for it in json.loads(plan.read_text())["partitions"]]
        self.insist("cluster", "reassign", "--plan", plan)

        def have_moved():
            self.run("cluster", "elect")
            return [it["leader"] for it in self.describe(ALL_TOPICS)] == wanted

        until("the preferred leaders", have_moved)
