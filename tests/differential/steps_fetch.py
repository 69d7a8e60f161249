"""Steps that read logs: Fetch with and without a session, offset lookups, and DeleteRecords."""

from dataclasses import dataclass, field

import steps_produce
from sequence import BATCH_BYTES_MAX, RECORD_TIME_MS, STARTED_MS, TIMEOUT_MS, step

LARGE = 1 << 20


@dataclass
class Session:
    id: int
    epoch: int
    # The versions that the session can continue in: 12 adds the last fetched epoch, and 13 topic ids.
    versions: tuple
    # Whether the size limits may be smaller than a batch.
    is_tight: bool
    # The topic and the last listed fetch parameters of each partition, by topic name and index.
    partitions: dict = field(default_factory=dict)


def size(s, smallest=0):
    """Returns a size limit, with small values as likely as large ones."""
    return smallest + int(2 ** s.random.uniform(5, 13))


def current_epoch(s):
    return s.pick(-1, 0) if s.chance(0.97) else 1


def choose_partitions(s, is_tight, topics=None):
    """Returns the topic and the fetch parameters of some partitions, by topic name and index."""
    chosen = {}
    for topic in topics or s.some_topics():
        for index in s.some_partitions(topic):
            limit = s.pick(LARGE, size(s, 0 if is_tight else BATCH_BYTES_MAX))
            chosen[topic.name, index] = topic, dict(
                Partition=index, FetchOffset=s.offset(topic, index), CurrentLeaderEpoch=current_epoch(s),
                LastFetchedEpoch=s.pick(-1, 0) if s.chance(0.97) else 1, PartitionMaxBytes=LARGE if topic.is_recompressed else limit)
    return chosen


def by_topic(partitions):
    topics = {}
    for topic, parameters in partitions:
        topics.setdefault(topic.name, dict(Topic=topic.name, TopicId=topic.id, Partitions=[]))["Partitions"].append(parameters)
    return list(topics.values())


def limits(s, partitions, may_accumulate=True):
    """Returns the fields that apply to a whole fetch, which reads `partitions`."""
    body = dict(MaxWaitMs=s.pick(0, 25, 40, 60), IsolationLevel=s.pick(0, 1), RackId=s.usually("", "rack"),
                MinBytes=s.pick(0, 1, 1), MaxBytes=16 * LARGE)
    if not any(topic.is_recompressed for topic, _ in partitions):
        body["MaxBytes"] = s.pick(LARGE, LARGE, s.usually(size(s), 0))
        if may_accumulate:
            total = sum(it["PartitionMaxBytes"] for _, it in partitions)
            body["MinBytes"] = s.pick(body["MinBytes"], size(s), size(s), total + s.pick(-1, 0, 1))
    return body


def send(s, version, body):
    """Sends a fetch, and repeats it if the machine was too slow to tell whether Kafka waited."""
    while True:
        response, is_undecided = s.pair.fetch(version, body)
        if session_id := response.get("SessionId"):
            body = dict(body, SessionId=session_id, SessionEpoch=body["SessionEpoch"] and body["SessionEpoch"] + 1)
        if not is_undecided:
            return response, body
        body = dict(body, MaxWaitMs=s.pair.options.long_wait_ms)


@step(12)
def fetch(s):
    partitions = choose_partitions(s, is_tight=True).values()
    send(s, s.version("Fetch"), dict(limits(s, partitions), Topics=by_topic(partitions)))


def open_session(s):
    version, is_tight = s.version("Fetch", low=7), s.chance(0.4)
    versions = (7, 11) if version < 12 else (12, 12) if version == 12 else (13, 99)
    chosen = choose_partitions(s, is_tight)
    body = dict(limits(s, chosen.values()), Topics=by_topic(chosen.values()), SessionEpoch=0, SessionId=s.session.id if s.session else 0)
    response, _ = send(s, version, body)
    s.session = Session(response["SessionId"], 1, versions, is_tight, chosen) if response["SessionId"] else None


