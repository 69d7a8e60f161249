"""A confluent-kafka transactional workload that runs through faults and prints its history.

    transact.py confluent-kafka write BOOTSTRAP NAME NUMBER TOPIC PARTITIONS
    transact.py confluent-kafka copy BOOTSTRAP NAME NUMBER FROM TO GROUP

Both roles behave like those in tests/clients/go/transact.go and exit when standard input is closed.
NUMBER is the first record value. See tests/harness/history/transactions.rs for the format.
"""

import faulthandler
import json
import os
import random
import sys
import threading
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from load import Writer, print_line, value_of

RECORDS = 8
PAUSE_S = 0.02
# On average, one in this many transactions is aborted.
ABORTS = 4
# A member leaves and rejoins its group after at most this many transactions.
MAX_TRANSACTIONS_PER_JOIN = 200
TRANSACTION_TIMEOUT_MS = 10000
# A call is retried after this timeout.
TIMEOUT_S = 5
BACKOFF_S = 0.05
# A call that takes longer than this is considered hung.
HANG_TIMEOUT_S = 3 * TIMEOUT_S


class FatalClientError(Exception):
    """The client cannot continue and must be recreated."""


def retry(call, *arguments):
    """Retries a call until it succeeds or fails with a non-retriable error."""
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
            "bootstrap.servers": self.bootstrap, "transactional.id": self.name, "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS,
            # With the default strategy, the producer may never rediscover its group coordinator.
            "metadata.recovery.strategy": "none",
            "linger.ms": 1, "retry.backoff.ms": 50, "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 200,
            **Writer.logs()})
        retry(self.producer.init_transactions, TIMEOUT_S)

    def transaction(self, records, group=None, offsets=None):
        """Runs one transaction and returns whether it was committed.

        Each record is (topic, partition, source position). `offsets` are committed for `group`.
        """
        # Dump the stack traces if the next transaction does not start in time.
        faulthandler.dump_traceback_later(4 * HANG_TIMEOUT_S)
        line = {"f": "transaction", "w": self.name, "began": time.monotonic_ns(), "r": []}
        if group:
            line["group"] = group
        commit_requested = False
        try:
            self.producer.begin_transaction()
            for topic, partition, origin in records:
                self.send(line["r"], topic, partition, origin)
                # Pause about three times per transaction, regardless of its size.
                if random.randrange(len(records)) < 3:
                    time.sleep(random.random() * PAUSE_S)
            if group:
                self.send_offsets(line, *offsets)
            while self.producer.flush(TIMEOUT_S) > 0:
                pass
            line["asked"] = time.monotonic_ns()
            commit_requested = random.randrange(ABORTS) != 0
            retry(self.producer.commit_transaction if commit_requested else self.producer.abort_transaction, TIMEOUT_S)
            line["outcome"] = "committed" if commit_requested else "aborted"
        except KafkaException as error:
            line.setdefault("asked", time.monotonic_ns())
            line["outcome"], line["error"] = "unknown" if commit_requested else "aborted", str(error)
            self.abort(line, error)
        finally:
            line["ended"] = time.monotonic_ns()
            print_line(json.dumps(line, separators=(",", ":")))
        return line["outcome"] == "committed"

    def send_offsets(self, line, offsets, group):
        """Sends offsets with a watchdog: librdkafka can wait forever for a former group
        coordinator.
        """
        watch = threading.Timer(HANG_TIMEOUT_S, self.replace, [line])
        watch.daemon = True
        watch.start()
        try:
            retry(self.producer.send_offsets_to_transaction, offsets, group, TIMEOUT_S)
        finally:
            watch.cancel()

    def replace(self, line):
        """Re-executes this process with the same transactional id, which aborts the transaction.

        The outcome is known because no commit was requested.
        """
        print(self.name, "is hung; restarting", file=sys.stderr, flush=True)
        line["asked"] = line["ended"] = time.monotonic_ns()
        line["outcome"], line["error"] = "aborted", "a call did not return"
        print_line(json.dumps(line, separators=(",", ":")))
        arguments = sys.argv[:4] + [self.name, str(self.next)] + sys.argv[6:]
        os.execv(sys.executable, [sys.executable, *arguments])

    def abort(self, line, error):
        """Aborts a failed transaction. A successful abort proves that it was not committed."""
        print(self.name, error, file=sys.stderr, flush=True)
        if not error.args[0].txn_requires_abort():
            raise FatalClientError
        try:
            retry(self.producer.abort_transaction, TIMEOUT_S)
            line["outcome"] = "aborted"
        except KafkaException as worse:
            print(self.name, worse, file=sys.stderr, flush=True)
            raise FatalClientError from worse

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
            left = random.randint(1, MAX_TRANSACTIONS_PER_JOIN)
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
            # Rewind to the committed offsets.
            for partition in retry(consumer.committed, consumer.assignment(), TIMEOUT_S):
                partition.offset = partition.offset if partition.offset >= 0 else OFFSET_BEGINNING
                consumer.seek(partition)


def is_record(message):
    """Returns True for a record and False for a transient error. Raises on a fatal error."""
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
        except (FatalClientError, KafkaException) as error:
            print(name, "recreates its client:", repr(error), file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
