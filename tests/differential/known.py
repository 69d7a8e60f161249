"""The accepted differences between Corelog's responses and Kafka's, each with its reason.

`run --write-manual` copies the texts into the manual. List a difference only if it is deliberate or
an accident of Kafka's implementation, and make its rule as narrow as possible.
"""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

from batches import CODEC_MASK
from sequence import BATCH_BYTES_MAX, STARTED_MS

MANUAL = Path(__file__).resolve().parents[2] / "docs/user/kafka-differences.md"
BEGIN, END = "<!-- tests/differential/run --write-manual writes this list. -->\n", "<!-- End of the generated list. -->\n"
# Stands for a field or an array element that only the other response has.
ABSENT = type("Absent", (), {"__repr__": lambda _: "absent"})()
RULES = []


@dataclass
class Rule:
    name: str
    text: str
    function: object
    # Matches the end of the paths of the fields that the rule explains. None for a rewrite.
    fields: re.Pattern | None
    ends_sequence: bool = False


def accepts(fields, ends_sequence=False):
    """Registers `function(exchange, Kafka's value, Corelog's value)`, which returns whether it
    explains a difference in one of `fields`. Its docstring is the text for the manual."""
    def register(function):
        RULES.append(Rule(function.__name__, function.__doc__, function, re.compile(rf"(^|\.)({fields})$"), ends_sequence))
    return register


class StatesDiffer(Exception):
    """Ends a sequence after a known difference that leaves the brokers in different states."""


def rewrites(function):
    """Registers `function(exchange)`, which removes a difference from the responses before they are
    compared, and returns whether there was one."""
    RULES.append(Rule(function.__name__, function.__doc__, function, None))


def rewrite(exchange):
    """Applies all rewrites, and returns the names of those that changed something."""
    return [it.name for it in RULES if it.fields is None and it.function(exchange)]


def explain(exchange, field, kafka, corelog):
    """Returns the rule that explains a difference, or None."""
    rules = (it for it in RULES if it.fields and it.fields.search(field))
    return next((it for it in rules if it.function(exchange, kafka, corelog)), None)


def manual():
    """Returns the manual's page with a current list."""
    before, _, rest = MANUAL.read_text().partition(BEGIN)
    items = [textwrap.fill(" ".join(it.text.split()), 100, initial_indent="* ", subsequent_indent="  ", break_on_hyphens=False)
             for it in RULES]
    return before + BEGIN + "\n" + "\n".join(items) + "\n\n" + END + rest.partition(END)[2]


# Any API


@accepts("Port|ClusterId|LogDir|UsableBytes|TotalBytes")
def addresses(_, kafka, corelog):
    """Ids, ports, directories and disk space belong to each installation. Arrays may be in
    another order, because Kafka's order is mostly that of a hash table."""
    return type(kafka) is type(corelog) and corelog not in (-1, "")


@accepts(r"\w*Timestamp|LogAppendTimeMs|TransactionStartTimeMs")
def clocks(_, kafka, corelog):
    """Timestamps that a broker assigns come from its own clock."""
    return min(kafka, corelog) >= STARTED_MS


@accepts("ErrorMessage|BatchIndexErrorMessage")
def error_messages(exchange, kafka, corelog):
    """The text that accompanies an error code is often different. Corelog's messages name the
    remedy, and clients act only on the code. Without an error, the text is null where Kafka's may be
    empty or "NONE"."""
    return exchange.parents[0].get("ErrorCode") != 0 or {kafka, corelog} <= {None, "", "NONE"}


@accepts(r"Produce\..*LogStartOffset|DescribeTransactions\..*(StartTimeMs|ProducerId|ProducerEpoch)|EndpointType")
def fields_beside_an_error(exchange, kafka, corelog):
    """In an entry with an error, Corelog sets the log start offset of Produce and the numbers of
    DescribeTransactions to -1, and DescribeCluster repeats the endpoint type. Clients do not read them."""
    return exchange.parents[0]["ErrorCode"] != 0 and (corelog == -1 or exchange.api == "DescribeCluster")


