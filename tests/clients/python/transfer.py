"""Copies a topic in transactions with confluent-kafka, and reads what was committed.

    transfer.py confluent-kafka copy BOOTSTRAP ID FROM TO
    transfer.py confluent-kafka read BOOTSTRAP TOPIC
    transfer.py confluent-kafka hold BOOTSTRAP TOPIC TIMEOUT_MS

copy aborts every second transaction, and prints "C count" after a commit and "A" after an abort. It
exits when everything is copied, or on the first error; the test then restarts it. read prints
"partition value" for each record. hold produces one record, prints "open", and commits when
standard input is closed.
"""

import os
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

TIMEOUT_S = 20


def print_line(line):
    sys.stdout.write(line.replace("\n", " ") + "\n")
    sys.stdout.flush()


def consumer_of(bootstrap, group):
    return Consumer({
        "bootstrap.servers": bootstrap, "group.id": group, "isolation.level": "read_committed",
        "enable.auto.commit": False, "auto.offset.reset": "earliest", "enable.partition.eof": True,
        "session.timeout.ms": 6000, "heartbeat.interval.ms": 500, "fetch.wait.max.ms": 20})


def records_of(messages, ended):
    """Returns the records in `messages`, and tracks the partitions at EOF in `ended`."""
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
    producer.init_transactions(TIMEOUT_S)
    partitions = len(producer.list_topics(source, TIMEOUT_S).topics[source].partitions)
    consumer.subscribe([source])
    ended, rounds = set(), 0
    while True:
        records = records_of(consumer.consume(10, 0.2), ended)
        if not records:
            # A killed member may still own some partitions.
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
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)
        if rounds % 2 == 0:
            producer.abort_transaction(TIMEOUT_S)
            ended.clear()
            for partition in consumer.committed(consumer.assignment(), TIMEOUT_S):
                partition.offset = partition.offset if partition.offset >= 0 else OFFSET_BEGINNING
                consumer.seek(partition)
            print_line("A")
        else:
            producer.commit_transaction(TIMEOUT_S)
            print_line(f"C {len(records)}")


def read(bootstrap, topic):
    consumer = consumer_of(bootstrap, "reader")
    partitions = consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in partitions])
    ended = set()
    while len(ended) < len(partitions):
        for record in records_of(consumer.consume(100, 0.2), ended):
            print_line(f"{record.partition()} {record.value().decode()}")


def hold(bootstrap, topic, timeout_ms):
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "held", "transaction.timeout.ms": int(timeout_ms)})
    producer.init_transactions(TIMEOUT_S)
    producer.list_topics(topic, TIMEOUT_S)
    producer.begin_transaction()
    producer.produce(topic, b"held")
    producer.flush(TIMEOUT_S)
    print_line("open")
    sys.stdin.read()
    producer.commit_transaction(TIMEOUT_S)


if __name__ == "__main__":
    try:
        {"copy": copy, "read": read, "hold": hold}[sys.argv[2]](*sys.argv[3:])
    except KafkaException as error:
        print_line(f"E {error!r}")
        # Exit without closing the clients, to simulate a crash.
        os._exit(1)
