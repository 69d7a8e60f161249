"""Rows for Kafka Connect and MirrorMaker 2."""

import contextlib
import json
import signal
import subprocess

from brokers import Kafka
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource
from kafka_wire import serves
from launcher import free_port, http_json
from rig import (PARTITIONS, TIMEOUT_SECONDS, TOOLS, Failure, InputTopic, OutputTopic, Row,
                 await_commits, client_settings, jar_version, printed)
from workload import AT_LEAST_ONCE, EXACTLY_ONCE, through_kills

# The settings of a Connect worker for a cluster of one broker.
STORAGE = {f"{topic}.storage.replication.factor": 1 for topic in ("config", "offset", "status")}


class Postgres:
    """A PostgreSQL server with the table `numbers`."""

    def __init__(self, rig):
        programs, data, self.port = TOOLS / "postgresql/bin", rig.work / "postgres", free_port()
        self.version = printed(r"\) (\S+)", programs / "postgres", "--version")
        printed("(Success)", programs / "initdb", "-D", data, "-U", "postgres", "-A", "trust",
                "--no-sync", "--no-locale", "-E", "UTF8")
        rig.spawn("postgres", programs / "postgres", "-D", data, "-p", str(self.port), "-k", "",
                  "-c", "listen_addresses=127.0.0.1", "-c", "wal_level=logical", stop=signal.SIGQUIT)
        rig.await_log("postgres", "ready to accept connections")
        self.psql = rig.spawn("psql", programs / "psql", "-X", "-v", "ON_ERROR_STOP=1",
                              "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres",
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.execute("CREATE TABLE numbers (id integer PRIMARY KEY)")

    def execute(self, statement):
        print(f"{statement};", file=self.psql.stdin, flush=True)
        if not self.psql.stdout.readline():
            raise Failure(f"PostgreSQL rejected {statement}")

    def insert(self, numbers):
        self.execute(f"INSERT INTO numbers SELECT generate_series({numbers[0]}, {numbers[-1]})")


def rest(url, body=None):
    """Sends a GET, or a PUT with `body`. Returns None if the request fails."""
    try:
        return http_json(url, body, body and "PUT")
    except OSError:
        return None


def debezium(rig, guarantee):
    broker, database, url = rig.broker(), Postgres(rig), f"http://127.0.0.1:{free_port()}"
    plugins = TOOLS / "debezium/plugins"
    rig.version = (f"{jar_version(plugins / 'postgres', 'debezium-connector-postgres')}, "
                   f"Connect {jar_version(TOOLS / 'debezium/worker', 'connect-runtime')}, "
                   f"PostgreSQL {database.version}")
    sink = OutputTopic(rig, broker.bootstrap, "db.public.numbers",
                       lambda value: json.loads(value)["after"]["id"])
    worker = rig.properties("worker.properties", {
        "bootstrap.servers": broker.bootstrap,
        "listeners": url,
        "group.id": "connect",
        "plugin.path": plugins,
        "plugin.discovery": "service_load",
        "exactly.once.source.support": "enabled",
        "key.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
        **{f"{topic}.storage.topic": f"connect-{topic}" for topic in ("config", "offset", "status")},
        **STORAGE,
    })
    rig.java("connect", "600m", ["debezium/worker/*"],
             "org.apache.kafka.connect.cli.ConnectDistributed", worker)
    connector = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": "127.0.0.1",
        "database.port": database.port,
        "database.user": "postgres",
        "database.dbname": "postgres",
        "topic.prefix": "db",
        "exactly.once.support": "required",
        # With the default, "poll", a transaction is rarely open at a kill.
        "transaction.boundary": "interval",
        "transaction.boundary.interval.ms": 1000,
    }

    def send(numbers):
        database.insert(numbers)
        # The first rows exist before the connector, which therefore copies them in its snapshot.
        if numbers[0] == 0:
            rig.wait("the worker accepted the connector",
                     lambda: rest(f"{url}/connectors/db/config", connector))

    result = through_kills(rig, broker, guarantee, send, sink.read)
    status = rig.wait("the worker reported the status", lambda: rest(f"{url}/connectors/db/status"))
    if [task["state"] for task in status["tasks"]] != ["RUNNING"]:
        raise Failure(f"the connector's status is {status}")
    return result


