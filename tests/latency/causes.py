"""Plants each cause of slow requests on a real broker, and prints one row per cause and backend.

A row passes if the planted cause ranks first for 95 % of the requests that the clients found slow,
its time is within 20 % of what the clients measured, and its evidence names the right follower,
client or purpose. The result is only meaningful on an otherwise idle machine. Rows that need root,
loop devices, cgroups or two CPUs are skipped without them.
"""

import argparse
import contextlib
import os
import pathlib
import random
import re
import selectors
import socket
import struct
import sys
import tempfile
import threading
import time

from kafka_wire import Connection, fetch, text
from rig import TOPIC, Rig, Skipped, batch, frozen, produce, require

SPIN = "import sys, time\nend = time.monotonic() + float(sys.argv[1])\nwhile time.monotonic() < end: pass"
ROWS = {}


def row(cause):
    """Registers a function that plants `cause` and returns the evidence that it expects."""
    def register(plant):
        ROWS[plant.__name__.replace("_", "-")] = (cause, plant)
    return register


@row("device")
def device(rig):
    mount = rig.mount(rig.dir / "disk")
    rig.broker(directory=mount / "data")
    rig.topic()
    with rig.victims(), frozen(mount):
        time.sleep(0.8)


@row("device-shared")
def device_shared(rig):
    # A loop device stays slow for a moment after the stall.
    rig.slow_ms = 200
    backing = rig.stallable_device(rig.dir / "disk")
    broker = rig.broker('journal = "64MiB"\nmemory = "16MiB"', directory=rig.dir / "disk/data")
    rig.topic()
    rig.topic("old")
    reader, request = Connection(broker.kafka, "reader"), produce("old", batch(bytes(500_000)))
    for _ in range(80):
        reader.call(*request)
    with rig.victims(count=24, pause=0.02), frozen(backing):
        # Freezing blocks only writes. The read stalls if it is queued behind one of them.
        time.sleep(0.1)
        reader.send(*fetch("old", 0, 0))
        time.sleep(0.7)
    reader.receive()
    return {"purpose": "cold-read"}


def stall_the_flusher(rig, settings, size, stalls):
    """Stalls the device of the segments, but not that of the journal, until producers wait."""
    # The flusher catches up after the stall, which slows down the journal for a moment.
    rig.slow_ms = 200
    rig.broker(settings).process.terminate()
    rig.brokers.pop().process.wait()
    backing = rig.stallable_device(rig.dir / "data-1/topics")
    broker = rig.broker(settings)
    rig.topic()
    with rig.victims(count=3, size=size, pause=0), frozen(backing):
        deadline, count = time.monotonic() + 60, -1
        while count != len(rig.measured) and time.monotonic() < deadline:
            count = len(rig.measured)
            time.sleep(stalls)
    return broker


@row("journal-full")
def journal_full(rig):
    stall_the_flusher(rig, 'journal = "32MiB"', 100, 2)


@row("memory")
def memory(rig):
    stall_the_flusher(rig, 'journal = "64MiB"\nmemory = "16MiB"', 16_000, 1)


@row("interval")
def interval(rig):
    rig.broker('journal = "64MiB"\njournal-interval-ms = 150')
    rig.topic()
    with rig.victims():
        time.sleep(1.5)


@row("validation")
def validation(rig):
    broker = rig.broker()
    rig.topic()
    rig.topic("zipped", compression_type="gzip", compression_gzip_level=9)
    importer = Connection(broker.kafka, "importer")
    request = produce("zipped", batch(bytes(random.choices(b"acgt", k=200_000))))
    with rig.victims():
        for _ in range(3):
            with rig.timed():
                importer.call(*request)
            time.sleep(0.1)
    return {"text": "validate or compress"}


