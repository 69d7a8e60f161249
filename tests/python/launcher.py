"""Starts Corelog processes for the tests and benchmarks in Python, and reads their resource usage.

Failures raise SystemExit with a message, which ends the calling script.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
ANY_PORT = "127.0.0.1:0"
STOP_TIMEOUT_SECONDS = 60

_port_reservations = []
_without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def find_binary(profile):
    """Returns the absolute path of $CORELOG_BIN, or of the binary built with this Cargo profile."""
    binary = os.environ.get("CORELOG_BIN", str(TARGET / profile / "corelog"))
    found = shutil.which(binary)
    if found is None:
        sys.exit(f"{binary} does not exist; run cargo build --profile {profile} --package cli")
    return os.path.abspath(found)


def free_port():
    """Returns an unused five-digit loopback port, a different one on each call.

    The port is below the ephemeral range, so that no outgoing connection takes it before the
    server binds it. Like `free_port` of the Rust harness, this reserves it against concurrent tests
    with an abstract Unix socket, which the kernel releases when this process exits.
    """
    for port in range(12_000 + os.getpid() * 7 % 9_000, 30_000):
        reservation = socket.socket(socket.AF_UNIX)
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                reservation.bind(f"\0corelog-tests-port-{port}")
                probe.bind(("127.0.0.1", port))
            except OSError:
                reservation.close()
                continue
        _port_reservations.append(reservation)
        return port
    sys.exit("no free port")


def free_address():
    return f"127.0.0.1:{free_port()}"


def until(what, condition, seconds=180):
    """Polls until `condition` returns something true, and returns that."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            sys.exit(f"timed out after {seconds} s waiting until {what}")
        time.sleep(0.2)
    return result


def http_get(address, path, accept="*/*", timeout=30):
    """Returns the body of a response from `address` (host:port), bypassing any proxy."""
    request = urllib.request.Request(f"http://{address}{path}", headers={"Accept": accept})
    with _without_proxy.open(request, timeout=timeout) as response:
        return response.read().decode()


def http_json(url, body=None, method=None, timeout=30):
    """Returns a JSON response, bypassing any proxy. The default method is GET, or POST with `body`."""
    request = urllib.request.Request(url, body and json.dumps(body).encode(),
                                     {"Content-Type": "application/json"}, method=method)
    with _without_proxy.open(request, timeout=timeout) as response:
        return json.load(response)


def run_cli(binary, bootstrap, *arguments, check=True):
    """Runs a CLI command and returns its standard output. A failure exits unless `check` is off."""
    command = [binary, *arguments, "--bootstrap", bootstrap]
    done = subprocess.run(command, capture_output=True, text=True)
    if check and done.returncode != 0:
        sys.exit(f"corelog {' '.join(arguments)}: {done.stderr.strip()}")
    return done.stdout


