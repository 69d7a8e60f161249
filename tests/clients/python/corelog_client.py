"""Compatibility test client for the Corelog CLI. CORELOG_PROTOCOL selects the protocol."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import job

PROGRAM = os.environ["CORELOG_BIN"]
PROTOCOL = os.environ["CORELOG_PROTOCOL"]
CONCURRENCY = 2


def run(task, arguments, text=None):
    """Runs the CLI against the task's broker. Returns stdout and an error message or None."""
    bootstrap = task["native"] if PROTOCOL == "native" else task["bootstrap"]
    command = [PROGRAM, *arguments, "--bootstrap", bootstrap, "--protocol", PROTOCOL]
    done = subprocess.run(command, input=text, capture_output=True, timeout=180, check=False)
    error = None if done.returncode == 0 else f"exit {done.returncode}: {done.stderr.decode()[-300:]}"
    return done.stdout, error


def produce_one(task, spec):
    topic = spec["topic"]
    shape = ["--partitions", str(task["partitions"]), "--replication-factor", str(task["replicas"])]
    _, error = run(task, ["topic", "create", topic, *shape])
    if error is not None:
        return error
    lines = []
    for index, (key, value, timestamp, partition, _) in enumerate(job.Records.of(task["records"]).rows):
        headers = [
            {"key": name, "value": text.decode()} for name, text in job.headers_of(topic, index)
        ]
        record = {
            "key": key.decode(),
            "value": value.decode(),
            "headers": headers,
            "timestamp": timestamp,
            "partition": partition,
        }
        lines.append(json.dumps(record, ensure_ascii=False))
    text = "\n".join(lines).encode() + b"\n"
    _, error = run(
        task, ["produce", topic, "--format", "json", "--compression", spec["codec"], "--quiet"], text
    )
    return error


def produce(task):
    return job.produce_each(task, produce_one)


def consume_one(task, spec):
    check = job.TopicCheck(spec, task["partitions"])
    output, error = run(task, ["consume", spec["topic"], "--exit", "--format", "json", "--quiet"])
    for line in output.splitlines():
        record = json.loads(line)
        check.feed(
            record["partition"],
            record["offset"],
            record["key"].encode(),
            record["value"].encode(),
            [(header["key"], header["value"].encode()) for header in record["headers"]],
            record["timestamp"],
        )
    check.error = check.error or error
    # --exit stops at the end of every partition, so the counts read are the end offsets.
    check.ends = list(check.seen)
    return check.result()


def consume(task):
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        return list(pool.map(lambda spec: consume_one(task, spec), task["topics"]))


if __name__ == "__main__":
    ABOUT = subprocess.run([PROGRAM, "--version"], capture_output=True, text=True, check=False).stdout
    job.run("corelog", ABOUT.strip().rpartition(" ")[2], produce, consume)
