"""The clients that write: records, transactions, offsets, schemas and short-lived topics."""

import json
import random
import time
import urllib.error
from contextlib import closing
from functools import partial

from clients import (CALL_TIMEOUT, Workload, consumer, idempotent_producer, numbers, read_to_end,
                     transactional_producer)
from cluster import QUORUM, REGISTRY_PORT, address
from confluent_kafka import TopicPartition
from history import APPEND_ONLY, COMMITTED, COMPACTED, INPUT, partitions_of
from launcher import http_json
from report import TIMEOUT, Stalled

KEYED, TRANSACTIONAL = COMPACTED
# The topic, the bytes of padding in each value, and the compression of each idempotent producer.
PRODUCERS = (INPUT, 100, "none"), ("tiered", 1500, "none"), (KEYED, 0, "lz4")
OFFSET_GROUPS = ("offsets-a", "offsets-b")


def call_registry(node_id, path, body=None, method=None):
    return http_json(f"http://{address(node_id)}:{REGISTRY_PORT}{path}", body, method, CALL_TIMEOUT)


class Writers(Workload):
    def start(self):
        # The last acknowledged offset of each of OFFSET_GROUPS, and the name of each schema id.
        self.committed, self.schemas = {}, {}
        # The registration time of each subject that has not expired, oldest first.
        self.subjects = {}
        for topic, padding, codec in PRODUCERS:
            for partition in partitions_of({topic: {**APPEND_ONLY, **COMPACTED}[topic]}):
                self.report.expect("produce", *partition)
            self.spawn(self.produce, topic, padding, codec)
        for group in OFFSET_GROUPS:
            self.report.expect("commit", group)
            self.spawn(self.commit_offsets, group)
        self.report.expect("transact")
        self.spawn(self.transact)
        self.report.expect("register")
        self.spawn(self.register_schema)
        self.spawn(self.delete_and_restore)

    def stop(self):
        super().stop()
        transactional_producer(TRANSACTIONAL, TIMEOUT)

    def send_keyed(self, producer, topic, name, **options):
        """The keys come from a sliding window, so most get a final value or a final tombstone."""
        key = int(self.report.seconds() * 3) + random.randrange(30)
        index = key % COMPACTED[topic]
        value = None if random.random() < 0.3 else f"{next(numbers)}|{name}"
        self.history.writes[topic, index][str(key)].append((value, name))
        producer.produce(topic, value, str(key), partition=index, **options)

    def produce(self, topic, padding, codec):
        def on_delivery(number, error, record):
            if error:
                self.report.counts[f"send failed: {error.name()}"] += 1
                return
            self.report.counts["records acknowledged"] += 1
            self.report.advance("produce", topic, record.partition())
            if topic == KEYED:
                self.history.outcomes[str(number)] = COMMITTED
            else:
                # The response to a retry of an older batch has no offset.
                offset = record.offset() if (record.offset() or 0) > 0 else None
                self.history.acknowledged[topic, record.partition()][number] = offset

        producer = idempotent_producer(topic, {"message.timeout.ms": 0, "compression.type": codec})
        while not self.stopping.wait(0.2):
            for _ in range(6):
                number = next(numbers)
                callback = partial(on_delivery, number)
                if topic == KEYED:
                    self.send_keyed(producer, topic, str(number), on_delivery=callback)
                else:
                    producer.produce(topic, str(number) + " " * padding, on_delivery=callback,
                                     partition=random.randrange(APPEND_ONLY[topic]))
            producer.poll(0)
        if producer.flush(TIMEOUT):
            raise Stalled(f"waited {TIMEOUT} s for the last records of {topic}")

    def transact(self):
        producer = transactional_producer(TRANSACTIONAL)
        while not self.stopping.is_set():
            name = self.begin(producer)
            for _ in range(6):
                self.send_keyed(producer, TRANSACTIONAL, name)
                time.sleep(0.1)
            if self.end(producer, name):
                self.report.advance("transact")

    def check_offset(self, group, client, timeout=CALL_TIMEOUT):
        acknowledged = self.committed.get(group)
        (found,) = client.committed([TopicPartition(INPUT, 0)], timeout)
        if not found.error and acknowledged is not None and found.offset < acknowledged:
            self.report.anomaly("committed offset went back", (group, acknowledged, found.offset))

    def commit_offsets(self, group):
        with closing(consumer(group)) as client:
            while not self.stopping.wait(0.5):
                self.check_offset(group, client)
                offset = TopicPartition(INPUT, 0, next(numbers))
                if not client.commit(offsets=[offset], asynchronous=False)[0].error:
                    self.committed[group] = offset.offset
                    self.report.advance("commit", group)

    def register_schema(self):
        """Registers a schema at one node, and expects to find it at once at another."""
        self.stopping.wait(random.uniform(0, 3))
        self.delete_expired_subjects()
        name, (writer, reader) = f"R{next(numbers)}", random.sample(QUORUM, 2)
        schema = json.dumps({"type": "record", "name": name, "fields": []})
        self.subjects[name] = time.time()
        schema_id = call_registry(writer, f"/subjects/{name}/versions", {"schema": schema})["id"]
        if self.schemas.setdefault(schema_id, name) != name:
            self.report.anomaly("schema id is used twice", (name, self.schemas[schema_id]))
        self.report.advance("register")
        try:
            found = call_registry(reader, f"/subjects/{name}/versions/1")["id"]
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            found = None
        if found != schema_id:
            self.report.anomaly("schema is not found", f"{name} has id {found} at node {reader}")
        self.attach_contract(name, writer, reader)

    def delete_expired_subjects(self):
        retention, node_id = self.history.retention, random.choice(QUORUM)
        for name in [it for it, at in self.subjects.items() if retention and at < time.time() - retention]:
            # The outcome of a failed deletion is unknown, so the final check skips the subject.
            self.subjects[name] = 0
            for query in "", "?permanent=true":
                try:
                    call_registry(node_id, f"/subjects/{name}{query}", method="DELETE")
                except urllib.error.HTTPError as error:
                    if error.code != 404:
                        raise
            del self.subjects[name]
            self.report.counts["subjects deleted"] += 1

    def attach_contract(self, name, *nodes):
        """Sends one change of the metadata to several nodes, which must add only one version."""
        body = {"metadata": {"properties": {"owner": name}}, "version": -1}
        for node_id in nodes:
            added = call_registry(node_id, f"/subjects/{name}/versions", body)
            if added["metadata"]["properties"] != {"owner": name, "confluent:version": "2"}:
                self.report.anomaly("contract is wrong", added)
            if self.schemas.setdefault(added["id"], name) != name:
                self.report.anomaly("schema id is used twice", (name, self.schemas[added["id"]]))

    def delete_and_restore(self):
        """Fills and deletes a topic, reuses its name, and restores it under another name."""
        name, acknowledged, succeeds = f"short-{next(numbers)}", set(), self.cluster.succeeds
        restored = f"{name}-restored"
        if self.stopping.wait(10) or not succeeds("topic", "create", name, "-p", 1, "-r", 3):
            return
        producer = idempotent_producer(name, {"message.timeout.ms": CALL_TIMEOUT * 1000})
        for number in range(20):
            producer.produce(name, str(number), on_delivery=lambda error, record: (
                error or acknowledged.add(record.value().decode())))
        # A record that is still being sent could reach the second topic of this name.
        producer.flush(TIMEOUT)
        if len(acknowledged) < 20 or not succeeds("topic", "delete", name):
            return
        self.stopping.wait(random.uniform(0, 8))
        reused = [name] if succeeds("topic", "create", name, "-p", 1, "-r", 3) else []
        if succeeds("topic", "restore", name, "--as", restored):
            logs, _ = read_to_end([(it, 0) for it in (restored, *reused)])
            self.report.counts["topics restored"] += 1
            if {it.value for it in logs[restored, 0]} != acknowledged or logs.get((name, 0)):
                self.report.anomaly("restored topic differs", logs)
        for topic in name, restored:
            self.cluster.insist("topic", "delete", topic, "--if-exists")

    def check_internal_topics(self, node_id):
        """Checks the offsets at their current group coordinators, and the schemas at one node."""
        for group in OFFSET_GROUPS:
            with closing(consumer(group)) as client:
                self.check_offset(group, client, TIMEOUT)
        for schema_id, name in self.schemas.items():
            if not self.subjects.get(name):
                continue
            found = json.loads(call_registry(node_id, f"/schemas/ids/{schema_id}")["schema"])
            if found["name"] != name:
                self.report.anomaly("schema id has changed", (schema_id, name, found))
