"""What the clients did and saw, and the checker that compares it with the logs. No I/O.

Every written value is unique. It starts with a number that rises in the order of the sends, and a
value of a transaction continues with "|" and the transaction's name.
"""

from collections import Counter, defaultdict, namedtuple

COMMITTED, ABORTED, UNKNOWN = "committed", "aborted", "unknown"
# The pipeline copies each partition of INPUT to the same partition of OUTPUT, exactly once.
INPUT, OUTPUT = "plain", "copied"
APPEND_ONLY = {INPUT: 3, "tiered": 2, OUTPUT: 3}
COMPACTED = {"keyed": 2, "keyed-in-transactions": 2}
GROUPS = ("classic", "kip-848", "sessions")

Record = namedtuple("Record", "offset key value")


def partitions_of(topics):
    return [(topic, index) for topic, count in topics.items() for index in range(count)]


def number_of(value):
    return int(value.partition("|")[0])


def last_values(log):
    """Returns the latest value of each key that is not deleted."""
    return {key: value for key, value in {it.key: it.value for it in log}.items() if value}


class History:
    """The client threads add to it. A partition is a pair of a topic name and an index."""

    def __init__(self, retention=None):
        # The age in seconds at which the append-only topics delete a record, or None.
        self.retention = retention
        # For each append-only partition, the timestamp in seconds of each received offset.
        self.timestamps = defaultdict(dict)
        # The outcome of each transaction, and of each keyed write outside a transaction.
        self.outcomes = {}
        # For each append-only partition, the offset of each acknowledged number, or None.
        self.acknowledged = defaultdict(dict)
        # For each compacted partition and key, the values sent, each with its name in `outcomes`.
        self.writes = defaultdict(lambda: defaultdict(list))
        # For each group and partition, the value that a member received at each offset.
        self.received = defaultdict(dict)
        # For each partition of INPUT, the offsets that the share group received.
        self.shared = defaultdict(set)

    def with_expired(self, logs, now):
        """Completes `logs` with the records that retention may have deleted by `now`, as the first
        group received them. A younger record that is missing stays missing."""
        def complete(partition):
            records = {
                offset: Record(offset, None, value)
                for offset, value in self.received[GROUPS[0], partition].items()
                if self.timestamps[partition][offset] <= now - self.retention}
            records |= {it.offset: it for it in logs[partition]}
            return [records[it] for it in sorted(records)]

        return {it: complete(it) for it in logs} if self.retention else logs

    def check(self, logs):
        """Yields the kind and the details of each anomaly. `logs` has each partition's records, as
        a read_committed consumer gets them."""
        for partition, log in logs.items():
            checks = [self.check_aborted(log)]
            if partition[0] in COMPACTED:
                checks.append(self.check_keys(partition, log))
            else:
                checks += self.check_writes(partition, log), self.check_reads(partition, logs)
            for kind, examples in (found for check in checks for found in check):
                if examples:
                    yield kind, f"{partition}: {len(examples)}, such as {sorted(examples)[:5]}"

    def check_aborted(self, log):
        values = (it.value for it in log if it.value)
        yield "aborted record is visible", [
            it for it in values if self.outcomes.get(it.partition("|")[2]) == ABORTED]

    def check_keys(self, partition, log):
        found, returned, wrong = last_values(log), [], []
        for key in found.keys() | self.writes[partition].keys():
            allowed = [None]
            for value, name in self.writes[partition].get(key, ()):
                outcome = self.outcomes.get(name, UNKNOWN)
                if outcome != ABORTED:
                    allowed = [value] if outcome == COMMITTED else [*allowed, value]
            if found.get(key) not in allowed:
                (returned if allowed == [None] else wrong).append((key, found.get(key), allowed))
        yield "deleted key has returned", returned
        yield "wrong last value", wrong

    def check_writes(self, partition, log):
        numbers = [number_of(it.value) for it in log]
        offsets = {number_of(it.value): it.offset for it in log}
        acknowledged = self.acknowledged[partition]
        yield "record is duplicated", [it for it, count in Counter(numbers).items() if count > 1]
        yield "records are reordered", [it for it in zip(numbers, numbers[1:]) if it[0] > it[1]]
        yield "acknowledged record is lost", acknowledged.keys() - offsets.keys()
        yield "record has moved", [
            number for number, offset in acknowledged.items()
            if offset is not None and offsets.get(number, offset) != offset]

    def check_reads(self, partition, logs):
        topic, index = partition
        values = {it.offset: it.value for it in logs[partition]}
        for group in GROUPS:
            received = self.received[group, partition]
            yield f"group {group} skipped records", values.keys() - received.keys()
            yield f"group {group} read records that are not in the log", (
                received.items() - values.items())
        if topic == INPUT:
            yield "share group skipped records", values.keys() - self.shared[partition]
        if topic == OUTPUT:
            expected = {number_of(it.value) for it in logs[INPUT, index]}
            yield "copy differs from its input", expected ^ set(map(number_of, values.values()))


