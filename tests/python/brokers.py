"""Starts the two brokers under comparison, each with a JVM that runs Kafka's tools."""

import re
import signal
import subprocess
import threading
import time

from kafka_wire import serves
from launcher import TARGET, Node, find_binary, free_port

JAVA = TARGET / "tools/java"
SMALL_JVM = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
# A cluster id must be the base64 form of 16 bytes; any will do.
CLUSTER_ID = "Y29yZWxvZy1yZWZlcmVuYw"
READY_SECONDS = 300
RESPONSE_SECONDS = 120

# Settings for both brokers, by their Kafka names.
SETTINGS = {
    "offsets.topic.replication.factor": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "offsets.topic.num.partitions": 4,
    "group.initial.rebalance.delay.ms": 0,
    "log.retention.hours": 240,
}

# The tools do not authenticate, so the anonymous principal must be a super user.
SUPER_USER = "User:ANONYMOUS"


def kafka_settings(address, controller, directory):
    """Returns the settings with which Apache Kafka runs as a single node."""
    return {
        "process.roles": "broker,controller",
        "node.id": 1,
        "controller.quorum.voters": f"1@{controller}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{address},CONTROLLER://{controller}",
        "advertised.listeners": f"PLAINTEXT://{address}",
        "log.dirs": directory,
        "offsets.topic.replication.factor": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
    }


def format_kafka(file, settings):
    """Writes Kafka's `settings` to `file`, and formats the data directory that they name."""
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    done = subprocess.run([*SMALL_JVM, "-cp", f"{JAVA}/kafka/*", "kafka.tools.StorageTool", "format",
                           "--cluster-id", CLUSTER_ID, "--config", file], capture_output=True, text=True)
    if done.returncode != 0:
        raise SystemExit(f"Kafka's data directory could not be formatted:\n{done.stderr}")


def await_serving(name, process, address, log):
    """Waits until a broker serves requests. Exits with the end of its log if it does not."""
    deadline = time.monotonic() + READY_SECONDS
    while not serves(address):
        if process.poll() is not None or time.monotonic() > deadline:
            raise SystemExit(f"{name} did not start:\n{log.read_text(errors='replace')[-3000:]}")
        time.sleep(0.1)


class Broker:
    """A broker on loopback with its own directory, and the JVM that runs the tools against it.

    `settings` are added to SETTINGS.
    """

    def __init__(self, name, work, settings=None):
        self.settings = SETTINGS | (settings or {})
        self.name, self.work = name, work / name
        self.work.mkdir()
        self.port, self.second, self.third = free_port(), free_port(), free_port()
        self.bootstrap = f"127.0.0.1:{self.port}"
        self.data = self.work / "data"
        self.processes, self.stopped = [], False

    def spawn(self, command, log, **pipes):
        with open(self.work / log, "ab") as errors:
            return self.track(subprocess.Popen(command, stderr=errors, cwd=self.work, **pipes))

    def track(self, process):
        """Registers a process for `stop`, which another thread may already have called."""
        self.processes.append(process)
        if self.stopped:
            self.stop()
            raise SystemExit(f"{self.name} is stopped")
        return process

    def start_broker(self):
        await_serving(self.name, self.launch(), self.bootstrap, self.work / "broker.log")

    def start(self):
        self.start_broker()
        # Turn logging off, so that it does not mix with the output under comparison.
        classes = f"{JAVA}/classes:{JAVA}/kafka/*"
        self.tools = self.spawn(
            [*SMALL_JVM, "-Dorg.apache.logging.log4j.level=OFF", "-cp", classes, "Tools", self.bootstrap],
            "tools.log", stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def run_tool(self, *words):
        """Runs a command of Tools.java and returns its exit code and output."""
        # Kill the JVM if a tool hangs.
        watch = threading.Timer(RESPONSE_SECONDS, self.tools.kill)
        watch.start()
        try:
            self.tools.stdin.write(("\t".join(words) + "\n").encode())
            self.tools.stdin.flush()
            head = self.tools.stdout.readline().split()
            return int(head[0]), self.tools.stdout.read(int(head[1])).decode()
        except (OSError, IndexError):
            raise SystemExit(f"the tools JVM for {self.name} exited during: {' '.join(words)}") from None
        finally:
            watch.cancel()

    def stop(self):
        self.stopped = True
        for process in reversed(self.processes):
            if process.poll() is None:
                process.send_signal(signal.SIGKILL)
                process.wait()

    def normalize(self, text):
        """Replaces this broker's ports and data directory in `text` with placeholders."""
        text = text.replace(str(self.data), "DIR")
        for port, word in (self.port, "PORT"), (self.second, "PORT2"), (self.third, "PORT3"):
            text = re.sub(rf"\b{port}\b", word, text)
        return text


class Kafka(Broker):
    def launch(self):
        settings = self.work / "server.properties"
        format_kafka(settings, {
            **kafka_settings(self.bootstrap, f"127.0.0.1:{self.second}", self.data),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": SUPER_USER,
            # Corelog limits this topic's replication factor to the number of brokers automatically.
            "share.coordinator.state.topic.replication.factor": 1,
            "share.coordinator.state.topic.min.isr": 1,
            **self.settings,
        })
        java = [*SMALL_JVM, "-Dorg.apache.logging.log4j.level=ERROR", "-cp", f"{JAVA}/kafka/*"]
        return self.spawn([*java, "kafka.Kafka", str(settings)], "broker.log", stdout=subprocess.DEVNULL)


class Corelog(Broker):
    def __init__(self, name, work, settings=None):
        super().__init__(name, work, settings)
        self.binary = find_binary("release")

    def launch(self):
        config = self.work / "corelog.toml"
        lines = [f'"{name}" = {value}\n' for name, value in self.settings.items()]
        authorization = f'authorization = "acl"\nsuper-users = ["{SUPER_USER}"]\n'
        config.write_text(authorization + "[defaults]\n" + "".join(lines))
        arguments = ["dev", "--dir", str(self.data), "--config", str(config), "--kafka", self.bootstrap,
                     "--native", f"127.0.0.1:{self.second}", "--admin", f"127.0.0.1:{self.third}",
                     "--shards", "2", "--memory", "64MiB"]
        node = Node(self.binary, arguments, self.work / "broker.log")
        node.start()
        return self.track(node.process)
