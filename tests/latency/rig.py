"""Brokers, clients and devices for tests/latency/causes.py."""

import contextlib
import json
import os
import pathlib
import signal
import struct
import subprocess
import threading
import time

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka_wire import Connection, compact, text
from launcher import Node, free_address

TOPIC = "victims"


class Skipped(Exception):
    """The machine cannot plant this cause."""


def batch(value, codec=0, producer=(-1, -1)):
    """A record batch with one record. It is transactional if `producer` is given."""
    in_transaction = producer[0] >= 0
    builder = DefaultRecordBatchBuilder(
        magic=2, compression_type=codec, is_transactional=in_transaction, producer_id=producer[0],
        producer_epoch=producer[1], base_sequence=0 if in_transaction else -1, batch_size=1 << 30)
    builder.append(0, int(time.time() * 1000), b"key", value, [])
    return bytes(builder.build())


def produce(topic, records, transactional_id=None):
    head = text(transactional_id) if transactional_id else struct.pack(">h", -1)
    body = head + struct.pack(">hii", -1, 30_000, 1) + text(topic)
    return 0, 7, body + struct.pack(">iii", 1, 0, len(records)) + records


class Broker(Node):
    """A broker with one shard. The first one of a cluster also runs the coordinator."""

    def __init__(self, rig, settings, wrapper, directory):
        self.id = len(rig.brokers) + 1
        self.kafka, self.admin = free_address(), free_address()
        config = rig.dir / f"{self.id}.toml"
        config.write_text(f"scrub-hours = 0\nslow-request-ms = {rig.slow_ms}\n{settings}")
        role = ["dev", "--coordinator", rig.coordinator]
        if self.id > 1:
            role = ["broker", "--id", str(self.id), "--coordinators", rig.coordinator]
        addresses = {"kafka": self.kafka, "native": free_address(), "admin": self.admin}
        program, *arguments = [
            *wrapper, rig.binary, *role, "--dir", directory or rig.dir / f"data-{self.id}", "--shards", "1",
            "--io", rig.io, "--config", config, *(f"--{name}={address}" for name, address in addresses.items())]
        super().__init__(program, arguments, rig.dir / f"{self.id}.log")
        rig.cleanup.callback(self.kill)
        self.start()
        self.await_ready()

    def inspect(self, query, **parameters):
        body = b"\0" + compact(query) + compact(json.dumps(parameters)) + b"\0"
        response = Connection(self.kafka).call(10100, 0, body)
        # The report follows ten bytes at most, of which the last ones are its length.
        start = 8 + next(at for at in range(4) if response[8 + at] < 0x80) + 1
        return json.loads(response[start:-1])

    def stop_for(self, seconds):
        self.process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            self.process.send_signal(signal.SIGCONT)


class Rig:
    """One row's processes and mounts. `cleanup` ends them."""

    def __init__(self, binary, io, directory, cleanup):
        self.binary, self.io, self.dir, self.cleanup = binary, io, pathlib.Path(directory), cleanup
        self.coordinator, self.brokers = free_address(), []
        # The setting slow-request-ms, and the latencies that clients have measured, in ms.
        self.slow_ms, self.measured, self.began = 20, [], 0

    def broker(self, settings='journal = "64MiB"', wrapper=(), directory=None):
        self.brokers.append(Broker(self, settings, wrapper, directory))
        return self.brokers[-1]

    def topic(self, name=TOPIC, replicas=(1,), **config):
        admin = AdminClient({"bootstrap.servers": self.brokers[0].kafka, "log_level": 3})
        config = {key.replace("_", "."): str(value) for key, value in config.items()}
        topic = NewTopic(name, 1, replica_assignment=[list(replicas)], config=config)
        admin.create_topics([topic])[name].result()

    def begin(self):
        """Starts the window that is examined, at a whole second."""
        time.sleep(1.3)
        time.sleep(1.05 - time.time() % 1)
        self.measured.clear()
        self.began = int(time.time() * 1e6)

    @contextlib.contextmanager
    def timed(self):
        since = time.monotonic()
        yield
        self.measured.append((time.monotonic() - since) * 1e3)

    @contextlib.contextmanager
    def victims(self, count=4, size=100, pause=0.003):
        """librdkafka producers that each send one record at a time while the block runs."""
        def write(producer):
            while not done.wait(pause):
                producer.produce(TOPIC, bytes(size), on_delivery=delivered)
                producer.flush()

        def delivered(error, message):
            self.measured.append(float("inf") if error else message.latency() * 1e3)

        config = {"bootstrap.servers": self.brokers[0].kafka, "client.id": "victim",
                  "linger.ms": 0, "socket.nagle.disable": True, "enable.metrics.push": False}
        done, producers = threading.Event(), [Producer(config) for _ in range(count)]
        for producer in producers:
            producer.produce(TOPIC, b"first")
            producer.flush()
        self.begin()
        threads = [threading.Thread(target=write, args=[producer]) for producer in producers]
        for thread in threads:
            thread.start()
        try:
            time.sleep(0.05)
            yield
            time.sleep(0.05)
        finally:
            done.set()
            for thread in threads:
                thread.join()

    def spawn(self, *command):
        process = subprocess.Popen(command)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def mount(self, at, image=None, size="1G"):
        """Mounts a new ext4 file system on a loop device."""
        image = image or self.dir / f"{at.name}.img"
        at.mkdir(parents=True, exist_ok=True)
        require("truncate", "-s", size, image)
        require("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
        require("mount", "-o", "loop", image, at)
        self.cleanup.callback(subprocess.run, ["umount", "--lazy", at])
        os.rmdir(at / "lost+found")
        return at

    def stallable_device(self, at):
        """Mounts a file system whose device stalls while the returned directory is frozen."""
        backing = self.mount(self.dir / "backing")
        self.mount(at, backing / "disk.img", "800M")
        return backing


def require(*command):
    try:
        subprocess.run(command, check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise Skipped(f"{command[0]} does not work here") from error


@contextlib.contextmanager
def frozen(directory):
    require("fsfreeze", "--freeze", directory)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", directory], check=True)
