"""The faults and operator actions, and their random schedule.

Each fault is a context manager that takes a node: entering injects the fault, leaving heals it.
"""

import os
import re
import shutil
import signal
import time
from contextlib import ExitStack, contextmanager

from cluster import (ALL_TOPICS, EXTRA_COORDINATOR, EXTRA_NODE, NATIVE_PORT, ON_SECOND_HOST, QUORUM, address,
                     iptables, member)
from launcher import Node
from report import until

# With three replicas, writes must continue during one of these.
TOLERATED = ("kill", "stop", "pause", "isolate", "cut_link", "drop_incoming", "drop_outgoing",
             "reject_connections", "close_replication_port", "fail_disk", "kill_services")
ON_ONE_NODE = (*TOLERATED, "crash_loop", "reshard", "lose_disk", "block_connections",
               "drop_responses", "exhaust_descriptors", "replace_host")
# These involve every node, so they start before a fault on one node and end after it.
ON_CLUSTER = ("kill_all", "reassign", "lower_replication_factor", "add_or_remove_broker",
              "rotate_key", "move_between_disks", "change_quorum")
NAMES = ON_ONE_NODE + ON_CLUSTER
# How long a fault lasts, in seconds. Most exceed delete.retention.ms.
DURATIONS = (1, 3, 8, 12, 20)


def packets(sender, receiver):
    """Matches the packets from one node to another, whichever of them opened the connection."""
    return [f"-m connmark --mark {sender} -d {address(receiver)}",
            f"-m connmark --mark {receiver} -s {address(sender)}"]


@contextmanager
def dropping(matches):
    for match in matches:
        iptables(f"-A INPUT {match} -j DROP")
    yield
    for match in matches:
        iptables(f"-D INPUT {match} -j DROP")


