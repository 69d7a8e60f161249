"""A second cluster, of one broker, that mirrors the topics under test and is killed now and then."""

import json
import threading

import history
from clients import read_with_expired
from cluster import BOOTSTRAP
from launcher import DevBroker
from report import until

KILL_INTERVAL_SECONDS = 25


class Mirror(threading.Thread):
    def __init__(self, cluster, report, topics):
        super().__init__(daemon=True)
        self.cluster, self.report, self.topics, self.stopping = cluster, report, topics, threading.Event()
        self.launch()
        source = cluster.work / "source.toml"
        source.write_text(f'bootstrap = "{BOOTSTRAP}"\n')
        self.broker.run("link", "create", "soak", "--from", str(source), "--topics", "|".join(topics))

    def launch(self):
        flags = ["--shards", "1", "--memory", "64MiB", "--console", "off", "--registry", "off"]
        self.broker = DevBroker(self.cluster.binary, self.cluster.work / "mirror", flags, fresh=False)

    def run(self):
        while not self.stopping.wait(KILL_INTERVAL_SECONDS):
            self.broker.kill()
            self.launch()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.join()
        self.broker.kill()

    def has_caught_up(self):
        """Outages are longer than `delete.retention.ms`, so only a stale mirror may have stopped."""
        self.status = json.loads(self.broker.run("link", "status", "soak", "--json"))
        for topic in self.status["topics"]:
            if topic["state"] == "stale" and topic["name"] in history.COMPACTED:
                self.broker.run("link", "resync", "soak", topic["name"], "--yes")
        return self.status["lag_records"] == 0 and all(it["state"] == "mirroring" for it in self.status["topics"])

    def check(self, recorded):
        """Promotes the mirrors, and compares them with the source, whose writers have stopped."""
        self.stopping.set()
        self.join()
        until(lambda: f"the mirrors to catch up: {self.status}", self.has_caught_up)
        self.broker.run("link", "promote", "soak", "--quiet-period", "1s")
        logs = [read_with_expired(recorded, self.topics, {"bootstrap.servers": it})[0]
                for it in (BOOTSTRAP, self.broker.kafka)]
        if different := history.differences(*logs):
            self.report.anomaly("a mirror differs from its source", different)
        self.report.log(f"checked {sum(map(len, logs[1].values()))} mirrored records")
