"""Sends a request to both brokers and compares the responses.

Requests and responses use Kafka's ids. The ids that Corelog assigns are mapped to them one to one.
"""

import struct
import time
from collections import Counter
from dataclasses import dataclass

import batches
import kafka_wire
import known
from kafka_codec import NO_UUID, Codec, definition, versions

# The fields that hold ids which a broker assigns, and the kind of each id.
ID_FIELDS = {"TopicId": "topic", "ProducerId": "producer", "V3AndBelowProducerId": "producer",
             "ProducerIdFilters": "producer", "MemberId": "member", "Leader": "member", "SessionId": "session"}
NO_ID = {"topic": NO_UUID, "producer": -1, "member": "", "session": 0}
# The fields that identify an element of an array.
KEY_FIELDS = ("Topic", "Name", "GroupId", "TransactionalId", "Key", "ResourceType", "ResourceName", "TopicId",
              "PartitionIndex", "Partition", "Index", "PartitionId", "BatchIndex", "FirstOffset", "MemberId",
              "Principal", "Operation", "PermissionType", "PatternType")
# These arrays are ordered by offset or by precedence.
ORDERED = {"Records", "Synonyms"}
# These responses can include what other sequences have left behind: the array, and the name's field.
LISTS = {"Metadata": ("Topics", "Name"), "ListGroups": ("Groups", "GroupId"),
         "ListTransactions": ("TransactionStates", "TransactionalId")}
ABSENT = known.ABSENT
NOT_LEADER_OR_FOLLOWER = 6
HANG_SECONDS = 120
POLL_SECONDS = 0.005


class Mismatch(Exception):
    """The brokers differ in a way that is not listed. `field` names the first difference."""

    def __init__(self, field, details):
        super().__init__(details)
        self.field = field


class Connection:
    """A connection to one broker, with at most one request in flight."""

    def __init__(self, broker):
        self.broker = broker
        self.wire = kafka_wire.Connection(broker.bootstrap, "test", HANG_SECONDS)

    def close(self):
        self.wire.close()

    def send(self, api, version, body):
        codec = Codec(api + "Request", version)
        encoded = b"\0" * codec.is_flexible + codec.encode(convert(body, encode_records))
        self.pending, self.sent_at = (api, version), time.monotonic()
        self.wire.send(codec.message["apiKey"], version, encoded)

    def receive(self):
        """Returns the response, and sets `elapsed_ms`."""
        api, version = self.pending
        codec = Codec(api + "Response", version)
        try:
            response = self.wire.receive()
            self.elapsed_ms = (time.monotonic() - self.sent_at) * 1000
            header_tags = int(codec.is_flexible and api != "ApiVersions")
            return convert(codec.decode(response[header_tags:]), decode_records)
        except (OSError, ValueError, struct.error) as error:
            raise Mismatch(f"{api} response", f"{self.broker.name} sent no valid response: {error!r}") from None

    def call(self, api, version, **body):
        self.send(api, version, body)
        return self.receive()

    def poll(self, is_done, api, version, **body):
        """Repeats a request until `is_done` accepts its response."""
        deadline = time.monotonic() + HANG_SECONDS
        while not is_done(response := self.call(api, version, **body)):
            if time.monotonic() > deadline:
                raise Mismatch(f"{api} response", f"{self.broker.name} still responds with {response}")
            time.sleep(POLL_SECONDS)
        return response


def convert(value, change):
    """Copies a message, with `change(field name, value)` applied to each field from the inside out."""
    if isinstance(value, dict):
        return {key: change(key, convert(it, change)) for key, it in value.items()}
    return [convert(it, change) for it in value] if isinstance(value, list) else value


def encode_records(name, value):
    return b"".join(map(batches.encode, value)) if name == "Records" else value


def decode_records(name, value):
    return batches.decode(value) if name == "Records" and value is not None else value


@dataclass
class Exchange:
    """A request and both responses, which is what the rules in known.py examine."""

    api: str
    version: int
    request: dict
    kafka: dict
    corelog: dict
    # The generator's state, a `sequence.Sequence`.
    sequence: object
    # While a difference is examined: the structs that contain the field, in each response.
    parents: tuple = ()


class Totals:
    """Counts over a whole run."""

    def __init__(self):
        self.requests, self.errors, self.known, self.waits = Counter(), Counter(), Counter(), Counter()


