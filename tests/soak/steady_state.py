"""With `--retention`, the cluster holds a constant amount of data, so growing memory means a leak."""

import time

from clients import SETTINGS
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from history import APPEND_ONLY
from report import TIMEOUT
from tools import JOBS

# HISTORY_BYTES_MAX in coordinator/src/state.rs. The test's own changes would need hours to reach it.
METADATA_HISTORY_BYTES = 16 << 20
# Records are deleted in whole segments, and a fault can delay that.
DELETION_DELAY_SECONDS = 120


def defaults(retention):
    """Returns the cluster-wide settings that remove unused state after `retention` seconds."""
    return {} if not retention else {
        "producer.id.expiration.ms": retention * 1000,
        "offsets.retention.minutes": max(retention // 60, 1),
        "offsets.retention.check.interval.ms": 60_000,
    }


def prepare(cluster, retention):
    for topic in APPEND_ONLY:
        cluster.insist("topic", "alter", topic, f"--set=retention.ms={retention * 1000}")
    # Its few records are counted at the end, so they stay, in one segment.
    cluster.insist("topic", "alter", JOBS, "--set=segment.ms=86400000")
    fill_metadata_history(cluster)


def fill_metadata_history(cluster):
    """Changes a long setting until the coordinators retain as many metadata records as they may.

    The Raft entries of these changes stay in memory until the second snapshot, which frees 17 MiB.
    """
    topic, admin = "filler", AdminClient(SETTINGS)
    cluster.insist("topic", "create", topic, "-p1", "-r3", "--if-not-exists")
    values = [",".join([f"0:{broker}"] * 400) for broker in (1, 2)]
    for turn in range(METADATA_HISTORY_BYTES // len(values[0]) + 1):
        change = ConfigEntry("leader.replication.throttled.replicas", values[turn % 2],
                             incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", topic, incremental_configs=[change])
        admin.incremental_alter_configs([resource])[resource].result(TIMEOUT)
    cluster.insist("topic", "delete", topic, "--if-exists")


def check_deletion(cluster, report, recorded):
    """Reports the partitions that still have records that expired long ago."""
    deadline = time.time() - recorded.retention - DELETION_DELAY_SECONDS
    for it in cluster.describe(APPEND_ONLY):
        timestamps = recorded.timestamps[it["topic"], it["partition"]]
        report.counts["offsets deleted by retention"] += it["start_offset"]
        if any(offset >= it["start_offset"] and at < deadline for offset, at in timestamps.items()):
            report.anomaly("expired records are not deleted", it)