def occupy_the_shard(rig, variable):
    """Stalls the shard's thread for 0.4 s with `slow_getpeername.c`. No request does so reliably."""
    library, trigger = rig.dir / "slow_getpeername.so", rig.dir / "trigger"
    require("cc", "-std=gnu23", "-shared", "-fPIC", "-o", library, pathlib.Path(__file__).with_name("slow_getpeername.c"))
    broker = rig.broker(wrapper=["env", f"LD_PRELOAD={library}", f"{variable}={trigger}"])
    rig.topic()
    with rig.victims():
        trigger.touch()
        with Connection(broker.kafka):
            time.sleep(1)
    return {"text": "accept"}


@row("core-held")
def core_held(rig):
    return occupy_the_shard(rig, "SPIN_FILE")


@row("core-busy")
def core_busy(rig):
    broker = rig.broker('journal = "64MiB"')
    rig.topic()
    connections = [Connection(broker.kafka) for _ in range(600)]
    # Find a Metadata request that takes about 0.2 ms, which is below a long poll.
    for count in (2 ** (step / 2) for step in range(30)):
        names = [text(f"absent-{number}") for number in range(int(count))]
        request = (3, 4, struct.pack(">i", len(names)) + b"".join(names) + b"\0")
        for _ in range(20):
            with rig.timed():
                connections[0].call(*request)
        if min(rig.measured[-20:]) > 0.2:
            break
    with selectors.DefaultSelector() as waiting, rig.victims(count=2):
        for connection in connections:
            connection.send(*request)
            waiting.register(connection.socket, selectors.EVENT_READ, time.monotonic())
        while waiting.get_map():
            for key, _ in waiting.select():
                rig.measured.append((time.monotonic() - key.data) * 1e3)
                waiting.unregister(key.fileobj)


@row("page-faults")
def page_faults(rig):
    return occupy_the_shard(rig, "FAULT_FILE")


def separate_cpus(rig):
    """Moves this process off one CPU and returns the command prefix that runs a program on it."""
    cpus = sorted(os.sched_getaffinity(0))
    if len(cpus) < 2:
        raise Skipped("needs two CPUs")
    os.sched_setaffinity(0, cpus[1:])
    rig.cleanup.callback(os.sched_setaffinity, 0, cpus)
    return ["taskset", "--cpu-list", str(cpus[0])]


@row("preempted")
def preempted(rig):
    require("chrt", "--fifo", "1", "true")
    on_cpu = separate_cpus(rig)
    rig.broker(wrapper=on_cpu)
    rig.topic()
    with rig.victims():
        rig.spawn(*on_cpu, "chrt", "--fifo", "1", sys.executable, "-c", SPIN, "0.4").wait()


