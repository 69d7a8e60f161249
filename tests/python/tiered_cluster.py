"""MinIO behind a fault proxy, Azurite, and a cluster that uses them, for bench/scripts/tiering and
tests/tiering/run. Failures raise SystemExit with a message."""

import base64
import email.utils
import hashlib
import hmac
import http.client
import http.server
import json
import os
import random
import re
import shutil
import struct
import subprocess
import sys
import threading
import time

from kafka_wire import Connection, compact, text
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
    """Forwards HTTP to the port `target`, after `latency` seconds. If `upload_rate` is set, all
    request bodies together arrive at that many bytes per second.

    `fault(method, path)` returns None or one of "500", "stall", "cut", "lose" and "stale".
    `observe(method, path, stage)` is called with the stages "before" and "after".
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.target, self.latency, self.requests, self.lists = target, 0, [], {}
        self.upload_rate, self.link = None, threading.Lock()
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
        body = self.read_body(length // 2 if fault == "cut" else length)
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

    def read_body(self, length):
        proxy, body = self.server, bytearray()
        while len(body) < length and (piece := self.rfile.read(min(length - len(body), 1 << 16))):
            body += piece
            if rate := proxy.upload_rate:
                with proxy.link:
                    time.sleep(len(piece) / rate)
                # Lets the other connections take their turn.
                time.sleep(0.001)
        return bytes(body)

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


class AzureStore:
    """An empty container of Azurite. The Azure variables are set in this process."""

    proxy = root = None

    def __init__(self, work):
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True)
        program, port = TARGET / "tools/azurite/node_modules/.bin/azurite-blob", free_port()
        if not program.exists():
            sys.exit("Azurite is not installed; run ci/tools azurite")
        account, key = "corelogtest", base64.b64encode(b"test key").decode()
        self.server = subprocess.Popen(
            [program, "--blobHost", "127.0.0.1", "--blobPort", str(port), "--location", work, "--silent",
             "--disableTelemetry", "--skipApiVersionCheck"], env=dict(os.environ, AZURITE_ACCOUNTS=f"{account}:{key}"),
            stdout=(work / "azurite.log").open("w"), stderr=subprocess.STDOUT)

        def create_container():
            headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
            signed = "PUT" + "\n" * 12 + "".join(f"{name}:{value}\n" for name, value in headers.items())
            signed += f"/{account}/{account}/{BUCKET}\nrestype:container"
            signature = base64.b64encode(hmac.digest(base64.b64decode(key), signed.encode(), "sha256")).decode()
            connection = http.client.HTTPConnection("127.0.0.1", port)
            try:
                connection.request("PUT", f"/{account}/{BUCKET}?restype=container",
                                   headers={**headers, "Authorization": f"SharedKey {account}:{signature}"})
                return connection.getresponse().status == 201
            except OSError:
                return False
        until("Azurite has the container", create_container, 60)
        self.url = f"az://{BUCKET}/tier"
        os.environ.update(
            AZURE_STORAGE_USE_EMULATOR="true", AZURITE_BLOB_STORAGE_URL=f"http://127.0.0.1:{port}",
            AZURE_STORAGE_ACCOUNT_NAME=account, AZURE_STORAGE_ACCOUNT_KEY=key, NO_PROXY="127.0.0.1", no_proxy="127.0.0.1")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.server.kill()
        self.server.wait()


def responds(address, path):
    try:
        return http_get(address, path) is not None
    except OSError:
        return False


class TieredCluster(Cluster):
    """One coordinator and `count` brokers with new directories in `work`."""

    def __init__(self, binary, work, url, count=1, memory="256MiB", interval_ms=1000, coordinators=1):
        config = work / "broker.toml"
        flags = ["--shards", 1, "--memory", memory, "--config", config, *(["--object-storage", url] if url else [])]
        super().__init__(binary, work, [flags] * count, coordinators)
        config.write_text(f'journal = "64MiB"\n[defaults]\n"remote.log.manager.task.interval.ms" = {interval_ms}\n')

    def create(self, topic, segment, local=None, replicas=1):
        """Creates a one-partition topic, which is tiered if it has a `local` retention in bytes."""
        settings = [f"segment.bytes={segment}"]
        if local is not None:
            settings += ["remote.storage.enable=true", f"local.retention.bytes={local}"]
        self.run("topic", "create", topic, "-p", 1, "-r", replicas, *(f"--set={it}" for it in settings))

    def register(self, topic, partitions, segments):
        """Creates a tiered topic whose partitions each list `segments` segments that have no objects."""
        def string(value):
            return struct.pack(">I", len(value)) + value.encode()
        now = int(time.time() * 1000)
        listed = b"".join(struct.pack(">IqqiQiqqQI", 0, it * 1000, it * 1000 + 1000, 0, it, 0, now, now, MIB, 1)
                          for it in range(segments))
        command = b"\0\x20" + random.randbytes(16) + string(topic) + struct.pack(">hI", 1, 1)
        command += string("remote.storage.enable") + string("true") + struct.pack(">I", partitions)
        command += (struct.pack(">iIqI", 1, 0, 0, segments) + listed) * partitions
        with Connection(self.brokers[1].kafka, timeout=300) as connection:
            # A repeated request changes nothing.
            until(f"{topic} is registered", lambda: connection.call(10110, 0, b"\0" + compact(command) + b"\0")[5:7] == b"\0\0")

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

    def read_slowly(self, partitions, partition_bytes, bytes_per_second):
        """Fills a new topic, and reads it from the store as Java's consumer does: up to 1 MiB of
        each partition in turn, and then a pause. Returns the bytes downloaded per byte read."""
        self.run("topic", "create", "replayed", "-p", partitions, "--set=remote.storage.enable=true",
                 "--set=local.retention.ms=3000")
        for index in range(partitions):
            subprocess.run([self.binary, "produce", "replayed", "-p", str(index), "--chunk", "128KiB", "--quiet",
                            "-b", self.bootstrap], input=b"x" * partition_bytes, check=True)
        end = partition_bytes >> 17

        def local_starts():
            return [it["local_start_offset"] for it in json.loads(self.run("topic", "describe", "replayed", "--json"))["tiers"]]
        until("the records leave the disk", lambda: local_starts() == [end] * partitions, 600)
        offsets, total = dict.fromkeys(range(partitions), 0), 0
        before = self.metric("corelog_object_store_downloaded_bytes_total")
        with Connection(self.brokers[1].kafka) as connection:
            while offsets:
                request = struct.pack(">iiiibi", -1, 500, 1, 50 * MIB, 0, 1) + text("replayed") + struct.pack(">i", len(offsets))
                request += b"".join(struct.pack(">iqi", index, offset, MIB) for index, offset in offsets.items())
                response, position, fetched = connection.call(1, 4, request), 12 + len(text("replayed")), 0
                while position < len(response):
                    index, error, size = struct.unpack_from(">ih20xi", response, position)
                    if error:
                        sys.exit(f"the fetch of partition {index} failed with error {error}")
                    position, stop, fetched = position + 30, position + 30 + size, fetched + size
                    while position < stop:
                        base, length, last = struct.unpack_from(">qi11xi", response, position)
                        position += 12 + length
                        # A partition that has returned records goes to the end of the next request.
                        del offsets[index]
                        offsets[index] = base + last + 1
                    if offsets[index] >= end:
                        del offsets[index]
                total += fetched
                time.sleep(fetched / bytes_per_second)
        return (self.metric("corelog_object_store_downloaded_bytes_total") - before) / total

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
