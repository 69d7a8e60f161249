"""Ends a run with the loss of every disk, and restores a new cluster from the object store."""

import json
import shutil
import time
from contextlib import closing

import history
from clients import SETTINGS, consumer, read_to_end
from cluster import DEFAULTS, QUORUM
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from history import APPEND_ONLY, COMPACTED, GROUPS, OUTPUT, partitions_of
from report import TIMEOUT, until

TIERED = {it: APPEND_ONLY[it] for it in ("tiered", OUTPUT)}
# The other topics are restored without their records.
STORED = {**TIERED, **COMPACTED}
PARTITIONS = partitions_of({**APPEND_ONLY, **COMPACTED})
# A group whose offsets are below the log start.
BEHIND = "behind"
# Users need a backup key, which these nodes do not have.
NOT_BACKED_UP = ("the state of share group ", "user ")
BACKUP_INTERVAL_SECONDS = DEFAULTS["remote.log.manager.task.interval.ms"] / 1000


def committed_offsets():
    """Returns the offset of each group in each partition in which it has one."""
    offsets = {}
    for group in *GROUPS, BEHIND:
        with closing(consumer(group)) as client:
            for it in client.committed([TopicPartition(*it) for it in PARTITIONS], TIMEOUT):
                if it.offset >= 0:
                    offsets[group, (it.topic, it.partition)] = it.offset
    return offsets


def prepare(cluster):
    """Deletes some records, and waits until the store has the others. Returns what must be restored."""
    for topic in TIERED:
        cluster.insist("topic", "alter", topic, "--set=retention.ms=-1")
    cluster.insist("cluster", "config", "--set=remote.log.snapshot.interval.ms=1000")
    cluster.insist("group", "reset", BEHIND, "--to=earliest", "--create", "--topic=tiered")
    admin = AdminClient(SETTINGS)
    middles = [TopicPartition("tiered", it["partition"], (it["start_offset"] + it["end_offset"]) // 2)
               for it in cluster.describe(["tiered"])]
    for deletion in admin.delete_records(middles).values():
        deletion.result(TIMEOUT)
    # The dry run knows the end offsets from the brokers' backups.
    time.sleep(2 * BACKUP_INTERVAL_SECONDS)

    def is_uploaded():
        done = cluster.run("tier", "restore", "--dry-run", "--json", *(f"--topic={it}" for it in STORED))
        lines = [json.loads(it) for it in done.stdout.splitlines()]
        return done.returncode == 0 and not any(it.get("missing") for it in lines)

    until("the last uploads", is_uploaded)
    return read_to_end(partitions_of(STORED))[0], committed_offsets()


def restore(cluster, report, logs, offsets):
    """Empties the stopped nodes, restores them, and compares them with the result of `prepare`."""
    for node in map(cluster.nodes.get, QUORUM):
        for path in node.log_dirs:
            shutil.rmtree(path)
        node.start()
    cluster.await_health()
    done = cluster.run("tier", "restore", "--json", timeout=TIMEOUT)
    left_out = json.loads((done.stdout.splitlines() or ["{}"])[-1]).get("left_out")
    if left_out is None or not all(it.startswith(NOT_BACKED_UP) for it in left_out):
        report.anomaly("tier restore", f"{left_out} {done.stderr}")
        return
    if different := history.differences(logs, read_to_end(partitions_of(STORED))[0]):
        report.anomaly("restored records differ", different)
    ranges = {(it["topic"], it["partition"]): (it["start_offset"], it["end_offset"])
              for it in cluster.describe({**APPEND_ONLY, **COMPACTED})}
    expected = {(group, it): max(min(offset, ranges[it][1]), ranges[it][0])
                for (group, it), offset in offsets.items()}
    if wrong := committed_offsets().items() ^ expected.items():
        report.anomaly("restored offsets differ", sorted(wrong))
    report.log(f"checked {sum(map(len, logs.values()))} restored records and {len(offsets)} offsets")
