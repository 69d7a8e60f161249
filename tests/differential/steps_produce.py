"""Steps that produce records: plain, idempotent, and in both versions of transactions (KIP-890)."""

from dataclasses import dataclass, field

import batches
from sequence import RECORD_TIME_MS, TIMEOUT_MS, step
from steps_groups import committed_offsets, membership, some_group

# Longer than any sequence.
TRANSACTION_TIMEOUT_MS = 900_000
FIRST_ZSTD_VERSION = 7


@dataclass
class Producer:
    transactional_id: str | None
    id: int
    epoch: int
    # Whether the producer uses the request versions of transaction version 2.
    is_v2: bool
    # The batches that each partition has accepted in this epoch, by topic id and partition.
    sent: dict = field(default_factory=dict)
    # The partitions in the open transaction.
    added: set = field(default_factory=set)

    def identity(self, s):
        """The fields that name this producer in a request, occasionally with a stale epoch."""
        epoch = self.epoch - (self.epoch > 0 and s.chance(0.04))
        return dict(TransactionalId=self.transactional_id, ProducerId=self.id, ProducerEpoch=epoch)

    def version(self, s, api, first_v2):
        return s.version(api, low=first_v2) if self.is_v2 else s.version(api, high=first_v2 - 1)


def transactional_producer(s):
    """Returns a transactional producer, or None if none exists and none could be initialized."""
    name = s.pick(*s.names("x"))
    return s.producers.get(name) or init_producer_id(s, name)


@step(1)
def init_producer_id(s, name=None):
    name = name or s.pick("idempotent", *s.names("x"))
    transactional_id, old = None if name == "idempotent" else name, s.producers.get(name)
    body = dict(TransactionalId=transactional_id, TransactionTimeoutMs=s.usually(TRANSACTION_TIMEOUT_MS, 800_000, 900_001))
    if old and s.chance(0.4):
        body.update(old.identity(s))
    is_v2 = old.is_v2 if old else s.chance(0.5)
    version = s.version("InitProducerId", high=5)
    if old and transactional_id and old.added:
        # The open transaction is aborted first. Clients repeat the request until that is done.
        end_transaction(s, old)
    response = s.call("InitProducerId", version, **body)
    if transactional_id:
        s.await_markers(transactional_id)
    if response["ErrorCode"] == 0:
        s.producers[name] = Producer(transactional_id, response["ProducerId"], response["ProducerEpoch"], is_v2)
    return s.producers.get(name)


def random_batch(s, version, attributes=0, producer=(-1, -1, -1)):
    def data(most):
        size = s.random.randint(0, most)
        return s.pick(s.random.randbytes(size), b"x" * size)
    records = [(RECORD_TIME_MS + s.random.randrange(100), None if s.chance(0.05) else data(8), s.usually(data(s.pick(20, 900)), None),
                [(b"h", s.pick(None, data(5)))] * s.pick(0, 0, 2)) for _ in range(s.pick(1, 1, 2, 5))]
    codec = s.pick(0, s.random.randint(0, 4 if version >= FIRST_ZSTD_VERSION else 3))
    return batches.build(records, attributes | codec, producer)


def next_batch(s, version, producer, epoch, key):
    """Returns the producer's next batch for a partition, an earlier one, or one after a gap."""
    sent = producer.sent.get(key, [])
    # A client retries no batch of a transaction that has ended.
    retriable = [it for it in sent[-7:] if "HasEnded" not in it]
    if retriable and s.chance(0.12) and version >= FIRST_ZSTD_VERSION:
        return s.pick(*retriable)
    sequence = sent[-1]["BaseSequence"] + sent[-1]["Count"] if sent else 0
    attributes = batches.TRANSACTIONAL if producer.transactional_id else 0
    # Only Kafka detects a gap before a first batch, and only after it has rejected another batch.
    has_gap = s.chance(0.04) and bool(sent or producer.is_v2 or not producer.transactional_id)
    return random_batch(s, version, attributes, (producer.id, epoch, sequence + has_gap))