@step(10)
def fetch_in_session(s):
    session = s.session
    if not session or s.chance(0.12):
        return open_session(s)
    version = s.version("Fetch", *session.versions)
    changed = choose_partitions(s, session.is_tight) if s.chance(0.6) else {}
    # A client removes the partitions of a deleted topic, and those that have returned an error.
    gone = [key for key, (topic, _) in session.partitions.items() if s.topics.get(topic.name) is not topic]
    forgotten = [key for key in session.partitions if key not in changed and (key in gone or s.chance(0.15))]
    if any(key in changed for key in gone):
        return open_session(s)
    removed = [(session.partitions[key][0], key[1]) for key in forgotten]
    partitions = {key: it for key, it in {**session.partitions, **changed}.items() if key not in forgotten}
    # The backlog of a partition counts with its first batch only if it is read first.
    body = dict(limits(s, partitions.values(), may_accumulate=not session.is_tight), Topics=by_topic(changed.values()),
                ForgottenTopicsData=by_topic(removed), SessionId=session.id, SessionEpoch=session.epoch + s.chance(0.03))
    previous, session.partitions = session.partitions, partitions
    response, body = send(s, version, body)
    if response["SessionId"]:
        session.epoch = body["SessionEpoch"]
    elif response["ErrorCode"] or partitions:
        session.partitions = previous
    else:
        s.session = None


@step(1.5)
def fetch_until_produced(s):
    """Whether the fetch or the batch arrives first, the fetch must return the batch early."""
    topic = s.pick(*s.topics.values())
    index = s.random.randrange(len(topic.ends))
    latest = s.call("ListOffsets", ReplicaId=-1, Topics=[dict(Name=topic.name, Partitions=[dict(PartitionIndex=index, Timestamp=-1)])])
    end = topic.ends[index] = latest["Topics"][0]["Partitions"][0]["Offset"]
    parameters = dict(Partition=index, FetchOffset=end, LastFetchedEpoch=s.pick(-1, 0), PartitionMaxBytes=size(s, 60))
    body = dict(MaxWaitMs=s.pair.options.long_wait_ms, MinBytes=s.pick(1, 60), Topics=by_topic([(topic, parameters)]))

    def produce():
        steps_produce.send(s, s.version("Produce"), [(topic, [index])])
        return topic.ends[index] > end
    s.pair.fetch_during(s.version("Fetch"), body, produce)


@step(4)
def list_offsets(s):
    version = s.version("ListOffsets")
    # Each special timestamp needs a version: the end, the start, the largest timestamp, and three for tiers.
    special = [it for it, first in {-1: 0, -2: 0, -3: 7, -4: 8, -5: 9, -6: 11}.items() if version >= first or s.chance(0.05)]
    topics = [dict(Name=topic.name, Partitions=[
        dict(PartitionIndex=it, CurrentLeaderEpoch=current_epoch(s),
             Timestamp=s.pick(s.pick(*special), s.usually(RECORD_TIME_MS + s.random.randrange(110), 0, STARTED_MS, 1 << 60)))
        for it in s.some_partitions(topic)]) for topic in s.some_topics()]
    s.call("ListOffsets", version, ReplicaId=-1, IsolationLevel=s.pick(0, 1), Topics=topics, TimeoutMs=TIMEOUT_MS)


@step(1)
def offset_for_leader_epoch(s):
    s.call("OffsetForLeaderEpoch", ReplicaId=s.pick(-1, -2), Topics=[dict(Topic=topic.name, Partitions=[
        dict(Partition=it, CurrentLeaderEpoch=current_epoch(s), LeaderEpoch=s.pick(0, 0, 1, -1))
        for it in s.some_partitions(topic)]) for topic in s.some_topics()])


@step(0.7)
def delete_records(s):
    [topic] = s.some_topics(1)
    response = s.call("DeleteRecords", TimeoutMs=TIMEOUT_MS, Topics=[dict(Name=topic.name, Partitions=[
        dict(PartitionIndex=it, Offset=s.usually(s.offset(topic, it) // s.pick(1, 3), -1, -2))
        for it in s.some_partitions(topic)])])
    topic.starts.update({it["PartitionIndex"]: it["LowWatermark"] for it in response["Topics"][0]["Partitions"] if not it["ErrorCode"]})