class Pair:
    """Connections to both brokers for one sequence. `plant` alters Corelog's messages."""

    def __init__(self, brokers, totals, options, plant=None):
        self.brokers, self.totals, self.options, self.plant = brokers, totals, options, plant
        self.opened, self.transcript, self.sequence = [], [], None
        self.kafka, self.corelog = self.connections = self.connect()
        self.corelog_ids, self.kafka_ids = {}, {}
        self.served = [{it["ApiKey"]: range(it["MinVersion"], it["MaxVersion"] + 1)
                   for it in connection.call("ApiVersions", 3, ClientSoftwareName="test", ClientSoftwareVersion="1")["ApiKeys"]}
                  for connection in self.connections]

    def connect(self):
        self.opened += [Connection(it) for it in self.brokers]
        return self.opened[-2:]

    def close(self):
        for connection in self.opened:
            connection.close()

    def versions(self, api):
        """The versions of an API that both brokers serve."""
        message = definition(api + "Request")
        key = message["apiKey"]
        return [it for it in versions(message["validVersions"]) if all(it in served[key] for served in self.served)]

    def for_corelog(self, body):
        def translate(name, value):
            if name not in ID_FIELDS:
                return value
            if isinstance(value, list):
                return [translate(name, it) for it in value]
            return self.corelog_ids.get((ID_FIELDS[name], value), value)
        return convert(body, translate)

    def send(self, connection, api, version, body):
        if connection.broker is self.kafka.broker:
            self.transcript.append(f"{api} v{version} {brief(body)}")
            self.totals.requests[api, version] += 1
            # Keeps the test from taking a whole core, and gives each write its own millisecond.
            time.sleep(self.options.pause_ms / 1000)
        else:
            body = self.for_corelog(body)
            if self.plant:
                self.plant(api + "Request", body)
        connection.send(api, version, body)

    def call(self, api, version, body):
        """Sends a request to both brokers and returns Kafka's response. Raises `Mismatch`."""
        for connection in self.connections:
            self.send(connection, api, version, body)
        kafka, corelog = self.kafka.receive(), self.corelog.receive()
        if api == "Produce":
            self.retry_first_batches(version, body, corelog)
        return self.compare(api, version, body, kafka, corelog)

    def retry_first_batches(self, version, body, response):
        """Corelog accepts an unknown producer's first batch only as a retry, unless its sequence
        number is 0. Repeats those batches once, and puts their results into `response`."""
        for topic, results in zip(body["TopicData"], response["Responses"]):
            for partition, result in zip(topic["PartitionData"], results["PartitionResponses"]):
                if result["ErrorCode"] == NOT_LEADER_OR_FOLLOWER and partition["Records"][0]["BaseSequence"] > 0:
                    self.send(self.corelog, "Produce", version, dict(body, TopicData=[dict(topic, PartitionData=[partition])]))
                    result.clear()
                    result.update(self.corelog.receive()["Responses"][0]["PartitionResponses"][0])

    def fetch(self, version, body):
        """Like `call`, but also compares whether the fetch waits. Returns the response, and whether
        the request must be repeated with the long wait to decide that.

        A response before the maximum wait time proves that the broker did not wait. A later one
        proves nothing on a slow machine, unless that time is as long as a hang.
        """
        wait_ms, long_ms = body["MaxWaitMs"], self.options.long_wait_ms
        self.send(self.kafka, "Fetch", version, body)
        kafka = self.kafka.receive()
        kafka_is_late = self.kafka.elapsed_ms > wait_ms * 0.8
        exchange = Exchange("Fetch", version, body, kafka, kafka, self.sequence)
        for key, it in known.fetched(exchange)[0].items():
            if it["HighWatermark"] >= 0:
                self.sequence.unstable_offsets[key] = range(it["LastStableOffset"] + 1, it["HighWatermark"] + 1)
            if it.get("DivergingEpoch", {}).get("Epoch", -1) >= 0:
                self.sequence.diverged.add(key)
        if wait_ms == 0 or (rule := known.explain(exchange, "Kafka did not wait", None, None)):
            self.totals.known.update([rule.name] if wait_ms else [])
            self.send(self.corelog, "Fetch", version, body)
            return self.compare("Fetch", version, body, kafka, self.corelog.receive()), False
        if kafka_is_late and (rule := known.explain(exchange, "Kafka waited", None, None)):
            self.totals.known[rule.name] += 1
            kafka_is_late = False
        corelog_ms = wait_ms if kafka_is_late else long_ms
        self.send(self.corelog, "Fetch", version, dict(body, MaxWaitMs=corelog_ms))
        corelog = self.corelog.receive()
        corelog_is_late = self.corelog.elapsed_ms > corelog_ms * 0.8
        cuts = self.totals.known["shares_of_the_response"]
        response = self.compare("Fetch", version, body, kafka, corelog)
        if kafka_is_late and self.totals.known["shares_of_the_response"] > cuts:
            return response, False
        if kafka_is_late == corelog_is_late:
            self.totals.waits["waited" if kafka_is_late else "did not wait"] += 1
        elif kafka_is_late and (rule := known.explain(exchange, "only Kafka waited", None, None)):
            self.totals.known[rule.name] += 1
            return response, False
        elif corelog_ms == long_ms:
            raise Mismatch("Fetch waited", f"only {'Kafka' if kafka_is_late else 'Corelog'} waited: {brief(kafka)}")
        return response, kafka_is_late != corelog_is_late

    def fetch_during(self, version, body, action):
        """Runs `action` while a fetch waits on other connections. If it returns true, both brokers
        must respond to the fetch before its maximum wait time."""
        connections = self.connect()
        for connection in connections:
            self.send(connection, "Fetch", version, body)
        if action():
            self.compare("Fetch", version, body, *[it.receive() for it in connections])
            if late := [it.broker.name for it in connections if it.elapsed_ms > body["MaxWaitMs"] * 0.8]:
                raise Mismatch("Fetch waited", f"the new records did not end the wait in {' and '.join(late)}")
        for connection in connections:
            connection.close()

    def compare(self, api, version, body, kafka, corelog):
        if self.plant:
            self.plant(api + "Response", corelog)
        convert(kafka, lambda name, value: name.endswith("ErrorCode") and self.totals.errors.update([(api, value)]))
        if api in ("CreateTopics", "Metadata", "InitProducerId", "EndTxn", "JoinGroup", "Fetch"):
            self.learn_ids(kafka, corelog)

        def translate(name, value):
            return self.kafka_ids.get((ID_FIELDS[name], value), value) if name in ID_FIELDS else value
        exchange = Exchange(api, version, body, convert(kafka, lambda _, it: it), convert(corelog, translate), self.sequence)
        if listed := LISTS.get(api):
            for it in exchange.kafka, exchange.corelog:
                it[listed[0]] = [one for one in it[listed[0]] if self.sequence.is_own(one[listed[1]])]
        self.totals.known.update(known.rewrite(exchange))
        unknown = []
        for field, place, values, exchange.parents in differences(exchange.kafka, exchange.corelog, api, api, ()):
            if rule := known.explain(exchange, field, *values):
                self.totals.known[rule.name] += 1
                if rule.ends_sequence:
                    raise known.StatesDiffer
            else:
                unknown.append((field, f"{place}: Kafka {brief(values[0])}, Corelog {brief(values[1])}"))
        if unknown:
            lines = [it[1] for it in unknown[:12]] + [f"Kafka:   {brief(kafka)[:3000]}", f"Corelog: {brief(corelog)[:3000]}"]
            raise Mismatch(unknown[0][0], "\n".join(lines))
        if api == "Produce":
            convert(kafka, lambda name, value: name == "LogAppendTimeMs" and self.sequence.append_times.add(value))
        return kafka

    def learn_ids(self, kafka, corelog):
        """Maps the ids that both responses contain for the first time, at the top or for a topic."""
        by_name = {it["Name"]: it for it in corelog.get("Topics", [])}
        for ours, theirs in [(kafka, corelog), *((it, by_name.get(it["Name"], {})) for it in kafka.get("Topics", []))]:
            for name in ID_FIELDS.keys() & ours.keys() & theirs.keys():
                kind = ID_FIELDS[name]
                is_new = (kind, ours[name]) not in self.corelog_ids and (kind, theirs[name]) not in self.kafka_ids
                if is_new and NO_ID[kind] not in (ours[name], theirs[name]):
                    self.corelog_ids[kind, ours[name]], self.kafka_ids[kind, theirs[name]] = theirs[name], ours[name]


