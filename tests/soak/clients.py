"""What the writers and the readers share: client settings, threads and transactions."""

import itertools
import random
import re
import sys
import threading
import time

from cluster import BOOTSTRAP
from confluent_kafka import (OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer,
                             TopicPartition)
from history import ABORTED, COMMITTED, UNKNOWN, Record, partitions_of
from report import TIMEOUT, Stalled

# Short timeouts, so that the clients give up a connection within a fault.
SETTINGS = {
    "bootstrap.servers": BOOTSTRAP, "socket.timeout.ms": 6000,
    "socket.connection.setup.timeout.ms": 4000, "reconnect.backoff.max.ms": 1000,
    "topic.metadata.refresh.interval.ms": 10_000, "enable.metrics.push": False,
}
CALL_TIMEOUT = 20
numbers = itertools.count()


class PlannedCrash(Exception):
    """A producer is dropped while its transaction is open."""


class Workload:
    """A set of client threads, each of which repeats a function until `stop`."""

    def __init__(self, cluster, history, report):
        self.cluster, self.history, self.report = cluster, history, report
        self.stopping, self.threads = threading.Event(), []

    def spawn(self, function, *arguments):
        """A client error is normal during a fault: it is counted, and `function` starts again."""
        def repeat():
            while not self.stopping.is_set():
                try:
                    function(*arguments)
                except (AttributeError, LookupError, NameError, TypeError, Stalled) as error:
                    self.report.anomaly(f"{name} failed", repr(error))
                    self.stopping.wait(5)
                except Exception as error:
                    summary = re.sub(r"\d+", "N", repr(error))[:120]
                    self.report.counts[f"error in {function.__name__}: {summary}"] += 1
                    print(time.strftime("%T", time.gmtime()), name, repr(error), file=sys.stderr)
                    self.stopping.wait(0.5)

        name = " ".join([function.__name__, *(it for it in arguments if isinstance(it, str))])
        self.threads.append(threading.Thread(target=repeat, name=name, daemon=True))
        self.threads[-1].start()

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join(TIMEOUT)
            if thread.is_alive():
                raise Stalled(f"waited {TIMEOUT} s for the end of {thread.name}")

    def begin(self, producer):
        """Begins a transaction and returns its name."""
        name = f"t{next(numbers)}"
        self.history.outcomes[name] = ABORTED
        producer.begin_transaction()
        return name

    def end(self, producer, name, may_commit=True):
        """Commits, or sometimes aborts or crashes. Returns whether the transaction committed."""
        if not may_commit or random.random() < 0.2:
            producer.flush(5)
            self.report.counts["transactions aborted"] += 1
            if random.random() < 0.1:
                raise PlannedCrash
            producer.abort_transaction(CALL_TIMEOUT)
            return False
        self.history.outcomes[name] = UNKNOWN
        try:
            producer.commit_transaction(CALL_TIMEOUT)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            producer.abort_transaction(CALL_TIMEOUT)
            self.history.outcomes[name] = ABORTED
            return False
        self.history.outcomes[name] = COMMITTED
        self.report.counts["transactions committed"] += 1
        return True


def idempotent_producer(name, more=()):
    return Producer({**SETTINGS, "client.id": name, "enable.idempotence": True,
                     "request.timeout.ms": 5000, "linger.ms": 20, **dict(more)})


def transactional_producer(name, timeout=CALL_TIMEOUT):
    """Returns a new producer, which has aborted the open transaction of the one before it."""
    producer = idempotent_producer(
        name, {"transactional.id": name, "transaction.timeout.ms": 20_000})
    producer.init_transactions(timeout)
    return producer


def consumer(group, more=()):
    return Consumer({**SETTINGS, "group.id": group, "client.id": group, "enable.auto.commit": False,
                     "auto.offset.reset": "earliest", "isolation.level": "read_committed",
                     **dict(more)})


def text(data):
    """Decodes a key or a value, without its padding."""
    return data and data.decode().rstrip()


def read_to_end(partitions, settings=None):
    """Returns each partition's committed records, and the last stable offset at which they end."""
    logs, ends = {it: [] for it in partitions}, {}
    reader, deadline = consumer("final", {"enable.partition.eof": True, **(settings or {})}), time.monotonic() + TIMEOUT
    reader.assign([TopicPartition(*it, OFFSET_BEGINNING) for it in partitions])
    try:
        while missing := logs.keys() - ends.keys():
            if time.monotonic() > deadline:
                raise Stalled(f"waited {TIMEOUT} s for the end of {sorted(missing)}")
            for it in reader.consume(5000, 0.3):
                partition = it.topic(), it.partition()
                if not it.error():
                    logs[partition].append(Record(it.offset(), text(it.key()), text(it.value())))
                elif it.error().code() == KafkaError._PARTITION_EOF:
                    ends[partition] = it.offset()
                else:
                    print(f"reading {partition}: {it.error()}", file=sys.stderr)
    finally:
        reader.close()
    return logs, ends


def read_with_expired(history, topics, settings=None):
    """Like `read_to_end` for all partitions of `topics`, but adds the records that have expired."""
    logs, ends = read_to_end(partitions_of(topics), settings)
    return history.with_expired(logs, time.time()), ends