def send(s, version, chosen, producer=None):
    """Sends one batch to each of the `chosen` pairs of a topic and partition indexes."""
    epoch = producer and producer.identity(s)["ProducerEpoch"]
    sent = {(topic.id, index): next_batch(s, version, producer, epoch, (topic.id, index)) if producer else random_batch(s, version)
            for topic, indexes in chosen for index in indexes}
    data = [dict(Name=topic.name, TopicId=topic.id, PartitionData=[dict(Index=it, Records=[sent[topic.id, it]]) for it in indexes])
            for topic, indexes in chosen]
    response = s.call("Produce", version, TransactionalId=producer and producer.transactional_id,
                      Acks=-1 if producer else s.pick(1, -1), TimeoutMs=TIMEOUT_MS, TopicData=data)
    for found in response["Responses"]:
        topic = next(it for it, _ in chosen if it.name == found.get("Name") or it.id == found.get("TopicId"))
        for result in (it for it in found["PartitionResponses"] if it["ErrorCode"] == 0):
            index = result["Index"]
            batch = sent[topic.id, index]
            topic.ends[index] = max(topic.ends[index], result["BaseOffset"] + batch["Count"])
            if producer and epoch == producer.epoch and batch not in producer.sent.setdefault((topic.id, index), []):
                producer.sent[topic.id, index].append(batch)


def some_partitions(s):
    return [(it, s.some_partitions(it)) for it in s.some_topics()]


@step(8)
def produce(s):
    send(s, s.version("Produce"), some_partitions(s))


@step(4)
def produce_idempotently(s):
    if producer := s.producers.get("idempotent") or init_producer_id(s, "idempotent"):
        send(s, s.version("Produce"), some_partitions(s), producer)


@step(6)
def produce_in_transaction(s):
    if not (producer := transactional_producer(s)):
        return
    chosen = some_partitions(s)
    keys = {(topic.id, index) for topic, indexes in chosen for index in indexes}
    if not producer.is_v2 and not keys <= producer.added and s.chance(0.95):
        body = {"V3AndBelow" + name: value for name, value in producer.identity(s).items()}
        s.call("AddPartitionsToTxn", s.version("AddPartitionsToTxn", high=3), **body,
               V3AndBelowTopics=[dict(Name=topic.name, Partitions=indexes) for topic, indexes in chosen])
    producer.added |= keys
    send(s, producer.version(s, "Produce", 12), chosen, producer)


@step(1.5)
def commit_offsets_in_transaction(s):
    if not (producer := transactional_producer(s)):
        return
    group = some_group(s)
    if not producer.is_v2 and s.chance(0.95):
        s.call("AddOffsetsToTxn", GroupId=group, **producer.identity(s))
    producer.added.add(group)
    s.call("TxnOffsetCommit", producer.version(s, "TxnOffsetCommit", 5), **producer.identity(s),
           **membership(s, group, "GenerationIdOrMemberEpoch"), Topics=committed_offsets(s))


@step(3)
def end_transaction(s, producer=None):
    if not (producer := producer or transactional_producer(s)):
        return
    response = s.call("EndTxn", producer.version(s, "EndTxn", 5), Committed=s.chance(0.5), **producer.identity(s))
    s.await_markers(producer.transactional_id)
    if response["ErrorCode"] == 0:
        producer.added.clear()
        producer.sent = {key: [dict(it, HasEnded=True) for it in sent[-1:]] for key, sent in producer.sent.items()}
        if producer.is_v2:
            producer.id, producer.epoch, producer.sent = response["ProducerId"], response["ProducerEpoch"], {}


@step(1.5)
def describe_producers(s):
    s.call("DescribeProducers", Topics=[dict(Name=topic.name, PartitionIndexes=indexes) for topic, indexes in some_partitions(s)])


@step(1.5)
def describe_transactions(s):
    if s.chance(0.6):
        s.call("DescribeTransactions", TransactionalIds=s.some(s.names("x", 3)))
    else:
        states = s.some(["Empty", "Ongoing", "CompleteCommit", "CompleteAbort", "Sleeping"])
        s.call("ListTransactions", StateFilters=s.pick([], states), DurationFilter=s.usually(-1, 1 << 50),
               ProducerIdFilters=[it.id for it in s.producers.values() if s.chance(0.3)],
               TransactionalIdPattern=s.pick(None, "", s.prefix + ".*", s.prefix + "x[1-9]", "x0"))
