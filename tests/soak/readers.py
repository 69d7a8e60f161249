"""The clients that read: three consumer groups, a share group and an exactly-once pipeline."""

import itertools
import queue
import random
import threading
import time
from contextlib import closing, suppress

import kafka
from clients import CALL_TIMEOUT, SETTINGS, Workload, consumer, text, transactional_producer
from cluster import BOOTSTRAP
from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer, TopicPartition
from history import APPEND_ONLY, GROUPS, INPUT, OUTPUT, partitions_of
from report import TIMEOUT, until

CLASSIC = {"session.timeout.ms": 10_000, "heartbeat.interval.ms": 2000,
           "max.poll.interval.ms": 30_000}
# With the automatic offset store, close() can commit past records that were never returned
# (findings/librdkafka-close-skips-records.sh).
AUTO_COMMIT = {"enable.auto.commit": True, "enable.auto.offset.store": False,
               "auto.commit.interval.ms": 1000}
INPUT_PARTITIONS = partitions_of({INPUT: APPEND_ONLY[INPUT]})
PIPELINE = "pipeline"


def send_offsets(producer, offsets, group):
    """Adds offsets to the transaction, and returns whether that succeeded.

    After it has lost its connections, librdkafka 2.16 can wait in this call for ever, whatever the
    timeout, without sending a request. The call is then abandoned together with its producer.
    """
    results = queue.SimpleQueue()

    def call():
        try:
            producer.send_offsets_to_transaction(offsets, group, CALL_TIMEOUT)
            results.put(True)
        except KafkaException:
            results.put(False)

    threading.Thread(target=call, name="send_offsets", daemon=True).start()
    try:
        return results.get(timeout=CALL_TIMEOUT + 5)
    except queue.Empty:
        raise TimeoutError("send_offsets_to_transaction ignored its timeout") from None


class Copier:
    """The consumer of a pipeline member, which outlives the member's producers."""

    def __init__(self):
        self.consumer, self.must_rewind = consumer(PIPELINE, CLASSIC), True
        self.consumer.subscribe([INPUT], on_assign=self.invalidate, on_revoke=self.invalidate,
                                on_lost=self.invalidate)

    def invalidate(self, *_):
        self.must_rewind = True

    def rewind(self):
        """Returns to the committed offsets."""
        self.consumer.poll(0.1)
        assignment = self.consumer.assignment()
        for it in self.consumer.committed(assignment, CALL_TIMEOUT) if assignment else ():
            if it.error:
                raise KafkaException(it.error)
            self.consumer.seek(TopicPartition(INPUT, it.partition, max(it.offset, 0)))
        self.must_rewind = False

    def next_batch(self):
        """Returns the records of half a second, or none if the group has rebalanced meanwhile."""
        batch, end = [], time.monotonic() + 0.5
        while time.monotonic() < end:
            record = self.consumer.poll(0.1)
            if record is not None and not record.error():
                batch.append(record)
        return [] if self.must_rewind else batch