def differences(first, second):
    """Returns the partitions whose content differs between two replicas' logs. Replicas compact
    independently, so only the latest values of a compacted partition must be equal."""
    def content(logs, partition):
        return last_values(logs[partition]) if partition[0] in COMPACTED else logs[partition]

    return [it for it in first if content(first, it) != content(second, it)]


def self_test():
    """Plants each anomaly in a correct history. Raises unless the checker reports it."""
    source, copy, keyed = (INPUT, 0), (OUTPUT, 0), ("keyed", 0)
    logs = {
        source: [Record(0, None, "1"), Record(1, None, "2"), Record(2, None, "3")],
        copy: [Record(0, None, "1|a"), Record(4, None, "2|c"), Record(5, None, "3|c")],
        keyed: [Record(0, "x", "4|a"), Record(1, "y", "5|a"), Record(2, "x", None),
                Record(3, "y", "6|c")],
    }
    history = History()
    history.outcomes = {"a": COMMITTED, "b": ABORTED, "c": COMMITTED, "d": UNKNOWN}
    history.acknowledged[source] = {1: 0, 2: 1, 3: None}
    history.writes[keyed].update(
        x=[("4|a", "a"), (None, "c")], y=[("5|a", "a"), ("6|c", "c"), ("7|d", "d"), ("8|b", "b")])
    history.shared[source] = {0, 1, 2}
    for group in GROUPS:
        for partition in source, copy:
            history.received[group, partition] = {it.offset: it.value for it in logs[partition]}

    def kinds(partition, log):
        return {kind for kind, _ in history.check({**logs, partition: log})}

    one, two, three = logs[source]
    for partition, log in (keyed, logs[keyed][3:]), (keyed, [Record(4, "y", "7|d")]):
        assert not kinds(partition, log), f"false alarm for {log}: {kinds(partition, log)}"
    assert not differences(logs, {**logs, keyed: logs[keyed][3:]})
    assert differences(logs, {**logs, keyed: logs[keyed][:2]}) == [keyed]
    assert differences(logs, {**logs, source: [one, two]}) == [source]
    for expected, partition, log in [
        ("acknowledged record is lost", source, [one, three]),
        ("record is duplicated", source, [one, two, three, Record(3, None, "3")]),
        ("records are reordered", source, [one, Record(1, None, "3"), Record(2, None, "2")]),
        ("record has moved", source, [one, Record(2, None, "2"), Record(3, None, "3")]),
        ("group sessions skipped records", source, [one, two, three, Record(3, None, "9")]),
        ("share group skipped records", source, [one, two, three, Record(3, None, "9")]),
        ("group classic read records that are not in the log", source, [one, two]),
        ("copy differs from its input", copy, logs[copy][:2]),
        ("aborted record is visible", copy, [*logs[copy], Record(6, None, "9|b")]),
        ("deleted key has returned", keyed, [logs[keyed][0], logs[keyed][3]]),
        ("wrong last value", keyed, logs[keyed][:3]),
        ("wrong last value", keyed, []),
    ]:
        assert expected in kinds(partition, log), f"the checker missed: {expected}"

    history.retention, history.timestamps[source] = 10, {0: 100, 1: 101, 2: 102}
    assert history.with_expired({source: [three]}, now=111) == {source: [one, two, three]}
    assert history.with_expired({source: [three]}, now=110) == {source: [one, three]}
