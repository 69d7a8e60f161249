"""A broker with the Iceberg service, for tests/iceberg/run and bench/scripts/iceberg."""

import contextlib
import fnmatch
import io
import json
import os
import re
import struct
from unittest import mock

import fastavro
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from launcher import DevBroker, find_binary, free_address, http_get, http_json, until
from readers import DuckDb, PyIceberg, plain
from tiered_cluster import Store

BINARY = find_binary("release")
DEFAULTS = """[defaults]
"remote.log.manager.task.interval.ms" = 500
"log.retention.check.interval.ms" = 300
"log.cleaner.backoff.ms" = 200
"""


def record(name, /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": it} for key, it in fields.items()]}


def array(items):
    return {"type": "array", "items": items}


def logical(base, name, **properties):
    return {"type": base, "logicalType": name, **properties}


def assert_equal(found, expected, what):
    """Compares lists of rows, and names the first difference."""
    for left, right in zip(map(plain, found), map(plain, expected)):
        different = {it: (left.get(it), right.get(it)) for it in left | right if left.get(it) != right.get(it)}
        assert not different, f"{what}: found and expected: {str(different)[:2000]}"
    assert len(found) == len(expected), f"{what}: {len(found)} rows instead of {len(expected)}"


def in_order(rows):
    return sorted(rows, key=lambda it: (it["kafka_partition"], it["kafka_offset"]))


class Rig(contextlib.ExitStack):
    reader_types = [PyIceberg, DuckDb]

    def __init__(self, work, minio=False):
        super().__init__()
        self.enter_context(mock.patch.dict(os.environ, NO_PROXY="127.0.0.1", no_proxy="127.0.0.1"))
        self.work, self.store = work, self.enter_context(Store(work, minio))
        if minio:
            os.environ["READER_ENDPOINT"] = f"http://127.0.0.1:{self.store.proxy.target}"
        self.catalog, self.registry = free_address(), free_address()
        self.url = f"http://{self.catalog}"

    def start(self, *flags, settings="", name="broker", service=True):
        flags = ["--shards=1", "--memory=64MiB", "--console=off", f"--registry={self.registry}", f"--object-storage={self.store.url}",
                 f"--iceberg={self.catalog if service else 'off'}", *flags]
        self.broker = DevBroker(BINARY, self.work / name, flags, f'journal = "32MiB"\n{settings}\n{DEFAULTS}', fresh=False)
        self.callback(self.broker.kill)
        self.run, self.client = self.broker.run, {"bootstrap.servers": self.broker.kafka, "log_level": 2}
        self.producer = Producer(self.client | {"linger.ms": 1})

    def create(self, topic, *settings, partitions=1):
        settings = dict(it.split("=") for it in ["iceberg.enable=true", "iceberg.commit.interval.ms=20", *settings])
        self.run("topic", "create", topic, f"--partitions={partitions}", *(f"--set={key}={it}" for key, it in settings.items()))
        self.producer.list_topics(topic)

    def alter(self, topic, *settings):
        self.run("topic", "alter", topic, *(f"--set={it}" for it in settings))

    def register(self, topic, text, kind="AVRO"):
        """Returns the bytes with which a value of this schema starts."""
        http_json(f"http://{self.registry}/config/{topic}-value", {"compatibility": "NONE"}, "PUT")
        found = http_json(f"http://{self.registry}/subjects/{topic}-value/versions", {"schema": text, "schemaType": kind})
        return struct.pack(">bi", 0, found["id"])

    def avro(self, topic, schema):
        """Registers a schema, and returns its serializer."""
        prefix, parsed = self.register(topic, json.dumps(schema)), fastavro.parse_schema(schema)

        def serialize(value):
            fastavro.schemaless_writer(out := io.BytesIO(), parsed, value)
            return prefix + out.getvalue()
        return serialize

    def send(self, topic, values, **options):
        for value in values:
            self.producer.produce(topic, value, **options)
        assert self.producer.flush(60) == 0

    def tables(self):
        return {it["name"]: it for it in map(json.loads, self.run("table", "list", "--json", check=False).splitlines())}

    def wait(self, table, **wanted):
        """Waits until the table's state has these values; by default, until it has caught up."""
        wanted = wanted or {"lag": 0, "state": "running"}
        try:
            return until(f"{table} has {wanted}", lambda: (it := self.tables().get(table, {})).items() >= wanted.items() and it, 120)
        except SystemExit as error:
            raise AssertionError(self.tables()) from error

    def problems(self):
        return {it["kind"] for it in json.loads(self.run("cluster", "health", "--json", check=False))["problems"]}

    def metric(self, name):
        return float(re.search(rf"^corelog_iceberg_{name} (\S+)", http_get(self.catalog, "/metrics"), re.M)[1])

    def metadata(self, table):
        return http_json(f"{self.url}/v1/namespaces/kafka/tables/{table}")["metadata"]

    def readers(self):
        return [it(self.url) for it in self.reader_types]

    def rows(self, table):
        self.wait(table)
        return in_order(DuckDb(self.url).rows(table))

    def consume(self, topic):
        """Returns the committed records, in the order of partition and offset."""
        consumer, records = Consumer(self.client | {"group.id": "test", "enable.partition.eof": True, "enable.auto.commit": False}), []
        pending = set(consumer.list_topics(topic).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in pending])
        while pending:
            if (it := consumer.poll(60)).error():
                assert it.error().code() == KafkaError._PARTITION_EOF, it.error()
                pending.discard(it.partition())
            else:
                records.append(it)
        consumer.close()
        return sorted(records, key=lambda it: (it.partition(), it.offset()))

    def check_bytes(self, topic):
        """Compares the table of a topic without schemas with a consumer."""
        found = [(it["kafka_partition"], it["kafka_offset"], it["kafka_value"]) for it in self.rows(topic)]
        assert found and found == [(it.partition(), it.offset(), it.value()) for it in self.consume(topic)]

    def files(self, table):
        """Returns the names of the stored files, and those of the files that the table needs."""
        loaded = PyIceberg(self.url).load(table)
        manifests = {it.manifest_path: it for snapshot in loaded.snapshots() for it in snapshot.manifests(loaded.io)}
        needed = [loaded.metadata_location, "version-hint.text", *manifests, *(it.manifest_list for it in loaded.snapshots()),
                  *(it.data_file.file_path for manifest in manifests.values() for it in manifest.fetch_manifest_entry(loaded.io))]
        # MinIO stores an object as a directory. Unlike rglob, walk skips one that is being deleted.
        walked = os.walk(self.store.root / "iceberg" / os.path.basename(loaded.location()))
        stored = {name for _, directories, files in walked for name in fnmatch.filter(directories + files, "*-*.*")}
        return stored, set(map(os.path.basename, needed))

    def await_sweep(self, table):
        until("only the needed files are left", lambda: set.__eq__(*self.files(table)))
