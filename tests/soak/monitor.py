"""Watches the node processes, and collects diagnostics when the clients stall."""

import contextlib
import os
import re
import sys
import threading
import traceback
from collections import Counter, defaultdict, namedtuple
from http.client import HTTPException
from statistics import median_low

from cluster import ADMIN_PORT, address
from history import GROUPS
from launcher import http_get
from readers import PIPELINE

SAMPLE_INTERVAL = 5

# A broker keeps the files of existing segments open, up to a limit, so their number follows the
# data. `descriptors` counts all others, including those of deleted segments.
# `broker_mib` and `services_mib` are the parts of `resident_mib` that the two processes allocated.
# `pool_mib` is the part of `broker_mib` that holds the log cache and the I/O buffers.
Sample = namedtuple("Sample", "seconds pid resident_mib broker_mib services_mib pool_mib "
                              "descriptors segment_files threads metadata_bytes")
SEGMENT_FILE = re.compile(r"/topics/.*\.(log|index)$")


def open_files(pid):
    """Returns what each descriptor of a process refers to."""
    files = []
    for descriptor in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):
            files.append(os.readlink(f"/proc/{pid}/fd/{descriptor}"))
    return files


def pool_mib(node):
    """Returns the size of a node's buffer pools, or 0 if a fault prevents a response."""
    try:
        page = http_get(f"{address(node.id)}:{ADMIN_PORT}", "/metrics", timeout=1)
    except (OSError, HTTPException):
        return 0
    return sum(map(float, re.findall(r"^corelog_pool_(?:used|free)_bytes\S* (\S+)", page, re.M))) / 2**20


class Monitor(threading.Thread):
    """Samples each node's resources into resources.csv, and reports a node that exits by itself."""

    def __init__(self, cluster, report):
        super().__init__(name="monitor", daemon=True)
        self.cluster, self.report = cluster, report
        self.samples, self.stopping, self.exited = defaultdict(list), threading.Event(), set()

    def run(self):
        with open(self.cluster.work / "resources.csv", "w", buffering=1) as file:
            print("node", *Sample._fields, sep=",", file=file)
            while not self.stopping.wait(SAMPLE_INTERVAL):
                metadata_bytes = self.metadata_bytes()
                for node in self.cluster.nodes.values():
                    if sample := self.sample(node, metadata_bytes):
                        self.samples[node.id].append(sample)
                        print(node.id, *sample, sep=",", file=file)

    def metadata_bytes(self):
        """Returns the size of a backup of the metadata, or 0 if a fault prevents one."""
        file = self.cluster.work / "metadata.backup"
        file.unlink(missing_ok=True)
        self.cluster.run("cluster", "backup", file, timeout=SAMPLE_INTERVAL)
        return file.stat().st_size if file.exists() else 0

    def sample(self, node, metadata_bytes):
        process = node.process
        if process is None:
            return None
        if process.poll() is not None:
            if node.is_wanted and node.process is process and process not in self.exited:
                self.exited.add(process)
                self.report.anomaly("node exited", f"node {node.id} with {process.returncode}")
            return None
        try:
            files, threads = open_files(process.pid), len(os.listdir(f"/proc/{process.pid}/task"))
            segment_files = sum(1 for it in files if SEGMENT_FILE.search(it))
            memory = map(round, (node.resident_mib(), node.anonymous_mib(), node.services_mib(), pool_mib(node)))
            return Sample(round(self.report.seconds()), process.pid, *memory,
                          len(files) - segment_files, segment_files, threads, metadata_bytes)
        # A fault has just ended the process.
        except (OSError, TypeError):
            return None

    def print_resources(self):
        """Prints each node's peaks, and the medians in each quarter of its longest-running process."""
        for node_id, samples in sorted(self.samples.items()):
            ((pid, _),) = Counter(it.pid for it in samples).most_common(1)
            longest = [it for it in samples if it.pid == pid]
            quarters = [longest[len(longest) * it // 4:len(longest) * (it + 1) // 4] for it in range(4)]
            print(f"node {node_id}, whose longest process ran {longest[-1].seconds - longest[0].seconds} s:")
            for field in Sample._fields[2:]:
                medians = [median_low([value for it in part if (value := getattr(it, field))] or [0]) for part in quarters]
                print(f"  {field}: {medians} by quarter, at most {max(getattr(it, field) for it in samples)}")

    def check_logs(self):
        """Reports panics, and counts the distinct warnings and errors in warnings.txt."""
        distinct = Counter()
        for node in *self.cluster.nodes.values(), self.cluster.extra_coordinator:
            for line in node.log.read_text(errors="replace").splitlines() if node.process else ():
                if "panicked" in line:
                    self.report.anomaly("panic", f"{node.log.stem}: {line}")
                elif found := re.search(r" (WARN|ERROR) .*?(?= \w+=|$)", line):
                    distinct[re.sub(r"\d+", "N", found[0])] += 1
        lines = (f"{count:6}{line}\n" for line, count in sorted(distinct.items()))
        (self.cluster.work / "warnings.txt").write_text("".join(lines))


def write_diagnostics(cluster):
    """Saves what shows whether the cluster or a client has stalled. Returns the file's path."""
    commands = ["cluster health", "cluster describe", "topic list", "transaction list",
                "transaction hanging --older-than 30s", "clients",
                *(f"group describe {it}" for it in (*GROUPS, "share", PIPELINE)),
                f"debug bundle --output {cluster.work}/bundle.tar.gz"]
    path = cluster.work / "stall.txt"
    with open(path, "w") as file:
        frames = sys._current_frames()
        for thread in threading.enumerate():
            if frame := frames.get(thread.ident):
                print(f"--- thread {thread.name}", file=file)
                traceback.print_stack(frame, limit=4, file=file)
        for command in commands:
            done = cluster.run(*command.split())
            print(f"--- corelog {command}\n{done.stdout}{done.stderr}", file=file)
    return path
