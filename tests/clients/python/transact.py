"""Transactions with confluent-kafka that go on through every fault, and the history of them on standard output.

    transact.py confluent-kafka write BOOTSTRAP NAME NUMBER TOPIC PARTITIONS
    transact.py confluent-kafka copy BOOTSTRAP NAME NUMBER FROM TO GROUP

Both do what the Go program does, and end with standard input. NUMBER is the first value. The lines are those of
tests/harness/history/transactions.rs.
"""

import faulthandler
import json
import os
import random
import sys
import threading
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from load import Writer, say, value_of

RECORDS = 8
PAUSE_S = 0.02
# One in so many is aborted.
ABORTS = 4
# After so many transactions at most a member leaves its group and joins it again.
STAY = 200
TIMEOUT_MS = 10000
# Each call is made again after this time.
PATIENCE_S = 5
BACKOFF_S = 0.05
# A call that has not succeeded in so long never will.
HANGS_S = 3 * PATIENCE_S


class Fallen(Exception):
    """The client cannot go on: another one must."""


def persist(call, *arguments):
    """Makes a call until it is done, or has failed for good."""
    while True:
        try:
            return call(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            time.sleep(BACKOFF_S)


class Transactions:
    def __init__(self, bootstrap, name, number, stopping):
        self.bootstrap, self.name, self.next, self.stopping = bootstrap, name, number, stopping
        self.producer = None

    def connect(self):
        self.producer = Producer({
            "bootstrap.servers": self.bootstrap, "transactional.id": self.name, "transaction.timeout.ms": TIMEOUT_MS,
            # So that it finds its group's coordinator again.
            "metadata.recovery.strategy": "none",
            "linger.ms": 1, "retry.backoff.ms": 50, "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 200,
            **Writer.logs()})
        persist(self.producer.init_transactions, PATIENCE_S)

    def transaction(self, records, group=None, offsets=None):
        """Sends records (topic, partition, the place of the original) with the offsets of a group; whether it was committed."""
        # Should there be no next one, the log says where it stands.
        faulthandler.dump_traceback_later(4 * HANGS_S)
        line = {"f": "transaction", "w": self.name, "began": time.monotonic_ns(), "r": []}
        if group:
            line["group"] = group
        asked = False
        try:
            self.producer.begin_transaction()
            for topic, partition, origin in records:
                self.send(line["r"], topic, partition, origin)
                # A few times in each transaction, however long it is.
                if random.randrange(len(records)) < 3:
                    time.sleep(random.random() * PAUSE_S)
            if group:
                self.send_offsets(line, *offsets)
            while self.producer.flush(PATIENCE_S) > 0:
                pass
            line["asked"] = time.monotonic_ns()
            asked = random.randrange(ABORTS) != 0
            persist(self.producer.commit_transaction if asked else self.producer.abort_transaction, PATIENCE_S)
            line["outcome"] = "committed" if asked else "aborted"
        except KafkaException as error:
            line.setdefault("asked", time.monotonic_ns())
            line["outcome"], line["error"] = "unknown" if asked else "aborted", str(error)
            self.abort(line, error)
        finally:
            line["ended"] = time.monotonic_ns()
            say(json.dumps(line, separators=(",", ":")))
        return line["outcome"] == "committed"

    def send_offsets(self, line, offsets, group):
        """Librdkafka may wait for ever here: for the broker that coordinated the group, when it has itself given that one up."""
        watch = threading.Timer(HANGS_S, self.replace, [line])
        watch.daemon = True
        watch.start()
        try:
            persist(self.producer.send_offsets_to_transaction, offsets, group, PATIENCE_S)
        finally:
            watch.cancel()

    def replace(self, line):
        """Goes on as another process with the same name, which ends the transaction. Nobody has asked for its commit."""
        print(self.name, "hangs and is replaced", file=sys.stderr, flush=True)
        line["asked"] = line["ended"] = time.monotonic_ns()
        line["outcome"], line["error"] = "aborted", "a call did not return"
        say(json.dumps(line, separators=(",", ":")))
        arguments = sys.argv[:4] + [self.name, str(self.next)] + sys.argv[6:]
        os.execv(sys.executable, [sys.executable, *arguments])

    def abort(self, line, error):
        """Ends a transaction that has failed. That it could be aborted proves that it was not committed."""
        print(self.name, error, file=sys.stderr, flush=True)
        if not error.args[0].txn_requires_abort():
            raise Fallen
        try:
            persist(self.producer.abort_transaction, PATIENCE_S)
            line["outcome"] = "aborted"
        except KafkaException as worse:
            print(self.name, worse, file=sys.stderr, flush=True)
            raise Fallen from worse

    def send(self, sent, topic, partition, origin):
        record = {"p": f"{topic}/{partition}", "v": self.next}
        if origin:
            record["from"] = origin
        self.next += 1
        sent.append(record)

        def delivered(error, message):
            if error is None:
                record["offset"] = message.offset()

        self.producer.produce(topic, value_of(record["v"], 200), partition=partition, on_delivery=delivered)
        self.producer.poll(0)

    def write(self, topic, partitions):
        self.connect()
        while not self.stopping.is_set():
            self.transaction([(topic, random.randrange(partitions), None) for _ in range(random.randint(1, RECORDS))])

    def copy(self, source, target, group):
        consumer = Consumer({
            "bootstrap.servers": self.bootstrap, "group.id": group, "isolation.level": "read_committed",
            "enable.auto.commit": False, "auto.offset.reset": "earliest", "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 500, "fetch.wait.max.ms": 100, "retry.backoff.ms": 50, "reconnect.backoff.ms": 20,
            "reconnect.backoff.max.ms": 200, **Writer.logs()})
        try:
            self.connect()
            consumer.subscribe([source])
            left = random.randint(1, STAY)
            while left > 0 and not self.stopping.is_set():
                originals = [it for it in consumer.consume(50, 0.1) if is_record(it)]
                if originals:
                    left -= 1
                    self.copy_some(consumer, originals, target, group)
        finally:
            consumer.close()

    def copy_some(self, consumer, originals, target, group):
        records, offsets = [], {}
        for it in originals:
            origin = {"p": f"{it.topic()}/{it.partition()}", "offset": it.offset()}
            records.append((target, it.partition(), origin))
            offsets[it.partition()] = TopicPartition(it.topic(), it.partition(), it.offset() + 1)
        if not self.transaction(records, group, (list(offsets.values()), consumer.consumer_group_metadata())):
            # What was read is read again.
            for partition in persist(consumer.committed, consumer.assignment(), PATIENCE_S):
                partition.offset = partition.offset if partition.offset >= 0 else OFFSET_BEGINNING
                consumer.seek(partition)


def is_record(message):
    """Whether it is one, and no error that passes."""
    error = message.error()
    if error is not None and (error.fatal() or error.code() == KafkaError._STATE):
        raise KafkaException(error)
    return error is None


def main():
    role, bootstrap, name, number, *topics = sys.argv[2:]
    stopping = threading.Event()

    def listen():
        sys.stdin.read()
        stopping.set()

    threading.Thread(target=listen, daemon=True).start()
    transactions = Transactions(bootstrap, name, int(number), stopping)
    while not stopping.is_set():
        try:
            if role == "write":
                transactions.write(topics[0], int(topics[1]))
            else:
                transactions.copy(*topics)
        except (Fallen, KafkaException) as error:
            print(name, "begins anew:", repr(error), file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
