"""Checks a compacted topic against a model, using confluent-kafka.

    compaction.py BOOTSTRAP TOPIC KEYS RECORDS SEED

Creates the topic and produces RECORDS random updates and tombstones for KEYS keys with an
idempotent producer, while the test may kill the broker. Prints "P count" as records are
acknowledged. It then rereads the topic until enough obsolete records have been removed, and checks
that each key's newest record is at its acknowledged offset, that every record matches what was
acknowledged at its offset, and that offsets increase. The last line is "passed: ..." or "FAILED:
...".

A self-test runs first and checks that each kind of error is detected.
"""

import functools
import random
import sys
import time
from array import array

import confluent_kafka
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 4
DELETES = 0.1
# The fraction of obsolete records that must be removed. The active segments are not compacted, and in
# the smallest run they can hide a third of those records.
REMOVED_FRACTION = 0.6
COMPACTION_TIMEOUT_S = 180
TOPIC = {
    "cleanup.policy": "compact",
    "min.cleanable.dirty.ratio": "0.05",
    "delete.retention.ms": "1000",
}


def print_line(line):
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def value_of(key, version):
    """Returns the value for a version of a key. The value identifies both."""
    return b"%d.%d." % (key, version) + b"x" * ((key + version * 31) % 400)


class Model:
    """The acknowledged records by offset, and the newest offset of each key."""

    def __init__(self, keys):
        # Key and version by offset. -1 marks an unacknowledged offset, and a version below -1 a
        # tombstone.
        self.keys = [array("q") for _ in range(PARTITIONS)]
        self.versions = [array("q") for _ in range(PARTITIONS)]
        self.newest = array("q", [-1]) * keys

    def add(self, partition, offset, key, version):
        keys, versions = self.keys[partition], self.versions[partition]
        while len(keys) <= offset:
            keys.append(-1)
            versions.append(-1)
        if keys[offset] != -1:
            raise ValueError(f"two records at offset {offset} of partition {partition}")
        keys[offset], versions[offset] = key, version
        self.newest[key] = max(self.newest[key], offset)

    def outdated(self):
        return sum(len(keys) for keys in self.keys) - sum(offset >= 0 for offset in self.newest)

    def compare(self, partitions):
        """Returns the mismatches. `partitions` holds each partition's (offset, key, value) list."""
        wrong, seen = [], array("q", [-1]) * len(self.newest)
        for partition, records in enumerate(partitions):
            keys, versions, before = self.keys[partition], self.versions[partition], -1
            for offset, key, value in records:
                if offset <= before:
                    wrong.append(f"order: {offset} comes after {before} in partition {partition}")
                before = offset
                if offset >= len(keys) or keys[offset] != key:
                    wrong.append(f"offset: key {key} was not acknowledged at {offset} of partition {partition}")
                    continue
                version = versions[offset]
                if value != (None if version < -1 else value_of(key, version)):
                    wrong.append(f"value: key {key} has the wrong value at {offset} of partition {partition}")
                seen[key] = offset
        for key, (newest, found) in enumerate(zip(self.newest, seen)):
            if newest == found or newest < 0:
                continue
            deleted = self.versions[key % PARTITIONS][newest] < -1
            if found < 0 and deleted:
                continue
            wrong.append(f"{'back' if deleted else 'lost'}: the newest record of key {key} should be at {newest}, found {found}")
        return wrong


def self_test():
    model = Model(8)
    for key in range(8):
        model.add(key % PARTITIONS, len(model.keys[key % PARTITIONS]), key, 0)
    for key in range(8):
        model.add(key % PARTITIONS, len(model.keys[key % PARTITIONS]), key, -2 if key == 3 else 1)
    whole = [
        [(2, key, value_of(key, 1)), (3, key + 4, value_of(key + 4, 1))] if key != 3 else [(3, 7, value_of(7, 1))]
        for key in range(PARTITIONS)
    ]
    if model.compare(whole):
        raise AssertionError(f"a valid topic was rejected: {model.compare(whole)}")
    planted = {
        "lost": lambda topic: topic[0].pop(0),
        "back": lambda topic: topic[3].insert(0, (0, 3, value_of(3, 0))),
        "value": lambda topic: topic[1].__setitem__(0, (2, 1, value_of(1, 0))),
        "offset": lambda topic: topic[1].__setitem__(0, (1, 1, value_of(1, 1))),
        "order": lambda topic: topic[2].reverse(),
    }
    for kind, plant in planted.items():
        topic = [list(records) for records in whole]
        plant(topic)
        if not any(line.startswith(kind + ":") for line in model.compare(topic)):
            raise AssertionError(f"a planted error was not detected: {kind}")


