"""One random sequence of requests: the state that its steps share, and the waits for the work that
a broker finishes after its response."""

import itertools
import random
import time
from dataclasses import dataclass, field

# Records carry timestamps from two days before the run, so any later one is from a broker's clock.
STARTED_MS = int(time.time() * 1000)
RECORD_TIME_MS = STARTED_MS - 2 * 86_400_000
# No generated batch is larger than this.
BATCH_BYTES_MAX = 5000
TIMEOUT_MS = 100_000
BARRIER = "barrier"
# The group ids hash to the four partitions of __consumer_offsets.
BARRIER_GROUPS = [f"{BARRIER}{number}" for number in range(4)]
STEPS = []
_numbers = itertools.count(1)


def step(weight):
    """Registers a function that sends one or a few related requests, with its relative frequency."""
    def register(function):
        STEPS.append((function, weight))
        return function
    return register


@dataclass
class Topic:
    name: str
    id: str
    # The last known end offset of each partition.
    ends: list
    # Whether the brokers may have compressed batches themselves, to different sizes.
    is_recompressed: bool = False
    # The log start offsets that DeleteRecords has returned, by partition.
    starts: dict = field(default_factory=dict)


@dataclass
class Sequence:
    pair: object
    seed: int
    # The topics that exist, by name. The other tables belong to the modules with the steps.
    topics: dict = field(default_factory=dict)
    producers: dict = field(default_factory=dict)
    members: dict = field(default_factory=dict)
    session: object = None
    # The offsets after the last stable one in Kafka's last Fetch response, by topic and partition.
    unstable_offsets: dict = field(default_factory=dict)
    # The partitions for which a fetch has returned a diverging epoch, by the same keys.
    diverged: set = field(default_factory=set)
    # The log append times in Kafka's earlier Produce responses.
    append_times: set = field(default_factory=set)

    def __post_init__(self):
        self.random = random.Random(self.seed)
        self.prefix = f"s{next(_numbers)}-"
        self.pair.sequence = self

    def chance(self, probability):
        return self.random.random() < probability

    def pick(self, *choices):
        return self.random.choice(choices)

    def usually(self, usual, *others):
        return usual if self.chance(0.9) else self.pick(*others)

    def some(self, choices, most=3):
        """Returns between one and `most` different elements, in random order."""
        choices = list(choices)
        return self.random.sample(choices, self.random.randint(1, min(most, len(choices))))

    def names(self, kind, count=2):
        return [f"{self.prefix}{kind}{number}" for number in range(count)]

    @property
    def has_recompressed(self):
        return any(it.is_recompressed for it in self.topics.values())

    def is_own(self, name):
        """Whether the name of a topic, group or transactional id is not another sequence's."""
        return not name or name.startswith(self.prefix)

    def version(self, api, low=0, high=99):
        return self.pick(*(it for it in self.pair.versions(api) if low <= it <= high))

    def call(self, api, version=None, **body):
        return self.pair.call(api, self.version(api) if version is None else version, body)

    def some_topics(self, most=2):
        """Returns topics, of which one occasionally does not exist."""
        missing = [Topic(self.prefix + "missing", "ab" * 16, [0])]
        return self.some(list(self.topics.values()) + missing * (not self.topics or self.chance(0.08)), most)

    def some_partitions(self, topic):
        """Returns partition indexes, of which one occasionally does not exist."""
        return self.some(range(len(topic.ends) + self.chance(0.06)), 4)

    def offset(self, topic, index):
        """Returns an offset in the partition, at its end, or occasionally after its end."""
        end = topic.ends[index] if index < len(topic.ends) else 0
        inside = self.random.randint(0, end)
        return end + self.pick(1, 50) if self.chance(0.04) else self.pick(end, inside, inside, max(inside, end - 5))

    def await_metadata(self):
        """Waits until Kafka's broker has applied all changes that its controller has acknowledged.

        The broker shows a change before it has acted on it, but handles one change at a time. So
        two further changes are made. Corelog applies a change before it responds.
        """
        kafka, resource = self.pair.kafka, dict(ResourceType=2, ResourceName=BARRIER)
        for _ in range(2):
            name, value = "retention.bytes", str((1 << 40) + next(_numbers))
            kafka.call("IncrementalAlterConfigs", 1, Resources=[dict(resource, Configs=[dict(Name=name, Value=value)])])
            kafka.poll(lambda it: [config["Value"] for config in it["Results"][0]["Configs"]] == [value],
                       "DescribeConfigs", 4, Resources=[dict(resource, ConfigurationKeys=[name])])

    def await_group_coordinators(self, connection):
        """Waits until the group coordinators have loaded and have committed their earlier writes."""
        for group in BARRIER_GROUPS:
            connection.poll(lambda it: it["Topics"][0]["Partitions"][0]["ErrorCode"] == 0, "OffsetCommit", 8,
                            GroupId=group, Topics=[dict(Name=BARRIER, Partitions=[{}])])

    def await_markers(self, transactional_id):
        """Waits until both brokers have written the markers of a transaction that is ending."""
        for connection in self.pair.connections:
            connection.poll(lambda it: not it["TransactionStates"][0]["TransactionState"].startswith("Prepare"),
                            "DescribeTransactions", 0, TransactionalIds=[transactional_id])

    def prepare_brokers(self):
        """Creates the internal topics of new brokers and waits for their coordinators."""
        for connection in self.pair.connections:
            connection.poll(lambda it: it["Topics"][0]["ErrorCode"] in (0, 36), "CreateTopics", 7, timeoutMs=TIMEOUT_MS,
                            Topics=[dict(Name=BARRIER, NumPartitions=1, ReplicationFactor=1)])
            for kind in 0, 1:
                connection.poll(lambda it: it["ErrorCode"] == 0, "FindCoordinator", 3, Key=BARRIER, KeyType=kind)
            self.await_group_coordinators(connection)
            for name in BARRIER_GROUPS:
                connection.poll(lambda it: it["ErrorCode"] == 0, "InitProducerId", 4, TransactionalId=name,
                                TransactionTimeoutMs=60_000)
        self.await_metadata()

    def run(self, length):
        # Each sequence has its own mix of steps, so that some go deep into one feature.
        functions, weights = zip(*((it, weight * self.pick(0.2, 1, 1, 3)) for it, weight in STEPS))
        first = next(it for it in functions if it.__name__ == "create_topics")
        for function in self.random.choices(functions, weights, k=length):
            (function if self.topics else first)(self)

    def clean_up(self):
        """Deletes the sequence's topics. It uses new connections, which have no pending response."""
        for connection in self.pair.connect():
            connection.call("DeleteTopics", 5, TopicNames=self.names("t", 4), TimeoutMs=TIMEOUT_MS)
        if self.session:
            self.pair.opened[-2].call("Fetch", 12, SessionId=self.session.id, SessionEpoch=-1)
