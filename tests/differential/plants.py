"""Differences that the self-test plants in Corelog's messages, and the field that must be reported."""

PLANTS = []


def plant(name, field, message, path, change):
    """Registers a plant that applies `change` to every value at the dotted `path` of `message`."""
    def visit(value, names):
        if isinstance(value, list):
            for it in value:
                visit(it, names)
        elif value and names[1:]:
            visit(value.get(names[0]), names[1:])
        elif value and names[0] in value:
            value[names[0]] = change(value[names[0]])
    PLANTS.append((name, field, lambda kind, body: kind == message and visit(body, path.split("."))))


for name, field, change in [
    ("a wrong last stable offset", "LastStableOffset", lambda it: it + (it > 0)),
    ("a missing last batch", "Records", lambda it: it[:-1] if it and it[1:] else it),
    ("a missing aborted transaction", "AbortedTransactions", lambda it: it and it[1:]),
]:
    plant(name, field, "FetchResponse", "Responses.Partitions." + field, change)
plant("a changed record", "Payload", "FetchResponse", "Responses.Partitions.Records.Payload", lambda it: it[:-1] + b"?")
plant("another producer's id", "ProducerId", "FetchResponse", "Responses.Partitions.Records.ProducerId", lambda it: it + (it >= 0))
plant("a changed timestamp", "MaxTimestamp", "FetchResponse", "Responses.Partitions.Records.MaxTimestamp", lambda it: it + 1)
plant("a wrong error code", "ErrorCode", "ProduceResponse", "Responses.PartitionResponses.ErrorCode", lambda it: it and 42)
plant("a missing partition", "Partitions", "MetadataResponse", "Topics.Partitions", lambda it: it[:1])
plant("a repeated topic", "Topics", "ListOffsetsResponse", "Topics", lambda it: it + it[:1])
plant("a fetch that never waits", "waited", "FetchRequest", "MaxWaitMs", lambda it: 0)
plant("a fetch that waits for more bytes", "waited", "FetchRequest", "MinBytes", lambda it: 1 << 30)