# Topics and configs


@accepts(r"CreateTopics\.Topics\.Configs\.ConfigSource")
def source_of_retention(exchange, kafka, corelog):
    """If the configuration file sets `log.retention.hours`, CreateTopics reports the source of
    `retention.ms` as the default, like DescribeConfigs in both brokers. Kafka's CreateTopics reports
    the file."""
    return (exchange.parents[0]["Name"], kafka, corelog) == ("retention.ms", 4, 5)


@accepts(r"CreateTopics\.Topics\.Configs\.Value")
def form_of_a_value(exchange, kafka, corelog):
    """CreateTopics returns a config's value as DescribeConfigs does, such as `1.0`. Kafka's returns the
    request's text, such as `1`."""
    return corelog == kafka + ".0"


@accepts("Documentation")
def documentation(_, kafka, corelog):
    """DescribeConfigs returns Corelog's own documentation of each config."""
    return bool(kafka and corelog)


@accepts(r"(Incremental)?AlterConfigs\..*ErrorCode")
def two_faults_in_a_config_change(_, kafka, corelog):
    """For an invalid config of a topic that does not exist, Corelog reports the topic and Kafka the
    config."""
    return (kafka, corelog) == (40, 3)


@accepts(r"AlterPartitionReassignments\..*ErrorCode")
def two_faults_in_a_reassignment(_, kafka, corelog):
    """If a reassignment is invalid and also changes the replication factor against the client's
    wish, Corelog reports the change, which the broker finds before it asks the controller."""
    return (kafka, corelog) == (39, 38)


# Produce

# MESSAGE_TOO_LARGE, INVALID_TIMESTAMP and INVALID_RECORD.
INVALID_BATCH = {10, 32, 87}


@accepts(r"Produce\..*(ErrorCode|RecordErrors)")
def two_faults_in_a_batch(exchange, kafka, corelog):
    """If a batch is too large or has invalid records, and has a second fault too, the brokers may
    report different ones."""
    codes = {it["ErrorCode"] for it in exchange.parents}
    return len(codes - {0}) == 2 and bool(codes & INVALID_BATCH)


@accepts(r"Produce\..*ErrorCode")
def several_producers_and_an_unknown_topic(_, kafka, corelog):
    """A transactional request with batches of several producer ids or epochs is rejected. If it also
    names an unknown partition, Corelog reports that partition as unknown, and Kafka repeats
    `INVALID_PRODUCER_ID_MAPPING` for it."""
    return kafka == 49 and corelog in (3, 100)


@accepts(r"Produce\..*RecordErrors")
def timestamps_of_a_batch(exchange, kafka, corelog):
    """Corelog checks the limits for timestamps against a batch's oldest and newest timestamp.
    `INVALID_TIMESTAMP` therefore lists no single records."""
    return exchange.parents[1]["ErrorCode"] == 32 and corelog is ABSENT


@rewrites
def page_with_a_missing_topic(exchange):
    """In DescribeTopicPartitions, a missing topic counts as one partition towards the limit, which
    bounds the response. The page can therefore end earlier, and the cursor points to the rest."""
    if exchange.api != "DescribeTopicPartitions":
        return False
    topics, cursor = exchange.corelog["Topics"], exchange.corelog["NextCursor"]
    missing = sum(it["ErrorCode"] != 0 for it in topics)
    used = missing + sum(len(it["Partitions"]) for it in topics)
    if not (cursor and missing and used == exchange.request["ResponsePartitionLimit"]):
        return False
    end = cursor["TopicName"], cursor["PartitionIndex"]
    for topic in exchange.kafka["Topics"]:
        topic["Partitions"] = [it for it in topic["Partitions"] if (topic["Name"], it["PartitionIndex"]) < end]
    exchange.kafka.update(Topics=[it for it in exchange.kafka["Topics"] if (it["Name"], 0) < end], NextCursor=cursor)
    return True


