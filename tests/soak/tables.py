"""Iceberg tables of the append-only topics, which the services of all nodes write."""

import json
import os
import subprocess

from clients import read_with_expired
from cluster import CATALOG_PORT, QUORUM, address
from history import APPEND_ONLY
from launcher import TARGET
from report import TIMEOUT, until

READER = """
import json, sys
from pyiceberg.catalog import load_catalog
table = load_catalog("lake", uri=sys.argv[1]).load_table("kafka." + sys.argv[2])
rows = table.scan(selected_fields=("kafka_partition", "kafka_offset")).to_arrow().to_pylist()
print(json.dumps(sorted(list(it.values()) for it in rows)))
"""


def enable(cluster):
    for topic in APPEND_ONLY:
        cluster.insist("topic", "alter", topic, "--set=iceberg.enable=true", "--set=iceberg.commit.interval.ms=2000",
                       "--set=iceberg.sweep.interval.ms=20000")


def check(cluster, report, recorded):
    """Compares the tables with their topics, whose writers have stopped."""
    def listed():
        return [json.loads(it) for it in cluster.run("table", "list", "--json").stdout.splitlines()]
    until(lambda: f"the tables to catch up: {listed()}", lambda: [it["lag"] for it in listed()] == [0] * len(APPEND_ONLY))
    logs, _ = read_with_expired(recorded, APPEND_ONLY)
    for topic in APPEND_ONLY:
        command = [TARGET / "tools/iceberg/venv/bin/python", "-c", READER, f"http://{address(QUORUM[0])}:{CATALOG_PORT}", topic]
        rows = json.loads(subprocess.check_output(command, timeout=TIMEOUT, env=os.environ | {"no_proxy": "*"}))
        expected = [[index, it.offset] for (name, index), log in sorted(logs.items()) if name == topic for it in log]
        if rows != expected:
            report.anomaly("a table differs from its topic", f"{topic}: {len(rows)} rows for {len(expected)} records")
        report.log(f"checked {len(rows)} rows of table {topic}")