class Readers(Workload):
    def start(self):
        # The partitions and offsets whose acceptance the broker has confirmed to the share group.
        self.accepted = set()
        for group, partition in itertools.product(GROUPS, partitions_of(APPEND_ONLY)):
            self.report.expect(group, *partition)
        for group, partition in itertools.product(("share", PIPELINE), INPUT_PARTITIONS):
            self.report.expect(group, *partition)
        for member in 1, 2:
            self.spawn(self.consume, "classic", CLASSIC)
            self.spawn(self.consume, "kip-848",
                       {"group.protocol": "consumer", "client.rack": f"rack-{member}"})
            self.spawn(self.copy, f"{PIPELINE}-{member}", Copier())
        self.spawn(self.consume_with_sessions)
        self.spawn(self.share)

    def await_end(self):
        """Waits until every reader has as many records as were acknowledged."""
        history = self.history

        def lags():
            found = {("share", *it): len(history.acknowledged[it]) - len(history.shared[it])
                     for it in INPUT_PARTITIONS}
            for group, (topic, index) in itertools.product(GROUPS, partitions_of(APPEND_ONLY)):
                written = history.acknowledged[INPUT if topic == OUTPUT else topic, index]
                received = history.received[group, (topic, index)]
                found[group, topic, index] = len(written) - len(received)
            return {reader: lag for reader, lag in found.items() if lag > 0}

        until(lambda: f"readers that lack records: {lags()}", lambda: not lags())

    def observe(self, group, partition, offset, timestamp_ms, data):
        self.report.advance(group, *partition)
        self.history.timestamps[partition][offset] = timestamp_ms / 1000
        first = self.history.received[group, partition].setdefault(offset, text(data))
        if first != text(data):
            self.report.anomaly("two values at one offset", (group, partition, offset, first))

    def consume(self, group, settings):
        """A member that leaves after a minute or two."""
        end = time.monotonic() + random.uniform(40, 120)
        with closing(consumer(group, {**settings, **AUTO_COMMIT})) as member:
            member.subscribe(list(APPEND_ONLY))
            while not self.stopping.is_set() and time.monotonic() < end:
                for it in member.consume(500, 0.5):
                    if it.error():
                        self.report.counts[f"error in {group}: {it.error().name()}"] += 1
                        continue
                    self.observe(group, (it.topic(), it.partition()), it.offset(), it.timestamp()[1],
                                 it.value())
                    # The partition may have been revoked.
                    with suppress(KafkaException):
                        member.store_offsets(it)

    def consume_with_sessions(self):
        """kafka-python uses fetch sessions, and librdkafka does not."""
        member = kafka.KafkaConsumer(
            *APPEND_ONLY, bootstrap_servers=BOOTSTRAP.split(","), group_id="sessions",
            auto_offset_reset="earliest", isolation_level="read_committed",
            session_timeout_ms=10_000, request_timeout_ms=12_000, metadata_max_age_ms=10_000,
            reconnect_backoff_max_ms=1000, fetch_min_bytes=8192)
        try:
            while not self.stopping.is_set():
                for it in itertools.chain(*member.poll(500).values()):
                    self.observe("sessions", (it.topic, it.partition), it.offset, it.timestamp, it.value)
        finally:
            # A poll that raises may have moved the position past records that it never returned.
            member.close(autocommit=False)

    def share(self):
        settings = {**SETTINGS, "group.id": "share", "share.acknowledgement.mode": "explicit"}
        with closing(ShareConsumer(settings)) as member:
            member.subscribe([INPUT])
            while not self.stopping.wait(0.2):
                batch = [it for it in member.poll(0.3) if not it.error()]
                positions = {(it.partition(), it.offset()) for it in batch}
                if again := positions & self.accepted:
                    self.report.anomaly("accepted record is delivered again", sorted(again))
                for it in batch:
                    self.history.shared[INPUT, it.partition()].add(it.offset())
                    member.acknowledge(it, AcknowledgeType.ACCEPT)
                for partition, error in member.commit_sync(CALL_TIMEOUT).items() if batch else ():
                    if not error:
                        self.accepted.update(it for it in positions if it[0] == partition.partition)
                        self.report.advance("share", INPUT, partition.partition)

    def copy(self, transactional_id, copier):
        """Copies INPUT to OUTPUT. After a rebalance or an abort it reads the records again."""
        copier.invalidate()
        producer = transactional_producer(transactional_id)
        while not self.stopping.is_set():
            if copier.must_rewind:
                copier.rewind()
            group = copier.consumer.consumer_group_metadata()
            if not (batch := copier.next_batch()):
                continue
            name = self.begin(producer)
            for it in batch:
                producer.produce(OUTPUT, f"{text(it.value())}|{name}", partition=it.partition())
            ends = {it.partition(): it.offset() + 1 for it in batch}
            offsets = [TopicPartition(INPUT, *it) for it in ends.items()]
            has_offsets = send_offsets(producer, offsets, group)
            if not self.end(producer, name, may_commit=has_offsets):
                copier.invalidate()
                continue
            for index in ends:
                self.report.advance(PIPELINE, INPUT, index)

    def check_pipeline_offsets(self, ends):
        with closing(consumer(PIPELINE)) as client:
            found = client.committed([TopicPartition(*it) for it in INPUT_PARTITIONS], TIMEOUT)
        if [it.offset for it in found] != [ends[it] for it in INPUT_PARTITIONS]:
            self.report.anomaly("the pipeline's offsets are not at the end", (found, ends))