class Node:
    """A broker or coordinator process that appends its stderr to `log`. It can be restarted."""

    def __init__(self, binary, arguments, log):
        self.binary, self.arguments, self.log = binary, arguments, log
        self.process = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        """Starts the process without waiting, because the nodes of a cluster need each other."""
        with self.log.open("ab") as log:
            self.started = time.monotonic()
            self.process = subprocess.Popen(
                [self.binary, *self.arguments], stdout=subprocess.PIPE, stderr=log, text=True)
        self.pid = self.process.pid

    def await_ready(self):
        """Waits for the ready line, and sets `ready_line` and `ready_seconds`."""
        self.ready_line = self.process.stdout.readline().strip()
        self.ready_seconds = time.monotonic() - self.started
        if not self.ready_line.startswith("ready"):
            self.kill()
            log = self.log.read_text(errors="replace")[-3000:]
            sys.exit(f"corelog {self.arguments[0]} did not start; {self.log} ends with:\n{log}")

    def ready_field(self, name):
        """Returns a field of the ready line, such as the "kafka" address or the "io" backend."""
        return re.search(rf"\b{name} ([^,\s]+)", self.ready_line)[1]

    def metrics(self):
        """Returns the metrics page. The node needs the attribute `admin`, its admin address."""
        return http_get(self.admin, "/metrics")

    def metric(self, name):
        """Returns the sum of a metric's series."""
        return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)", self.metrics(), re.M)))

    def stop(self):
        """Sends SIGTERM and waits. Kills a process that does not shut down in time."""
        if self.process is not None:
            self.process.terminate()
            try:
                self.process.wait(STOP_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                print(f"process {self.pid} did not shut down; killing it", file=sys.stderr)
                self.kill()

    def kill(self):
        """Sends SIGKILL and waits."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def cpu_seconds(self):
        """Returns the user plus system CPU time since the start."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def children(self):
        """Returns the ids of the child processes: the services process, while it runs."""
        listed = subprocess.run(["pgrep", "-P", str(self.pid)], capture_output=True, text=True)
        return [int(it) for it in listed.stdout.split()]

    def resident_mib(self):
        """Includes the services process, without the pages of the binary, which both share."""
        return self._proc_field("status", "VmRSS") / 1024 + self.services_mib()

    def anonymous_mib(self):
        """The broker's resident memory without the pages of the binary, which the kernel can drop."""
        return self._proc_field("status", "RssAnon") / 1024

    def services_mib(self):
        """Like `anonymous_mib`, for the services process."""
        return sum(self._proc_field("status", "RssAnon", it) for it in self.children()) / 1024

    def peak_resident_mib(self):
        return self._proc_field("status", "VmHWM") / 1024

    def reset_peak_resident(self):
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def _proc_field(self, file, name, pid=None):
        text = Path(f"/proc/{pid or self.pid}/{file}").read_text()
        return int(re.search(rf"^{name}:\s+(\d+)", text, re.M)[1])


class DevBroker(Node):
    """A running `corelog dev` broker on ephemeral ports, with its files in the directory `work`.

    `flags` are additional arguments and `settings` is the text of the configuration file. `work`
    is emptied first unless `fresh` is off.
    """

    def __init__(self, binary, work, flags, settings="", fresh=True):
        if fresh:
            shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True, exist_ok=True)
        config = work / "corelog.toml"
        config.write_text(settings)
        arguments = ["dev", "--config", str(config), "--dir", str(work / "data"), *flags]
        arguments += ["--kafka", ANY_PORT, "--native", ANY_PORT, "--admin", ANY_PORT]
        super().__init__(binary, arguments, work / "log")
        self.start()
        self.await_ready()
        self.kafka, self.admin = self.ready_field("kafka"), self.ready_field("admin")

    def run(self, *arguments, check=True):
        """Runs a CLI command against this broker; see `run_cli`."""
        return run_cli(self.binary, self.kafka, *arguments, check=check)


class Cluster:
    """Coordinators and brokers with new directories in `work`. They run inside a `with` block.

    `brokers` has the additional flags of each broker. The attributes `coordinators` and `brokers`
    map ids from 1 to nodes. A node has a `directory` and an `admin` address, and a broker also a
    `kafka` address; they stay the same when it restarts.
    """

    def __init__(self, binary, work, brokers, coordinators=1):
        self.binary, self.work = binary, work
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True)
        listen = {number: free_address() for number in range(1, coordinators + 1)}
        self.quorum = ",".join(f"{number}@{address}" for number, address in listen.items())
        self.coordinators = {number: self._node("coordinator", number, "--listen", address, "--quorum", self.quorum)
                             for number, address in listen.items()}
        self.brokers = {}
        for number, flags in enumerate(brokers, 1):
            kafka = free_address()
            self.brokers[number] = self._node("broker", number, "--coordinators", ",".join(listen.values()),
                                              "--kafka", kafka, "--native", free_address(), *flags)
            self.brokers[number].kafka = kafka
        self.nodes = [*self.coordinators.values(), *self.brokers.values()]
        self.bootstrap = ",".join(it.kafka for it in self.brokers.values())

    def _node(self, role, number, *flags):
        directory, admin = self.work / f"{role}-{number}", free_address()
        arguments = [role, "--id", number, "--dir", directory, "--admin", admin, *flags]
        node = Node(self.binary, [str(it) for it in arguments], directory.with_suffix(".log"))
        node.directory, node.admin = directory, admin
        return node

    def __enter__(self):
        try:
            for step in Node.start, Node.await_ready:
                for node in self.nodes:
                    step(node)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for node in reversed(self.nodes):
            node.kill()

    def run(self, *arguments, check=True):
        """Runs a CLI command against the cluster; see `run_cli`."""
        return run_cli(self.binary, self.bootstrap, *map(str, arguments), check=check)