def create(bootstrap, topic, records):
    # Choose a segment size that gives each partition a moderate number of segments.
    config = TOPIC | {"segment.bytes": str((16 if records > 1_000_000 else 1) << 20)}
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(topic, PARTITIONS, 1, config=config)])[topic].result(30)


def write(bootstrap, topic, model, keys, records, rng):
    producer = confluent_kafka.Producer(
        {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": True,
            "acks": "all",
            "linger.ms": 20,
            "delivery.timeout.ms": 600_000,
            "queue.buffering.max.messages": 200_000,
            "reconnect.backoff.max.ms": 500,
        }
    )
    acknowledged = 0

    def done(key, version, error, message):
        nonlocal acknowledged
        if error is not None:
            raise RuntimeError(f"a record of key {key} was not acknowledged: {error}")
        model.add(message.partition(), message.offset(), key, version)
        acknowledged += 1
        if acknowledged % 1000 == 0:
            print_line(f"P {acknowledged}")

    versions = array("q", [0]) * keys
    for number in range(records):
        # Write every key once, then random keys.
        key = number if number < keys else rng.randrange(keys)
        version = versions[key]
        versions[key] += 1
        deletes = number >= keys and rng.random() < DELETES
        value = None if deletes else value_of(key, version)
        callback = functools.partial(done, key, -2 - version if deletes else version)
        while True:
            try:
                producer.produce(topic, value, b"%d" % key, key % PARTITIONS, on_delivery=callback)
                break
            except BufferError:
                producer.poll(0.1)
        if number % 100 == 0:
            producer.poll(0)
    while producer.flush(1.0) > 0:
        pass
    if acknowledged != records:
        raise RuntimeError(f"{acknowledged} of {records} records were acknowledged")


def read(bootstrap, topic):
    """Returns all records of the topic, by partition."""
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "unused",
            "enable.auto.commit": False,
            "check.crcs": True,
            # The broker may still be killed. librdkafka repeats a fetch, but not a query for the
            # end offset.
            "enable.partition.eof": True,
        }
    )
    found = [[] for _ in range(PARTITIONS)]
    consumer.assign([confluent_kafka.TopicPartition(topic, it, 0) for it in range(PARTITIONS)])
    left = set(range(PARTITIONS))
    deadline = time.monotonic() + COMPACTION_TIMEOUT_S
    while left:
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out reading partitions {left} to their ends")
        for message in consumer.consume(10_000, timeout=1.0):
            if not message.error():
                found[message.partition()].append((message.offset(), int(message.key()), message.value()))
            elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                left.discard(message.partition())
            else:
                raise RuntimeError(str(message.error()))
    consumer.close()
    return found


def main():
    bootstrap, topic, keys, records, seed = sys.argv[1], sys.argv[2], *map(int, sys.argv[3:6])
    self_test()
    model = Model(keys)
    create(bootstrap, topic, records)
    write(bootstrap, topic, model, keys, records, random.Random(seed))
    outdated = model.outdated()
    print_line("W")
    deadline = time.monotonic() + COMPACTION_TIMEOUT_S
    while True:
        found = read(bootstrap, topic)
        wrong = model.compare(found)
        gone = records - sum(len(partition) for partition in found)
        if wrong:
            print_line(f"FAILED: {len(wrong)} wrong, such as {wrong[:3]}")
            sys.exit(1)
        if gone >= REMOVED_FRACTION * outdated:
            break
        if time.monotonic() > deadline:
            print_line(f"FAILED: only {gone} of {outdated} outdated records are gone")
            sys.exit(1)
    print_line(f"passed: {records} records of {keys} keys acknowledged, {gone} of {outdated} outdated ones gone, nothing else")


if __name__ == "__main__":
    main()