def mirror(rig, guarantee, is_corelog_source):
    rig.version = (f"{jar_version(TOOLS / 'mirror/jars', 'connect-mirror')}, "
                   f"Kafka {jar_version(TOOLS / 'java/kafka', 'kafka_2.13')}")
    broker, kafka = rig.broker(), Kafka("kafka", rig.work)
    rig.callback(kafka.stop)
    rig.processes["kafka"] = kafka.launch()
    rig.wait("Kafka was ready", lambda: serves(kafka.bootstrap))
    source, target = (it.bootstrap for it in ((broker, kafka) if is_corelog_source else (kafka, broker)))
    retention = "123456789"
    topic = InputTopic(source, "orders", settings={"retention.ms": retention})
    sink = OutputTopic(rig, target, "orders")
    partitions = [TopicPartition("orders", index, 0) for index in range(PARTITIONS)]
    reader = rig.enter_context(contextlib.closing(
        Consumer(client_settings(source, {"group.id": "readers"}))))
    reader.commit(offsets=partitions, asynchronous=False)
    settings = rig.properties("mm2.properties", {
        "clusters": "source, target",
        "source.bootstrap.servers": source,
        "target.bootstrap.servers": target,
        "source->target.enabled": "true",
        "source->target.topics": "orders",
        "source.consumer.isolation.level": "read_committed",
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "sync.group.offsets.enabled": "true",
        "offset.lag.max": 0,
        "offset.flush.interval.ms": 1000,
        "emit.heartbeats.enabled": "false",
        **{f"{task}.interval.seconds": 2
           for task in ("emit.checkpoints", "sync.group.offsets", "sync.topic.configs")},
        "replication.factor": 1,
        **{f"{name}.topic.replication.factor": 1
           for name in ("checkpoints", "heartbeats", "offset-syncs")},
        **STORAGE,
    })
    rig.java("mirror", "700m", ["mirror/jars/*"], "org.apache.kafka.connect.mirror.MirrorMaker",
             settings, "--clusters", "target")
    result = through_kills(rig, broker, guarantee, topic.send, sink.read)

    for partition in partitions:
        partition.offset = reader.get_watermark_offsets(partition, TIMEOUT_SECONDS)[1]
    reader.commit(offsets=partitions, asynchronous=False)
    await_commits(rig, target, "readers", "orders")
    admin, resource = AdminClient(client_settings(target)), ConfigResource("topic", "orders")
    rig.wait("retention.ms was copied", lambda: retention == admin.describe_configs(
        [resource])[resource].result()["retention.ms"].value)
    return result


ROWS = [
    Row("debezium", "[Kafka Connect with Debezium](#kafka-connect-and-debezium)",
        ("debezium", "postgresql"),
        "A distributed worker captures a snapshot of a PostgreSQL table and then its inserts.",
        EXACTLY_ONCE, debezium),
    Row("mirror-in", "[MirrorMaker 2, Kafka to Corelog](#mirrormaker-2)", ("mirror", "java"),
        "Copies a topic, a topic setting and a group's offsets. The target is killed.",
        AT_LEAST_ONCE, lambda rig, guarantee: mirror(rig, guarantee, is_corelog_source=False)),
    Row("mirror-out", "[MirrorMaker 2, Corelog to Kafka](#mirrormaker-2)", ("mirror", "java"),
        "Copies a topic, a topic setting and a group's offsets. The source is killed.",
        AT_LEAST_ONCE, lambda rig, guarantee: mirror(rig, guarantee, is_corelog_source=True)),
]