@row("cpu-limit")
def cpu_limit(rig):
    root = pathlib.Path("/sys/fs/cgroup")
    is_v1 = (root / "cpu/cpu.cfs_quota_us").exists()
    group = root / ("cpu" if is_v1 else "") / f"corelog-latency-{os.getpid()}"

    def limit(micros):
        name, value = ("cpu.cfs_quota_us", f"{micros}") if is_v1 else ("cpu.max", f"{micros} 100000")
        (group / name).write_text(value)

    def remove():
        # Removing a cgroup fails with EBUSY until all of its killed processes have left it.
        deadline = time.monotonic() + 30
        while (group / "cgroup.procs").read_text() and time.monotonic() < deadline:
            time.sleep(0.05)
        group.rmdir()

    try:
        group.mkdir()
        rig.cleanup.callback(remove)
        limit(90_000)
        # Within its quota, the container takes precedence over other processes.
        (group / ("cpu.shares" if is_v1 else "cpu.weight")).write_text("262144" if is_v1 else "10000")
    except OSError as error:
        raise Skipped("cannot create a cgroup with a CPU quota") from error
    enter = ["sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "-"]
    rig.broker(wrapper=["chrt", "--other", "0", *enter])
    rig.topic()
    with rig.victims():
        limit(20_000)
        # Another process of the container uses up the quota, without displacing the shard.
        rig.spawn("chrt", "--idle", "0", *enter, sys.executable, "-S", "-c", SPIN, "1.5").wait()
        limit(90_000)


@row("paused")
def paused(rig):
    broker = rig.broker()
    rig.topic()
    with rig.victims():
        broker.stop_for(0.8)


def replicated(rig, follower_directory=None):
    rig.broker(), rig.broker(), rig.broker(directory=follower_directory)
    rig.topic(replicas=(1, 2, 3))
    return rig.brokers[2]


@row("follower")
def follower_stopped(rig):
    follower = replicated(rig)
    with rig.victims():
        follower.stop_for(0.8)
    return {"broker": 3, "text": "(paused)"}


@row("follower")
def follower_disk(rig):
    backing = rig.stallable_device(rig.dir / "disk")
    replicated(rig, rig.dir / "disk/data")
    with rig.victims(), frozen(backing):
        time.sleep(0.8)
    return {"broker": 3, "text": "whose journal write took"}


@row("quota")
def quota(rig):
    broker = rig.broker()
    rig.topic()
    entity = struct.pack(">ii", 1, 1) + text("client-id") + text("victim") + struct.pack(">i", 1)
    Connection(broker.kafka).call(49, 0, entity + text("producer_byte_rate") + struct.pack(">dbb", 1e4, 0, 0))
    with rig.victims(count=1, size=5000):
        time.sleep(3)
    return {"client_id": "victim", "text": "producer_byte_rate=10000"}


@row("transaction")
def transaction(rig):
    leader, coordinator = rig.broker(), rig.broker()
    rig.topic()
    connection, other = Connection(leader.kafka), Connection(coordinator.kafka)
    for attempt in range(600):
        name = f"ledger-{attempt}"
        connection.call(10, 1, text(name) + b"\1")
        # Only the id's coordinator accepts InitProducerId, once it has loaded its state.
        _, error, *producer = struct.unpack(">ihqh", other.call(22, 1, text(name) + struct.pack(">i", 60_000)))
        if error == 0:
            break
        time.sleep(0.05)
    partition = struct.pack(">i", 1) + text(TOPIC) + struct.pack(">ii", 1, 0)
    other.call(24, 1, text(name) + struct.pack(">qh", *producer) + partition)
    rig.begin()
    stop = threading.Thread(target=coordinator.stop_for, args=[0.8])
    stop.start()
    time.sleep(0.1)
    with rig.timed():
        connection.call(*produce(TOPIC, batch(b"entry", producer=producer), name))
    stop.join()
    return {"broker": 2}


@row("head-of-line")
def head_of_line(rig):
    connection = Connection(rig.broker().kafka)
    rig.topic()
    rig.begin()
    connection.send(*fetch(TOPIC, 0, 800))
    time.sleep(0.1)
    with rig.timed():
        connection.call(*produce(TOPIC, batch(b"behind")))
        connection.receive()
    return {"correlation_id": 1}


@row("client-slow")
def half_a_frame(rig):
    connection = Connection(rig.broker().kafka)
    rig.topic()
    frame = connection.frame(*produce(TOPIC, batch(bytes(1000))))
    rig.begin()
    with rig.timed():
        connection.socket.sendall(frame[:500])
        time.sleep(0.8)
        connection.socket.sendall(frame[500:])
        connection.receive()
    return {"text": "send the rest"}


@row("client-slow")
def not_reading(rig):
    connection = Connection(rig.broker().kafka)
    rig.topic(max_message_bytes=16 << 20)
    connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 << 10)
    connection.call(*produce(TOPIC, batch(bytes(8 << 20))))
    rig.begin()
    with rig.timed():
        connection.send(*fetch(TOPIC, 0, 0))
        time.sleep(1.5)
        connection.receive()
    return {"text": "read the response"}


