"""The clients that exceed the limits on the memory of groups, while the others must not notice."""

import time
from contextlib import closing

from clients import CALL_TIMEOUT, Workload, consumer, numbers
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from history import APPEND_ONLY, INPUT, partitions_of

PARTITIONS = partitions_of(APPEND_ONLY)
# With this much metadata each, the offsets of PARTITIONS exceed cluster.LIMITS, but half of them fit.
METADATA = "m" * 4000
# A subscription to these topics exceeds cluster.LIMITS.
LONG_NAMES = [f"{it:0240}" for it in range(100)]


class Limits(Workload):
    def start(self):
        for function in self.exceed_offsets, self.exceed_members:
            self.report.expect(function.__name__)
            self.spawn(function)

    def exceed_offsets(self):
        """Commits offsets that fit and then too many, and deletes the group."""
        self.stopping.wait(1)
        group = f"large-{next(numbers)}"
        with closing(consumer(group)) as client:
            def commit(partitions, offset):
                offsets = [TopicPartition(*it, offset, METADATA) for it in partitions]
                client.commit(offsets=offsets, asynchronous=False)

            def committed():
                found = client.committed([TopicPartition(*it) for it in PARTITIONS], CALL_TIMEOUT)
                for it in found:
                    if it.error:
                        raise KafkaException(it.error)
                return [it.offset for it in found if it.offset >= 0]

            half = len(PARTITIONS) // 2
            commit(PARTITIONS[:half], 1)
            try:
                commit(PARTITIONS, 2)
            except KafkaException as error:
                if error.args[0].code() != KafkaError.INVALID_COMMIT_OFFSET_SIZE:
                    raise
            if (found := committed()) != [1] * half:
                self.report.anomaly("group-offsets-bytes is not enforced", (group, found))
            if self.cluster.succeeds("group", "delete", group):
                if found := committed():
                    self.report.anomaly("a deleted group has offsets", (group, found))
                self.report.advance("exceed_offsets")

    def exceed_members(self):
        """Joins a group with a subscription that is too large."""
        self.stopping.wait(1)
        deadline = time.monotonic() + CALL_TIMEOUT
        with closing(consumer("crowded", {"group.protocol": "consumer"})) as member:
            member.subscribe([INPUT, *LONG_NAMES])
            while time.monotonic() < deadline:
                if (polled := member.poll(0.5)) is None:
                    continue
                if not polled.error():
                    self.report.anomaly("group-members-bytes is not enforced", polled.offset())
                    return
                # librdkafka reports GROUP_MAX_SIZE_REACHED as a fatal error, with only this text.
                if "maximum size" in polled.error().str():
                    self.report.advance("exceed_members")
                    return