@accepts(r"Produce\..*LogAppendTimeMs")
def append_time_of_a_duplicate(exchange, kafka, corelog):
    """For a duplicate batch, Kafka returns the stored batch's timestamp as the log append time,
    although the topic uses `CreateTime`. Corelog returns -1, as for any batch of such a topic."""
    return (0 < kafka < STARTED_MS or kafka in exchange.sequence.append_times) and corelog == -1


@accepts(r"Produce\..*ErrorCode", ends_sequence=True)
def limit_after_compression(exchange, kafka, corelog):
    """A batch that the broker compresses for `compression.type` may exceed `max.message.bytes` in only
    one of the brokers, because the compression libraries differ."""
    return {kafka, corelog} == {0, 10} and exchange.sequence.has_recompressed


# Groups and transactions


@accepts(r"JoinGroup\.GenerationId", ends_sequence=True)
def static_member_with_other_topics(exchange, kafka, corelog):
    """If a static member returns with other topics in its subscription, the group rebalances. In
    Kafka, the member keeps the assignment for its old topics."""
    member = exchange.sequence.members.get(exchange.request["GroupId"])
    is_changed = member and member["Subscription"] != exchange.request["Protocols"][0]["Metadata"]
    return is_changed and not exchange.request["MemberId"] and corelog == kafka + 1


@accepts(r"DescribeGroups\..*MemberAssignment")
def assignment_during_a_rebalance(exchange, kafka, corelog):
    """During a rebalance, DescribeGroups returns no assignments. Kafka returns those of the previous
    generation."""
    group = next(it for it in exchange.kafka["Groups"] if exchange.parents[0] in it["Members"])
    return corelog == b"" and group["GroupState"] != "Stable"


@accepts(r"DescribeTransactions\..*StartTimeMs")
def start_of_an_ended_transaction(exchange, kafka, corelog):
    """DescribeTransactions returns a start time only while a transaction is open or ending. Kafka
    keeps that of the last transaction."""
    return corelog == -1 and exchange.parents[0]["TransactionState"] in ("Empty", "CompleteCommit", "CompleteAbort")


# ListOffsets


@accepts(r"ListOffsets\..*\.(Timestamp|Offset|LeaderEpoch)")
def largest_timestamp_of_a_hidden_record(exchange, kafka, corelog):
    """Kafka's lookup of the largest timestamp can return a record that the client cannot read: one
    that DeleteRecords has removed, or with `read_committed` one in an open transaction. Corelog skips
    deleted records, and returns no offset for an open transaction."""
    ours, theirs = exchange.parents
    name = next(it["Name"] for it in exchange.kafka["Topics"] if any(one is ours for one in it["Partitions"]))
    asked = next(one for it in exchange.request["Topics"] for one in it["Partitions"]
                 if (it["Name"], one["PartitionIndex"]) == (name, ours["PartitionIndex"]))
    is_deleted = ours["Offset"] < exchange.sequence.topics[name].starts.get(ours["PartitionIndex"], 0)
    return asked["Timestamp"] == -3 and (is_deleted or exchange.request["IsolationLevel"] == 1 and theirs["Offset"] == -1)


# Fetch


def fetched(exchange):
    """Returns Kafka's and Corelog's partitions in a Fetch response, by topic and index."""
    return [{(topic.get("Topic") or topic["TopicId"], it["PartitionIndex"]): it
             for topic in response["Responses"] for it in topic["Partitions"]} if exchange.api == "Fetch" else {}
            for response in (exchange.kafka, exchange.corelog)]


def batch_bytes(partitions):
    return sum(it.get("Size") or it["Truncated"] for partition in partitions.values() for it in partition["Records"] or [])


def whole(partition):
    return [it for it in partition["Records"] or [] if "Truncated" not in it] if partition else []