@row("paused")
def loop_lag(rig):
    """The maximum of the loop lag must show a stall, and fall below the alert's 0.25 s again."""
    broker = rig.broker()
    rig.topic()
    lag = lambda: float(re.search(r"^corelog_loop_lag_max_seconds\S* (\S+)", broker.metrics(), re.M)[1])
    with rig.victims():
        broker.stop_for(2)
    after_stall, deadline = lag(), time.monotonic() + 90
    while lag() > 0.25 and time.monotonic() < deadline:
        time.sleep(2)
    assert after_stall > 0.25 >= lag(), f"loop lag {after_stall} s after the stall, {lag()} s at the end"


def slow_sends(summary, slow_ms):
    """The number of requests that spent more than `slow_ms` in the stage `send`."""
    sends = [it["latency"] for api in summary["apis"] for it in api["stages"] if it["stage"] == "send"]
    return sum(count for it in sends for micros, count in it["buckets"] if micros > slow_ms * 1000)


def judge(rig, cause, expected):
    """Compares the broker's reports with the clients' measurements."""
    time.sleep(0.3)
    broker = rig.brokers[0]
    summary = broker.inspect("latency-summary", from_unix_us=rig.began)
    causes = summary["causes"]
    incidents = broker.inspect("latency-incidents", from_unix_us=rig.began)["incidents"]
    planted = next((it for it in causes if it["cause"] == cause), {"requests": 0, "total_ms": 0})
    affected = [it for it in rig.measured if it > rig.slow_ms]
    # A request just above the threshold at the client can be below it at the broker.
    clearly_affected = sum(it > 1.5 * rig.slow_ms for it in affected)
    first = planted["requests"] / max(1, clearly_affected, sum(it["requests"] for it in causes))
    duration = planted["total_ms"] / max(1, sum(affected))
    incident = max((it for it in incidents if it["cause"] == cause), key=lambda it: it["duration_ms"], default=None)
    matches = lambda found, wanted: wanted in found if isinstance(found, str) else found == wanted
    is_named = incident and all(matches(incident["evidence"][key], it) for key, it in expected.items())
    # If the shard stops right after it sends a response, the broker counts the stall for that
    # request, but the client does not. See "Limits" in docs/internals/latency.md.
    unnoticed = slow_sends(summary, rig.slow_ms) if cause in ("paused", "preempted") else 0
    duration_max = 1.2 * (1 + unnoticed / max(1, len(affected)))
    passed = first >= 0.95 and 0.8 <= duration <= duration_max and is_named
    details = f"first for {first:4.0%} of {len(affected):>3}, {duration:4.0%} of their time"
    details += f": {incident['explanation']}" if incident else ""
    if not passed:
        details += "; all causes: " + ", ".join(f"{it['cause']} {it['requests']} {it['total_ms']:.0f} ms" for it in causes)
    return "passed" if passed else "FAILED", details


def main():
    parser = argparse.ArgumentParser(prog="tests/latency/run", description=__doc__)
    parser.add_argument("binary", help="the corelog binary")
    parser.add_argument("--io", default="uring,epoll", help="the I/O backends [default: %(default)s]")
    parser.add_argument("--only", default=",".join(ROWS), help="the rows [default: %(default)s]")
    arguments = parser.parse_args()
    results = []
    for io in arguments.io.split(","):
        for name in arguments.only.split(","):
            cause, plant = ROWS[name]
            try:
                with contextlib.ExitStack() as cleanup:
                    directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="corelog-latency-", dir="/var/tmp"))
                    rig = Rig(os.path.abspath(arguments.binary), io, directory, cleanup)
                    result, details = judge(rig, cause, plant(rig) or {})
            except Skipped as reason:
                result, details = "skipped", reason
            except Exception as error:
                result, details = "FAILED", repr(error)
            results.append(result)
            print(f"{io:<6}{name:<17}{result:<8}{details}", flush=True)
    print(f"{results.count('passed')} passed, {results.count('FAILED')} failed, {results.count('skipped')} skipped")
    sys.exit("FAILED" in results)


if __name__ == "__main__":
    main()
