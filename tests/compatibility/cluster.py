"""The row for what Spark requires of a cluster.

A Spark query ends if a broker reports an existing topic as unknown, or an end offset below one that
was reported before. This row sends Spark's requests far more often than Spark does.
"""

import struct
import threading
import time
from collections import Counter

from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient
from kafka_wire import Connection, compact, text
from launcher import free_port
from rig import PARTITIONS, Failure, Row, client_settings, create_topic, printed

TOPIC = "events"
LIST_OFFSETS, METADATA, DESCRIBE_TOPIC_PARTITIONS = 2, 3, 75
UNKNOWN_TOPIC_OR_PARTITION = 3
# The indexes of the nodes to kill in each round.
ROUNDS = [(0,), (1,), (2,), (0, 1), (0, 1, 2), (2,), (1, 2)]
NAME = text(TOPIC)
COMPACT_NAME = compact(TOPIC)


def topic_error(response, name):
    """Returns the error code that precedes the name of the topic."""
    return struct.unpack_from(">h", response, response.index(name) - 2)[0]


def metadata_error(connection):
    return topic_error(connection.call(METADATA, 4, struct.pack(">i", 1) + NAME + b"\0"), NAME)


def has_topic(address):
    with Connection(address, timeout=30) as connection:
        return metadata_error(connection) == 0


class Observer:
    """Polls brokers, one thread each, and writes records in and outside of transactions."""

    def __init__(self):
        self.lock, self.stopped, self.errors = threading.Lock(), threading.Event(), []
        # The highest end offset for each isolation level and partition.
        self.ends, self.checked = Counter(), 0

    def repeat(self, rig, step, *arguments):
        """Calls `step` in a thread until the row ends. Connections may fail meanwhile."""
        def run():
            while not self.stopped.wait(0.002):
                try:
                    step(*arguments)
                except (OSError, KafkaException):
                    pass
                except Exception as error:
                    self.errors.append(error)
                    return

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        rig.callback(thread.join)
        rig.callback(self.stopped.set)

    def poll(self, address):
        with Connection(address, timeout=30) as it:
            while not self.stopped.wait(0.005):
                # Header tags, one topic, the page size, and no cursor.
                request = b"\0\2" + COMPACT_NAME + struct.pack(">bibb", 0, 2000, -1, 0)
                described = it.call(DESCRIBE_TOPIC_PARTITIONS, 0, request)
                errors = metadata_error(it), topic_error(described, COMPACT_NAME)
                if UNKNOWN_TOPIC_OR_PARTITION in errors:
                    raise Failure(f"a broker reported the topic as unknown; error codes {errors}")
                for isolation in 0, 1:
                    self.list_offsets(it, isolation)

    def list_offsets(self, connection, isolation):
        with self.lock:
            before = self.ends.copy()
        request = struct.pack(">ibi", -1, isolation, 1) + NAME + struct.pack(">i", PARTITIONS)
        request += b"".join(struct.pack(">iiq", index, -1, -1) for index in range(PARTITIONS))
        partitions = connection.call(LIST_OFFSETS, 5, request)[12 + len(NAME):]
        for index, error, _, offset, _ in struct.iter_unpack(">ihqqi", partitions):
            key = isolation, index
            if error == UNKNOWN_TOPIC_OR_PARTITION:
                raise Failure(f"ListOffsets reported partition {index} as unknown")
            if error == 0:
                if offset < before[key]:
                    raise Failure(f"the end offset of partition {index} fell from {before[key]} "
                                  f"to {offset} at isolation level {isolation}")
                with self.lock:
                    self.ends[key] = max(self.ends[key], offset)
                    self.checked += 1

    def write(self, bootstrap, is_transactional):
        mode = {"transactional.id": "writer"} if is_transactional else {"acks": 1}
        producer = Producer(client_settings(bootstrap, {"linger.ms": 0, **mode}))
        if is_transactional:
            producer.init_transactions(5)
        while not self.stopped.wait(0.01):
            if is_transactional:
                producer.begin_transaction()
            for index in range(PARTITIONS):
                producer.produce(TOPIC, "event", partition=index)
            if is_transactional:
                producer.commit_transaction(5)
            producer.poll(0)

    def await_progress(self, rig):
        """Waits until every end offset has risen at both isolation levels."""
        before = self.ends.copy()
        keys = [(isolation, index) for isolation in (0, 1) for index in range(PARTITIONS)]
        rig.wait("all end offsets had risen", lambda: self.errors or all(
            self.ends[key] > before[key] + 20 for key in keys))
        if self.errors:
            raise self.errors[0]


def is_in_sync(admin):
    try:
        topics = admin.list_topics(timeout=5).topics.values()
    except KafkaException:
        return False
    return topics and all(len(it.isrs) == 3 for topic in topics for it in topic.partitions.values())


def end_offsets(rig, _guarantee):
    quorum = ",".join(f"{id}@127.0.0.1:{free_port()}" for id in "123")
    nodes = [rig.node(f"node-{id}", "server", "--id", id, "--quorum", quorum, "--shards", "1")
             for id in "123"]
    rig.version = printed(r"corelog (\S+)", nodes[0].binary, "--version") + " (Corelog)"
    bootstrap = ",".join(node.bootstrap for node in nodes)
    admin, observer = AdminClient(client_settings(bootstrap)), Observer()

    def start(stopped):
        for node in stopped:
            node.start()
        for node in stopped:
            node.await_ready()

    start(nodes)
    create_topic(bootstrap, TOPIC, replicas=3)
    # A new topic may be unknown for a moment, as with Apache Kafka.
    for node in nodes:
        rig.wait("every node had the new topic", lambda: has_topic(node.bootstrap))
    for is_transactional in False, True:
        observer.repeat(rig, observer.write, bootstrap, is_transactional)
    for node in nodes:
        observer.repeat(rig, observer.poll, node.bootstrap)
    observer.await_progress(rig)
    for indexes in ROUNDS:
        rig.wait("all replicas were in sync", lambda: is_in_sync(admin))
        killed = [nodes[index] for index in indexes]
        for node in killed:
            node.kill()
        if len(killed) == 1:
            observer.await_progress(rig)
        else:
            time.sleep(3)
        start(killed)
        observer.await_progress(rig)
    return f"{observer.checked:,} end offsets checked; {sum(map(len, ROUNDS))} kills."


ROWS = [
    Row("end-offsets", "[Spark's offset requests](#spark-and-hdfs)", (),
        "Without Spark: polls all three nodes of a cluster while one, two or all are killed.",
        "No topic is unknown, and no end offset falls", end_offsets),
]