def requested(exchange):
    """Returns the parameters of every partition that a fetch reads, by topic and index."""
    if is_incremental(exchange):
        listed = [(dict(Topic=topic.name, TopicId=topic.id), it) for topic, it in exchange.sequence.session.partitions.values()]
    else:
        listed = [(topic, it) for topic in exchange.request["Topics"] for it in topic["Partitions"]]
    return {(topic["TopicId" if exchange.version >= 13 else "Topic"], it["Partition"]): it for topic, it in listed}


def is_incremental(exchange):
    return exchange.request.get("SessionEpoch", -1) > 0


@rewrites
def shares_of_the_response(exchange):
    """If the records of several partitions come close to the size limit of a Fetch response, the
    partitions may get other shares of it, because Corelog reads its shards concurrently. A partition
    that was cut short ends the wait for `fetch.min.bytes`. In a fetch session, another partition may be
    the first, which is the one that can exceed its limit. Every partition gets its turn."""
    kafka, corelog = fetched(exchange)
    if not batch_bytes(kafka) or not batch_bytes(corelog) or len(requested(exchange)) == 1:
        return False
    limit = exchange.request["MaxBytes"]
    if batch_bytes(corelog) > limit and sum(len(whole(it)) for it in corelog.values()) > 1:
        return False
    used, is_changed = max(batch_bytes(kafka), batch_bytes(corelog)), False
    first = None if is_incremental(exchange) else next(key for key in requested(exchange) if whole(kafka.get(key)))
    for key in {*kafka, *corelog}:
        shorter, longer = sorted([kafka.get(key), corelog.get(key)], key=lambda it: len(whole(it)))
        count, batches = len(whole(shorter)), whole(longer)
        if count == len(batches) or key == first and count == 0:
            continue
        is_oversized = len(batches) == 1 and batches[0]["Size"] > requested(exchange)[key]["PartitionMaxBytes"]
        if is_incremental(exchange) if is_oversized else used + BATCH_BYTES_MAX > limit:
            aborted = [it for it in longer["AbortedTransactions"] or [] if it["FirstOffset"] < batches[count]["BaseOffset"]]
            longer.update(Records=batches[:count] + [{"Truncated": 0}], AbortedTransactions=aborted if count else [], IsCut=True)
            is_changed = True
    return is_changed


@rewrites
def truncated_batches(exchange):
    """Corelog returns only whole batches. Kafka fills a size limit with the beginning of the next
    batch, which clients discard."""
    kafka, corelog = fetched(exchange)
    is_changed = False
    for ours, others, response in (kafka, corelog, exchange.kafka), (corelog, kafka, exchange.corelog):
        for key, partition in ours.items():
            is_cut = partition.pop("IsCut", False)
            if (is_cut or ours is kafka) and whole(partition) != (partition["Records"] or []):
                partition["Records"], is_changed = whole(partition), True
                if is_incremental(exchange) and not partition["Records"] and key not in others:
                    others[key] = dict(partition)
    if exchange.api == "Fetch":
        for partitions, response in (kafka, exchange.kafka), (corelog, exchange.corelog):
            response["Responses"] = [dict(Topic=key[0], **it) for key, it in partitions.items()]
    return is_changed


@accepts(r"Fetch\..*AbortedTransactions")
def empty_aborted_transactions(_, kafka, corelog):
    """Without records, Kafka's list of aborted transactions is sometimes null and sometimes empty.
    Corelog's is null exactly for `read_uncommitted`."""
    return not kafka and not corelog


@accepts(r"Fetch\..*AbortedTransactions")
def later_aborted_transactions(exchange, kafka, corelog):
    """Kafka also lists aborted transactions that begin after the returned records."""
    batches = exchange.parents[0]["Records"]
    listed = kafka if isinstance(kafka, list) else [kafka]
    end = batches[-1]["BaseOffset"] + batches[-1]["LastOffsetDelta"] if batches else -1
    return corelog is ABSENT and all(it["FirstOffset"] > end for it in listed)


