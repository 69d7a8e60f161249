"""Rows for stream processors and databases that consume a topic."""

import json
import os
import select
import subprocess
import time
from pathlib import Path

from rig import (SMALL_JVM, TIMEOUT_SECONDS, TOOLS, Failure, InputTopic, OutputTopic, Row,
                 await_commits, jar_version)
from workload import AT_LEAST_ONCE, EXACTLY_ONCE, through_kills

HERE = Path(__file__).resolve().parent
WORDS = 50


class Job:
    """A Python program that prints its version, and then its output whenever it reads a line."""

    def __init__(self, rig, tool, *arguments, **environment):
        python = str(TOOLS / tool / "venv/bin/python")
        self.tool = tool
        self.process = rig.spawn(tool, python, HERE / f"{tool}_job.py", *arguments,
                                 stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                 env={**os.environ, "PYSPARK_PYTHON": python, **environment})
        self.version = self._line().strip()

    def _line(self):
        is_ready = select.select([self.process.stdout], [], [], TIMEOUT_SECONDS)[0]
        if line := is_ready and self.process.stdout.readline():
            return line
        raise Failure(f"the job for {self.tool} has ended or does not respond")

    def read(self):
        # Each read is a query, which competes with the job for the CPU.
        time.sleep(1)
        print(file=self.process.stdin, flush=True)
        return json.loads(self._line())


def start_spark(rig, broker, *sink):
    return Job(rig, "spark", broker.bootstrap, "input", *sink, SPARK_LOCAL_IP="127.0.0.1",
               SPARK_LOCAL_DIRS=str(rig.work),
               JAVA_TOOL_OPTIONS=" ".join([*SMALL_JVM, f"-Djava.io.tmpdir={rig.work}"]))


def spark(rig, guarantee):
    broker = rig.broker()
    source, sink = InputTopic(broker.bootstrap, "input"), OutputTopic(rig, broker.bootstrap, "output")
    rig.version = start_spark(rig, broker, "kafka", "output").version
    return through_kills(rig, broker, guarantee, source.send, sink.read)


def hdfs(rig, guarantee):
    rig.java("hdfs", "400m", ["hdfs/classes", "hdfs/jars/*"], "Hdfs", rig.work / "hdfs", "0")
    broker = rig.broker()
    source = InputTopic(broker.bootstrap, "input")
    uri, version = rig.await_log("hdfs", r"^ready (\S+) (\S+)\n").groups()
    job = start_spark(rig, broker, "parquet", uri)
    rig.version = f"{version}, with Spark {job.version}"
    return through_kills(rig, broker, guarantee, source.send, job.read)


def copy(rig, guarantee, tool):
    """Runs the program Copy of a tool, whose consumer group has the name of the tool."""
    broker = rig.broker()
    source, sink = InputTopic(broker.bootstrap, "input"), OutputTopic(rig, broker.bootstrap, "output")
    rig.java(tool, "800m", [f"{tool}/classes", f"{tool}/jars/*"],
             "Copy", broker.bootstrap, "input", "output")
    result = through_kills(rig, broker, guarantee, source.send, sink.read)
    await_commits(rig, broker.bootstrap, tool, "input")
    return result


def storm(rig, guarantee):
    rig.version = jar_version(TOOLS / "storm/jars", "storm-server")
    return copy(rig, guarantee, "storm")


def flink(rig, guarantee):
    rig.version = ", connector ".join(
        jar_version(TOOLS / "flink/jars", it) for it in ("flink-runtime", "flink-connector-kafka"))
    return copy(rig, guarantee, "flink")


def streams(rig, guarantee):
    def number_of(value):
        # A word that is counted too often gives a number that was not sent.
        word, count = map(int, value.split())
        return word if word < 0 else (count - 1) * WORDS + word

    rig.version = jar_version(TOOLS / "java/newest", "kafka-streams")
    broker = rig.broker()
    source = InputTopic(broker.bootstrap, "words", lambda number: str(number % WORDS))
    sink = OutputTopic(rig, broker.bootstrap, "counts", number_of)
    rig.java("streams", "400m", ["java/classes", "java/newest/*", "java/log/*"], "WordCount",
             broker.bootstrap, "word-count", "words", "counts", rig.work / "state", "classic")
    return through_kills(rig, broker, guarantee, source.send, sink.read)


def clickhouse(rig, guarantee):
    broker = rig.broker()
    source = InputTopic(broker.bootstrap, "input")
    job = Job(rig, "clickhouse", broker.bootstrap, "input")
    rig.version = job.version
    result = through_kills(rig, broker, guarantee, source.send, job.read)
    await_commits(rig, broker.bootstrap, "clickhouse", "input")
    return result


ROWS = [
    Row("spark", "[Spark](#spark-and-hdfs)", ("spark",),
        "Structured Streaming copies a topic to another topic.", AT_LEAST_ONCE, spark),
    Row("hdfs", "[Hadoop HDFS](#spark-and-hdfs)", ("spark", "hdfs"),
        "Spark writes a topic to Parquet files, with files and checkpoints on HDFS.",
        EXACTLY_ONCE, hdfs),
    Row("storm", "[Storm](#storm)", ("storm",),
        "`KafkaSpout` and `KafkaBolt` copy a topic and commit offsets.", AT_LEAST_ONCE, storm),
    Row("flink", "[Flink](#flink)", ("flink",),
        "`KafkaSource` and a transactional `KafkaSink` copy a topic and commit offsets.",
        EXACTLY_ONCE, flink),
    Row("streams", "[Kafka Streams](#kafka-streams)", ("java",),
        "Counts words, with a repartition topic and a state store.", EXACTLY_ONCE, streams),
    Row("clickhouse", "[ClickHouse](#clickhouse)", ("clickhouse",),
        "A Kafka table and a materialized view fill a MergeTree table and commit offsets.",
        AT_LEAST_ONCE, clickhouse),
]