def keyed(name, elements):
    """Returns an array's elements by a key that does not depend on their order."""
    if name in ORDERED:
        return dict(enumerate(elements))
    found, seen = {}, Counter()
    for it in elements:
        key = str(it)
        if isinstance(it, dict):
            key = " ".join(str(it[field]) for field in KEY_FIELDS if field in it) or str(it.get("ProducerId", ""))
        found[key + "'" * seen[key]] = it
        seen[key] += 1
    return found


def differences(kafka, corelog, field, place, parents):
    """Yields the field's path, its path with array keys, both values and both enclosing structs."""
    if kafka == corelog:
        return
    if isinstance(kafka, dict) and isinstance(corelog, dict):
        for name in {**kafka, **corelog}:
            values = kafka.get(name, ABSENT), corelog.get(name, ABSENT)
            yield from differences(*values, f"{field}.{name}", f"{place}.{name}", (kafka, corelog))
    elif isinstance(kafka, list) and isinstance(corelog, list):
        kafka, corelog = (keyed(field.rpartition(".")[2], it) for it in (kafka, corelog))
        for key in {**kafka, **corelog}:
            yield from differences(kafka.get(key, ABSENT), corelog.get(key, ABSENT), field, f"{place}[{key}]", parents)
    else:
        yield field, place, (kafka, corelog), parents


def brief(value):
    """Formats a message on one line, with long byte strings replaced by their length."""
    if isinstance(value, dict):
        return "{" + " ".join(f"{name}={brief(it)}" for name, it in value.items()) + "}"
    if isinstance(value, list):
        return "[" + " ".join(map(brief, value)) + "]"
    return f"<{len(value)} bytes>" if isinstance(value, bytes) and len(value) > 24 else repr(value)
