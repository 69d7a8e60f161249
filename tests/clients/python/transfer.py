"""Copies a topic in transactions with confluent-kafka, and reads what was committed.

    transfer.py confluent-kafka copy BOOTSTRAP ID FROM TO
    transfer.py confluent-kafka read BOOTSTRAP TOPIC
    transfer.py confluent-kafka hold BOOTSTRAP TOPIC TIMEOUT_MS

copy says "C count" after a commit and "A" after every other transaction, which it aborts; it ends when there is nothing left to
copy, and with an error after any that it gets: whoever runs it starts it again. read says "partition value". hold writes a
record, says "open", and commits when standard input ends.
"""

import os
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

PATIENCE_S = 20


def say(line):
    sys.stdout.write(line.replace("\n", " ") + "\n")
    sys.stdout.flush()


def consumer_of(bootstrap, group):
    return Consumer({
        "bootstrap.servers": bootstrap, "group.id": group, "isolation.level": "read_committed",
        "enable.auto.commit": False, "auto.offset.reset": "earliest", "enable.partition.eof": True,
        "session.timeout.ms": 6000, "heartbeat.interval.ms": 500, "fetch.wait.max.ms": 20})


def records_of(messages, ended):
    """What was read; partitions that have ended are noted."""
    records = []
    for message in messages:
        if message.error() is None:
            ended.discard(message.partition())
            records.append(message)
        elif message.error().code() == KafkaError._PARTITION_EOF:
            ended.add(message.partition())
        elif not message.error().retriable():
            raise KafkaException(message.error())
    return records


def copy(bootstrap, name, source, target):
    consumer = consumer_of(bootstrap, name)
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name, "transaction.timeout.ms": 10000})
    producer.init_transactions(PATIENCE_S)
    partitions = len(producer.list_topics(source, PATIENCE_S).topics[source].partitions)
    consumer.subscribe([source])
    ended, rounds = set(), 0
    while True:
        records = records_of(consumer.consume(10, 0.2), ended)
        if not records:
            # A member that was killed may still hold some of them.
            if len(ended) == partitions == len(consumer.assignment()):
                return
            continue
        rounds += 1
        producer.begin_transaction()
        offsets = {}
        for record in records:
            producer.produce(target, record.value(), partition=record.partition())
            offsets[record.partition()] = record.offset() + 1
        offsets = [TopicPartition(source, index, offset) for index, offset in offsets.items()]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), PATIENCE_S)
        if rounds % 2 == 0:
            producer.abort_transaction(PATIENCE_S)
            ended.clear()
            for partition in consumer.committed(consumer.assignment(), PATIENCE_S):
                partition.offset = partition.offset if partition.offset >= 0 else OFFSET_BEGINNING
                consumer.seek(partition)
            say("A")
        else:
            producer.commit_transaction(PATIENCE_S)
            say(f"C {len(records)}")


def read(bootstrap, topic):
    consumer = consumer_of(bootstrap, "reader")
    partitions = consumer.list_topics(topic, PATIENCE_S).topics[topic].partitions
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in partitions])
    ended = set()
    while len(ended) < len(partitions):
        for record in records_of(consumer.consume(100, 0.2), ended):
            say(f"{record.partition()} {record.value().decode()}")


def hold(bootstrap, topic, timeout_ms):
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "held", "transaction.timeout.ms": int(timeout_ms)})
    producer.init_transactions(PATIENCE_S)
    producer.list_topics(topic, PATIENCE_S)
    producer.begin_transaction()
    producer.produce(topic, b"held")
    producer.flush(PATIENCE_S)
    say("open")
    sys.stdin.read()
    producer.commit_transaction(PATIENCE_S)


if __name__ == "__main__":
    try:
        {"copy": copy, "read": read, "hold": hold}[sys.argv[2]](*sys.argv[3:])
    except KafkaException as error:
        say(f"E {error!r}")
        # Without a last word to the broker, as a program that falls.
        os._exit(1)
