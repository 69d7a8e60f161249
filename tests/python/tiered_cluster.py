"""MinIO, a fault proxy in front of it, and a cluster that uses them, for bench/scripts/tiering and
tests/tiering/run. Failures raise SystemExit with a message."""

import hashlib
import http.client
import http.server
import json
import os
import random
import re
import shutil
import subprocess
import sys
import threading
import time

from launcher import TARGET, Cluster, free_port, http_get, until

MIB = 1 << 20
RECORD_BYTES = 8192
BUCKET = "corelog"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "testkey", "AWS_SECRET_ACCESS_KEY": "testsecret"}


def size(text):
    """Parses a size such as 64MiB or 5GB."""
    number, unit = re.fullmatch(r"([\d.]+)([KMG]i?B)?", text).groups()
    base = 1024 if unit and "i" in unit else 1000
    return int(float(number) * base ** ("KMG".index(unit[0]) + 1 if unit else 0))


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards HTTP to the port `target`, after `latency` seconds.

    `fault(method, path)` returns None or one of "500", "stall", "cut", "lose" and "stale".
    `observe(method, path, stage)` is called with the stages "before" and "after".
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.target, self.latency, self.requests, self.lists = target, 0, [], {}
        self.heal()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def heal(self):
        self.fault = lambda method, path: None
        self.observe = lambda method, path, stage: None

    def handle_error(self, request, address):
        """Ignores the connections of killed brokers."""


class ProxyHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self):
        proxy, length = self.server, int(self.headers.get("Content-Length", 0))
        fault = proxy.fault(self.command, self.path)
        body = self.rfile.read(length // 2 if fault == "cut" else length)
        proxy.requests.append((self.command, self.path))
        proxy.observe(self.command, self.path, "before")
        time.sleep(30 if fault == "stall" else proxy.latency)
        if fault == "500":
            return self.respond(500, [], b"<Error><Code>InternalError</Code></Error>")
        upstream = http.client.HTTPConnection("127.0.0.1", proxy.target)
        upstream.request(self.command, self.path, body, dict(self.headers))
        if fault == "cut":
            self.close_connection = True
            return upstream.close()
        response = upstream.getresponse()
        result = response.status, response.getheaders(), response.read()
        upstream.close()
        proxy.observe(self.command, self.path, "after")
        if "list-type" in self.path:
            result, proxy.lists[self.path] = (
                proxy.lists.get(self.path, result) if fault == "stale" else result), result
        if fault == "lose":
            self.close_connection = True
        else:
            self.respond(*result)

    do_GET = do_PUT = do_POST = do_DELETE = forward

    def respond(self, status, headers, body):
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Store:
    """An empty object store in the directory `work`: MinIO behind a proxy, or a plain directory.

    `root` has a file or directory for each key. The AWS variables are set in this process.
    """

    def __init__(self, work, minio):
        self.server, self.proxy, self.root = None, None, work / "store" / BUCKET / "tier"
        shutil.rmtree(work, ignore_errors=True)
        self.root.mkdir(parents=True)
        self.url = f"s3://{BUCKET}/tier" if minio else f"file://{self.root}"
        if not minio:
            return
        program, port = TARGET / "tools/minio/bin/minio", free_port()
        if not program.exists():
            sys.exit("MinIO is not installed; run ci/tools minio")
        environment = dict(
            os.environ, MINIO_UPDATE="off", MINIO_BROWSER="off",
            MINIO_ROOT_USER=CREDENTIALS["AWS_ACCESS_KEY_ID"],
            MINIO_ROOT_PASSWORD=CREDENTIALS["AWS_SECRET_ACCESS_KEY"])
        self.server = subprocess.Popen(
            [program, "server", work / "store", "--address", f"127.0.0.1:{port}"],
            env=environment, stdout=(work / "minio.log").open("w"), stderr=subprocess.STDOUT)
        until("MinIO is ready", lambda: responds(f"127.0.0.1:{port}", "/minio/health/cluster"))
        self.proxy = Proxy(port)
        os.environ.update(
            CREDENTIALS, AWS_REGION="us-east-1", NO_PROXY="127.0.0.1", no_proxy="127.0.0.1",
            AWS_ENDPOINT_URL=f"http://127.0.0.1:{self.proxy.server_port}")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.server:
            self.proxy.shutdown()
            self.server.kill()
            self.server.wait()


def responds(address, path):
    try:
        return http_get(address, path) is not None
    except OSError:
        return False


class TieredCluster(Cluster):
    """One coordinator and `count` brokers with new directories in `work`."""

    def __init__(self, binary, work, url, count=1, memory="256MiB"):
        config = work / "broker.toml"
        flags = ["--shards", 1, "--memory", memory, "--config", config, *(["--object-storage", url] if url else [])]
        super().__init__(binary, work, [flags] * count)
        config.write_text('journal = "64MiB"\n[defaults]\n"remote.log.manager.task.interval.ms" = 1000\n')

    def create(self, topic, segment, local=None, replicas=1):
        """Creates a one-partition topic, which is tiered if it has a `local` retention in bytes."""
        settings = [f"segment.bytes={segment}"]
        if local is not None:
            settings += ["remote.storage.enable=true", f"local.retention.bytes={local}"]
        self.run("topic", "create", topic, "-p", 1, "-r", replicas, *(f"--set={it}" for it in settings))

    def describe(self, topic):
        """Returns the partition's description and its leader's report on the tiers, merged."""
        found = json.loads(self.run("topic", "describe", topic, "--json", check=False) or "{}")
        return {**found.get("partitions", [{}])[0], **found.get("tiers", [{}])[0]}

    def await_uploads(self, topic, seconds=600):
        def settled():
            found = self.describe(topic)
            return found.get("upload_lag_bytes") == 0 and found
        return until(f"{topic} is uploaded", settled, seconds)

    def metric(self, name, brokers=None):
        """Returns the sum of a metric's series on the given brokers, or on all."""
        return sum(self.brokers[number].metric(name) for number in brokers or self.brokers)

    def produce(self, topic, first, count, between=None):
        """Writes the records `first` to `first + count`. Calls `between` after each 128 records."""
        command = [self.binary, "produce", topic, "--quiet", "--batch", "512KiB", "--linger", "20ms"]
        producer = subprocess.Popen([*command, "-b", self.bootstrap], stdin=subprocess.PIPE)
        for chunk in lines(first, count):
            producer.stdin.write(chunk)
            if between:
                between()
        producer.stdin.close()
        if producer.wait() != 0:
            sys.exit(f"cannot produce to {topic}")

    def bench(self, kind, topic, *flags):
        """Starts `corelog bench`, and returns a function that waits for its result."""
        rows = self.work / f"row-{random.getrandbits(32)}.jsonl"
        process = subprocess.Popen(
            [self.binary, "bench", kind, "--topic", topic, "--partitions", "1", "--json", rows,
             "-b", self.bootstrap, *flags], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)

        def result():
            errors = process.communicate()[1]
            if process.returncode != 0:
                sys.exit(f"corelog bench {kind}: {errors.decode()}")
            return json.loads(rows.read_text().splitlines()[-1])
        return result

    def produce_p99(self, topic, seconds):
        """Returns the p99 latency, in milliseconds, of 500 small records a second."""
        row = self.bench("produce", topic, "--rate", "500", "--duration", f"{seconds}s", "--warm-up", "1s")
        return row()["p99_us"] / 1000

    def add_replica(self, topic, replicas):
        """Assigns the partition to `replicas`. Returns the seconds until all are in sync."""
        plan, began = self.work / "plan.json", time.monotonic()
        partition = {"topic": topic, "partition": 0, "replicas": replicas}
        plan.write_text(json.dumps({"version": 1, "partitions": [partition]}))
        self.run("cluster", "reassign", "--plan", plan, "--no-wait")
        while sorted(self.describe(topic).get("in_sync", [])) != sorted(replicas):
            if time.monotonic() - began > 1800:
                sys.exit(f"the replicas of {topic} do not get in sync")
            time.sleep(0.05)
        return time.monotonic() - began


class Readers:
    """Ten consumers that read a topic again and again, each from its own part of the topic on."""

    def __init__(self, cluster, topic, count):
        self.is_over, self.processes = False, {}

        def read(first):
            while not self.is_over:
                self.processes[first] = subprocess.Popen(
                    [cluster.binary, "consume", topic, "--offset", str(first), "--exit", "--quiet",
                     "-b", cluster.bootstrap], stdout=subprocess.DEVNULL)
                while self.processes[first].poll() is None and not self.is_over:
                    time.sleep(0.1)
                self.processes[first].kill()
                self.processes[first].wait()
        self.threads = [threading.Thread(target=read, args=(count * it // 20,)) for it in range(10)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()

    def __exit__(self, *_):
        self.is_over = True
        for thread in self.threads:
            thread.join()


def lines(first, count):
    """Yields records as lines, 128 at a time. A record's contents depend only on its number."""
    noise = random.Random(0).randbytes(1 << 16).hex().encode()
    for start in range(first, first + count, 128):
        numbers = range(start, min(start + 128, first + count))
        yield b"".join(b"%015d%s\n" % (it, noise[it * 7919 % 100_000:][:RECORD_BYTES - 15]) for it in numbers)


def digest(chunks):
    """Returns the total size and the SHA-256 of the chunks."""
    total, sha = 0, hashlib.sha256()
    for chunk in chunks:
        total += len(chunk)
        sha.update(chunk)
    return total, sha.hexdigest()