class Faults:
    def __init__(self, cluster, report, random):
        self.cluster, self.report, self.random = cluster, report, random
        # The replaced nodes of this round, each with the arguments of its old host.
        self.old_hosts = []

    def run(self, names, seconds):
        """Injects one or two faults at a time. Every kind occurs once before any is repeated."""
        end, remaining = time.monotonic() + seconds, []
        while time.monotonic() < end:
            remaining = remaining or self.random.sample(names, len(names))
            count = min(len(remaining), self.random.choice([1, 2, 2]))
            # Together, these could destroy the disks of two coordinators.
            if {"lose_disk", "replace_host"} == set(remaining[-2:]):
                count = 1
            self.inject([remaining.pop() for _ in range(count)])
            healed = time.monotonic()
            self.cluster.await_health()
            while self.old_hosts:
                self.return_old_host(*self.old_hosts.pop())
            self.report.await_progress("after the faults were healed")
            self.report.log(f"recovered after {time.monotonic() - healed:.0f} s")

    def inject(self, names):
        # The extra node may leave during the round.
        candidates = [it for it in self.cluster.members
                      if it != EXTRA_NODE or "add_or_remove_broker" not in names]
        victims = self.random.sample(candidates, len(names))
        with ExitStack() as active:
            for name, victim in zip(sorted(names, key=lambda it: it not in ON_CLUSTER), victims):
                self.report.log(name, "" if name in ON_CLUSTER else f"on node {victim}")
                self.report.counts[f"fault {name}"] += 1
                active.enter_context(getattr(self, name)(self.cluster.nodes[victim]))
                time.sleep(self.random.uniform(0, 2))
            time.sleep(self.random.choice(DURATIONS))
            if len(names) == 1 and names[0] in TOLERATED:
                self.report.await_progress(f"during {names[0]}", only="produce")
            self.report.log("healing")

    def peers(self, node):
        return [it for it in self.cluster.members if it != node.id]

    @contextmanager
    def kill(self, node):
        node.kill()
        yield
        node.start()

    @contextmanager
    def stop(self, node):
        node.stop()
        yield
        node.start()

    @contextmanager
    def pause(self, node):
        node.process.send_signal(signal.SIGSTOP)
        yield
        node.process.send_signal(signal.SIGCONT)

    @contextmanager
    def kill_services(self, node):
        """Kills the child process that runs the schema registry, which the node must restart."""
        for _ in range(3):
            os.kill(until("a services process", node.children)[0], signal.SIGKILL)
            time.sleep(1)
        yield

    @contextmanager
    def crash_loop(self, node):
        for _ in range(3):
            node.kill()
            node.start()
            time.sleep(self.random.uniform(0.1, 3))
        yield

    @contextmanager
    def reshard(self, node):
        self.random.choice([node.stop, node.kill])()
        layouts = [(shards, storage) for shards in (1, 2, 3) for storage in range(len(node.disks), shards + 1)]
        layouts.remove((node.shards, node.storage_shards))
        node.shards, node.storage_shards = self.random.choice(layouts)
        node.start()
        yield

    @contextmanager
    def lose_disk(self, node):
        """Each round starts with all replicas in sync, so another replica has every record."""
        node.kill()
        shutil.rmtree(lost := self.random.choice(node.log_dirs))
        if len(node.log_dirs) > 1:
            lost.mkdir()
            self.cluster.insist("log", "replace-dir", lost)
        time.sleep(self.random.choice([0, 4]))
        node.start()
        yield

    @contextmanager
    def replace_host(self, node):
        """The node gets empty directories and another address. No other node is restarted for it."""
        node.kill()
        for path in node.log_dirs:
            path.rename(f"{path}-old")
        config = self.cluster.work / f"node-{node.id}.toml"
        renames = {str(it): f"{it}-old" for it in node.log_dirs} | {str(config): str(config.copy(f"{config}-old"))}
        pattern = "|".join(map(re.escape, renames))
        self.old_hosts.append((node, [re.sub(pattern, lambda it: renames[it[0]], str(it)) for it in node.arguments]))
        ON_SECOND_HOST.symmetric_difference_update({node.id})
        time.sleep(self.random.choice([0, 4]))
        node.start()
        yield

    def return_old_host(self, node, arguments):
        """Starts the old host twice while the new one is down. It must refuse both times."""
        node.kill()
        time.sleep(4)
        old = Node(node.binary, arguments, self.cluster.work / f"old-host-{node.id}.log")
        for _ in range(2):
            old.log.unlink(missing_ok=True)
            old.start()
            try:
                until("the old host to exit", lambda: old.process.poll() is not None)
            finally:
                old.kill()
            if "this broker was replaced" not in (log := old.log.read_text()):
                self.report.anomaly("an old host was not rejected", log[-400:])
        for path in node.log_dirs:
            shutil.rmtree(f"{path}-old")
        node.start()
        self.cluster.await_health()

    @contextmanager
    def change_quorum(self, _node):
        """A fourth coordinator votes during the round, sometimes in the place of another."""
        cluster = self.cluster
        cluster.start_extra_coordinator()
        cluster.insist("cluster", "add-coordinator", member(EXTRA_COORDINATOR))
        if removed := self.random.choice([None, *QUORUM]):
            self.report.log(f"  in the place of coordinator {removed}")
            cluster.insist("cluster", "remove-coordinator", removed)
        yield
        if removed:
            cluster.insist("cluster", "add-coordinator", member(removed))
        cluster.insist("cluster", "remove-coordinator", EXTRA_COORDINATOR)
        if cluster.extra_coordinator.process.poll() is not None:
            self.report.anomaly("node exited", f"node {EXTRA_COORDINATOR}")
        cluster.extra_coordinator.stop()

    @contextmanager
    def fail_disk(self, node):
        """Every write and sync fails, so the node may exit. It restarts with what was synced."""
        node.is_wanted = False
        (disk := self.random.choice(node.disks)).fail()
        yield
        node.kill()
        disk.unmount()
        disk.mount()
        node.start()

    @contextmanager
    def exhaust_descriptors(self, node):
        """The node keeps its open files and connections, but gets no new ones."""
        # A node that is still starting would exit, because it cannot create its listeners.
        until(f"node {node.id} to be ready", node.has_been_ready)
        limit = int(node.prlimit("--nofile", "--output=SOFT", "--noheadings"))
        node.prlimit("--nofile=8:")
        yield
        node.prlimit(f"--nofile={limit}:")

    @contextmanager
    def kill_all(self, _node):
        nodes = [self.cluster.nodes[it] for it in self.cluster.members]
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        yield

    @contextmanager
    def move_between_disks(self, _node):
        for node in self.cluster.nodes.values():
            if len(node.log_dirs) > 1:
                source, target = self.random.sample(node.log_dirs, 2)
                self.cluster.run("cluster", "log-dirs", "move", "--broker", node.id, "--from", source, "--to", target)
        yield

    @contextmanager
    def rotate_key(self, _node):
        """Rotates the key between brokers before a fault on one node, and while it recovers."""
        self.cluster.insist("cluster", "rotate-key")
        yield
        self.cluster.insist("cluster", "rotate-key")

    def isolate(self, node):
        """Clients still reach the node."""
        return dropping([match for peer in self.peers(node)
                         for match in packets(node.id, peer) + packets(peer, node.id)])

    def cut_link(self, node):
        peer = self.random.choice(self.peers(node))
        self.report.log(f"  to node {peer}")
        return dropping(packets(node.id, peer) + packets(peer, node.id))

    def drop_incoming(self, node):
        return dropping([match for peer in self.peers(node) for match in packets(peer, node.id)])

    def drop_outgoing(self, node):
        return dropping([match for peer in self.peers(node) for match in packets(node.id, peer)])

    def reject_connections(self, node):
        """Between nodes, only the connections that this node opens work."""
        return dropping([packets(peer, node.id)[0] for peer in self.peers(node)])

    def block_connections(self, node):
        """Between nodes, only the connections that its peers open work."""
        return dropping([packets(node.id, peer)[0] for peer in self.peers(node)])

    def close_replication_port(self, node):
        return dropping([f"-p tcp -d {address(node.id)} --dport {NATIVE_PORT}"])

    def drop_responses(self, node):
        """The requests of clients arrive, and the responses do not."""
        return dropping([f"-m connmark --mark 0 -s {address(node.id)}"])

    @contextmanager
    def reassign(self, _node):
        cluster, topics = self.cluster, self.random.sample(ALL_TOPICS, 4)
        cluster.run("cluster", "config", "--set=leader.replication.throttled.rate=100000")
        cluster.run("topic", "alter", topics[0], "--set=leader.replication.throttled.replicas=*")
        plan = cluster.write_plan(topics, lambda _: self.random.sample(cluster.members, 3))
        cluster.run("cluster", "reassign", "--plan", plan, "--no-wait")
        cluster.run("cluster", "elect")
        if self.random.random() < 0.5:
            cluster.run("cluster", "reassign", "--cancel")
        yield
        cluster.insist("cluster", "config", "--reset=leader.replication.throttled.rate")
        cluster.insist("cluster", "unthrottle")

    @contextmanager
    def lower_replication_factor(self, _node):
        """One replica of each partition leaves its broker, and then usually returns to it."""
        topics = [f"--topic={it}" for it in self.random.sample(ALL_TOPICS, 3)]
        self.cluster.run("cluster", "reassign", "-r", 2, "--no-wait", *topics)
        yield
        self.cluster.insist("cluster", "reassign", "-r", 3, *topics)

    @contextmanager
    def add_or_remove_broker(self, _node):
        cluster, node = self.cluster, self.cluster.nodes[EXTRA_NODE]
        if EXTRA_NODE in cluster.members:
            cluster.run("cluster", "reassign", "--drain", EXTRA_NODE, "--no-wait")
            yield
            self.remove_extra_node()
        else:
            shutil.rmtree(node.directory, ignore_errors=True)
            node.start()
            cluster.members.append(EXTRA_NODE)
            time.sleep(4)
            cluster.run("cluster", *self.random.choice([("reassign", "--no-wait"), ("balancer", "unpin", "--all")]))
            yield

    def remove_extra_node(self):
        def decommission():
            done = self.cluster.run("cluster", "decommission", EXTRA_NODE)
            # A topic may have been deleted while this node was its only in-sync replica.
            if needed := re.search(r'only copy of records of the deleted topic "(.*?)"', done.stderr):
                self.cluster.run("topic", "purge", needed[1])
            return done.returncode == 0

        until("the extra node to be drained", decommission)
        self.cluster.nodes[EXTRA_NODE].stop()
        self.cluster.members.remove(EXTRA_NODE)
        until("the extra node to be unregistered", decommission)