@accepts(r"Fetch\..*(HighWatermark|LastStableOffset|LogStartOffset)")
def offsets_when_out_of_range(exchange, kafka, corelog):
    """With `OFFSET_OUT_OF_RANGE`, Corelog returns the partition's offsets, and Kafka returns -1."""
    return exchange.parents[0]["ErrorCode"] == 1 and kafka == -1


@accepts(r"Fetch\..*(HighWatermark|LastStableOffset)")
def offsets_from_before_an_append(exchange, kafka, corelog):
    """If a batch is appended during a fetch, Kafka can return that batch with the high watermark
    from before it. Corelog's high watermark includes the batch."""
    partition = exchange.parents[0]
    return partition["HighWatermark"] == kafka and any(
        (it.get("BaseOffset"), it.get("LastOffsetDelta")) == (kafka, corelog - kafka - 1)
        for it in partition["Records"] or ())


@accepts(r"LastStableOffset|ListOffsets\..*\.Offset")
def stable_offset_below_the_start(exchange, kafka, corelog):
    """If DeleteRecords removes the beginning of an open transaction, Kafka may report a last stable
    offset below the log start offset. Corelog reports the log start offset."""
    starts = [it.starts.get(exchange.parents[0]["PartitionIndex"]) for it in exchange.sequence.topics.values()]
    return (exchange.api == "Fetch" or exchange.request["IsolationLevel"] == 1) and 0 <= kafka < corelog and corelog in starts


@accepts("Kafka did not wait")
def fetch_after_the_stable_offset(exchange, kafka, corelog):
    """A `read_committed` fetch from after the last stable offset waits. Kafka responds at once and
    without records, so its client fetches in a loop until the transaction ends."""
    unstable = exchange.sequence.unstable_offsets
    return exchange.request["IsolationLevel"] == 1 and any(
        it["FetchOffset"] in unstable.get(key, ()) for key, it in requested(exchange).items())


@accepts(r"Fetch\.Responses")
def offsets_after_a_diverging_epoch(exchange, kafka, corelog):
    """After a diverging epoch, a fetch session returns the partition's offsets once more, as after
    an error. Kafka omits them if they have not changed."""
    is_repetition = kafka is ABSENT and is_incremental(exchange) and not corelog["Records"] and not corelog["ErrorCode"]
    return is_repetition and (corelog["Topic"], corelog["PartitionIndex"]) in exchange.sequence.diverged


@accepts("Kafka waited")
def fetch_of_an_unknown_partition(exchange, kafka, corelog):
    """A fetch that names an unknown topic or partition returns at once, as with any other error.
    Kafka first waits for records in the other partitions."""
    return any(it["ErrorCode"] in (3, 100) for it in fetched(exchange)[0].values())


@accepts("only Kafka waited")
def minimum_with_an_oversized_batch(exchange, kafka, corelog):
    """A first batch above the partition's limit counts in full toward `fetch.min.bytes`. When Kafka
    adds up the backlog, it counts that batch only up to the limit, so it may wait longer."""
    partitions, parameters = fetched(exchange)[0], requested(exchange)
    return batch_bytes(partitions) < exchange.request["MinBytes"] and len(parameters) > 1 and any(
        batch_bytes({key: it}) > parameters[key]["PartitionMaxBytes"] for key, it in partitions.items())


@accepts("PartitionSize")
def size_with_padding(_, kafka, corelog):
    """A partition's size in DescribeLogDirs includes the padding to 4 KiB blocks that direct I/O needs."""
    return corelog >= 4096 and 0 < corelog - kafka < 4096


@accepts("Records.Size|PartitionSize")
def size_after_compression(exchange, kafka, corelog):
    """A batch that the broker compresses for `compression.type` has another size, because the
    compression libraries differ."""
    is_plain = exchange.api == "Fetch" and not exchange.parents[0]["Attributes"] & CODEC_MASK
    return exchange.sequence.has_recompressed and not is_plain
