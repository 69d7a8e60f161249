"""Compatibility test client for kcat, driven through its standard input and output."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import job

SEPARATOR = "\t"
CONCURRENCY = 3


def produce_one(task, spec):
    records = job.Records.of(task["records"])
    for partition in range(task["partitions"]):
        lines = [
            key + SEPARATOR.encode() + value + b"\n"
            for key, value, _, tp, _ in records.rows
            if tp == partition
        ]
        command = ["kcat", "-P", "-b", task["bootstrap"], "-t", spec["topic"], "-p", str(partition)]
        command += ["-K", SEPARATOR, "-z", spec["codec"], "-X", "acks=all", "-X", "linger.ms=5"]
        for name, value in job.headers_of(spec["topic"], 0, with_seq=False):
            command += ["-H", f"{name}={value.decode()}"]
        done = subprocess.run(command, input=b"".join(lines), capture_output=True, timeout=120)
        if done.returncode != 0:
            return f"kcat exit {done.returncode}: {done.stderr.decode()[-300:]}"
    return None


def produce(task):
    return job.produce_each(task, produce_one)


def consume_one(task, spec):
    check = job.TopicCheck(spec, task["partitions"])
    command = ["kcat", "-C", "-b", task["bootstrap"], "-t", spec["topic"], "-o", "beginning", "-e", "-J"]
    command += ["-q", "-X", "fetch.wait.max.ms=50", "-X", "client.rack=" + task.get("rack", "")]
    # Discard stderr, because kcat would block on a full pipe.
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        for line in process.stdout:
            message = json.loads(line)
            flat = message.get("headers", [])
            check.feed(
                message["partition"],
                message["offset"],
                message["key"].encode(),
                message["payload"].encode(),
                [(flat[i], flat[i + 1].encode()) for i in range(0, len(flat), 2)],
                message["ts"],
            )
        code = process.wait(timeout=60)
    if code != 0:
        check.error = check.error or f"kcat exit {code}"
    # -e stops at the end of every partition, so the counts read are the end offsets.
    check.ends = list(check.seen)
    return check.result()


def consume(task):
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        return list(pool.map(lambda spec: consume_one(task, spec), task["topics"]))


if __name__ == "__main__":
    ABOUT = subprocess.run(["kcat", "-V"], capture_output=True, text=True, check=False).stdout
    job.run("kcat", ABOUT.partition("Version ")[2].split(" ")[0], produce, consume)
