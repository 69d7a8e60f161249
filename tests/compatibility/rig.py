"""The processes, brokers and topics of one row."""

import contextlib
import os
import re
import signal
import subprocess
import time
from dataclasses import dataclass
from typing import Callable

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from launcher import ANY_PORT, TARGET, Node, find_binary, free_port

TOOLS = TARGET / "tools"
SMALL_JVM = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
TIMEOUT_SECONDS = 240
PARTITIONS = 3
# The value of the aborted records in each input topic. It is not one of the expected numbers.
ABORTED = "-1"


class Failure(Exception):
    """A check of a row has failed."""


@dataclass
class Row:
    """A row of the table. `run(rig, guarantee)` returns the text of the result or raises."""

    name: str
    title: str
    needs: tuple[str, ...]  # The names of stamps that ci/tools writes.
    work: str
    guarantee: str
    run: Callable


def client_settings(bootstrap, more=()):
    return {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 200, "log_level": 0,
            **dict(more)}


def jar_version(directory, artifact):
    """Returns the version in the file name of an installed jar."""
    (jar,) = directory.glob(f"{artifact}-[0-9]*.jar")
    return jar.stem.removeprefix(f"{artifact}-")


def printed(pattern, *command, **options):
    """Runs a command and returns the first group of `pattern` in its output."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                          timeout=TIMEOUT_SECONDS, **options)
    if found := re.search(pattern, done.stdout):
        return found[1]
    raise Failure(f"{command[0]} printed {done.stdout!r}")


class Rig(contextlib.ExitStack):
    """Owns the directory `work` and stops everything that the row has started."""

    def __init__(self, work):
        super().__init__()
        self.work = work
        self.version = "unknown"
        self.processes = {}

    def write(self, name, text):
        (self.work / name).write_text(text)
        return self.work / name

    def properties(self, name, settings):
        return self.write(name, "".join(f"{key}={value}\n" for key, value in settings.items()))

    def spawn(self, name, *command, stop=signal.SIGKILL, **options):
        """Starts a process that must run until the row ends. Its output goes to NAME.log."""
        with open(self.work / f"{name}.log", "ab") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, **options}
            process = subprocess.Popen(command, stderr=log, cwd=self.work, text=True,
                                       start_new_session=True, **options)
        self.processes[name] = process

        @self.callback
        def _stop():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, stop)
            process.wait()

        return process

    def java(self, name, heap, class_path, *arguments):
        """Starts a JVM. `class_path` has entries relative to TOOLS."""
        return self.spawn(name, "java", f"-Xmx{heap}", *SMALL_JVM, f"-Djava.io.tmpdir={self.work}",
                          "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp",
                          ":".join(str(TOOLS / entry) for entry in class_path), *arguments)

    def wait(self, what, poll):
        """Returns the first true result of `poll`. Fails on a timeout or if a process exits."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not (result := poll()):
            for name, process in self.processes.items():
                if process.poll() is not None:
                    raise Failure(f"{name} exited with {process.returncode} before {what}")
            if time.monotonic() > deadline:
                raise Failure(f"timeout before {what}")
            time.sleep(0.1)
        return result

    def await_log(self, name, pattern):
        log = self.work / f"{name}.log"
        return self.wait(f"{name} was ready",
                         lambda: re.search(pattern, log.read_text(errors="replace"), re.M))

    def print_logs(self):
        for log in sorted(self.work.rglob("*.log")):
            if log.parent in (self.work, self.work / "kafka"):
                lines = log.read_text(errors="replace").splitlines()[-15:]
                print(f"--- {log}", *(line[:300] for line in lines), sep="\n")

    def node(self, name, *arguments):
        """Returns a Corelog process that has not been started. Its address is the same each time."""
        bootstrap = f"127.0.0.1:{free_port()}"
        node = Node(find_binary("release"), [
            *arguments, "--dir", str(self.work / name), "--kafka", bootstrap,
            "--native", f"127.0.0.1:{free_port()}", "--admin", ANY_PORT,
            "--registry", "off", "--console", "off", "--memory", "64MiB",
        ], self.work / f"{name}.log")
        node.bootstrap = bootstrap
        self.callback(node.kill)
        return node

    def broker(self):
        """Starts a standalone broker with default settings."""
        node = self.node("corelog", "dev", "--shards", "2")
        node.start()
        node.await_ready()
        return node


def create_topic(bootstrap, name, settings=(), replicas=1):
    admin = AdminClient(client_settings(bootstrap))
    topic = NewTopic(name, PARTITIONS, replicas, config=dict(settings))
    admin.create_topics([topic], request_timeout=TIMEOUT_SECONDS)[name].result()


class InputTopic:
    """Creates a topic that starts with an aborted transaction, and writes numbers to it."""

    def __init__(self, bootstrap, name, encode=str, settings=()):
        create_topic(bootstrap, name, settings)
        self.name, self.encode, self.errors = name, encode, []
        aborting = Producer(client_settings(bootstrap, {"transactional.id": "aborted"}))
        aborting.init_transactions(TIMEOUT_SECONDS)
        aborting.begin_transaction()
        for partition in range(PARTITIONS):
            aborting.produce(name, ABORTED, partition=partition)
        aborting.flush(TIMEOUT_SECONDS)
        aborting.abort_transaction(TIMEOUT_SECONDS)
        self.producer = Producer(client_settings(bootstrap, {
            "enable.idempotence": True,
            "on_delivery": lambda error, _: error and self.errors.append(error),
        }))

    def send(self, numbers):
        for number in numbers:
            self.producer.produce(self.name, self.encode(number), partition=number % PARTITIONS)
        if self.producer.flush(TIMEOUT_SECONDS) or self.errors:
            raise Failure(f"the input was not acknowledged: {self.errors[:1]}")


class OutputTopic:
    """Creates a topic and reads its committed records, with the time at which each was appended."""

    def __init__(self, rig, bootstrap, name, decode=int):
        create_topic(bootstrap, name, {"message.timestamp.type": "LogAppendTime"})
        self.decode, self.arrivals = decode, []
        self.consumer = Consumer(client_settings(bootstrap, {
            "group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error",
            "isolation.level": "read_committed",
        }))
        rig.callback(self.consumer.close)
        self.consumer.assign([TopicPartition(name, index, 0) for index in range(PARTITIONS)])

    def read(self):
        for record in self.consumer.consume(100_000, 0.1):
            if record.error():
                raise Failure(f"the output cannot be read: {record.error()}")
            self.arrivals.append((self.decode(record.value()), record.timestamp()[1]))
        return self.arrivals


def await_commits(rig, bootstrap, group, topic):
    """Waits until the committed offsets of `group` are the end offsets of `topic`."""
    partitions = [TopicPartition(topic, index) for index in range(PARTITIONS)]
    settings = client_settings(bootstrap, {"group.id": group, "enable.auto.commit": False})
    with contextlib.closing(Consumer(settings)) as consumer:
        ends = [consumer.get_watermark_offsets(it, TIMEOUT_SECONDS)[1] for it in partitions]
        rig.wait(f"the group {group} reached the offsets {ends}", lambda: ends == [
            it.offset for it in consumer.committed(partitions, TIMEOUT_SECONDS)])
