"""Writes exactly one invoice for each order, even if the process crashes.

Any error ends the process. The next start aborts the open transaction and continues from the last
committed one, so run this program under a supervisor that restarts it.
"""

import itertools
import os
import signal
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

BOOTSTRAP = os.environ["CORELOG_BOOTSTRAP"]
# Must differ between instances, and stay the same when an instance restarts.
INSTANCE = os.environ.get("INSTANCE", "invoicer-1")

registry = SchemaRegistryClient({"url": os.environ["CORELOG_REGISTRY"]})
decode = AvroDeserializer(registry)
encode = AvroSerializer(registry, Path(__file__).with_name("invoice.avsc").read_text())

producer = Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": INSTANCE})
# Fences the previous process with this id, and aborts its open transaction.
producer.init_transactions()

consumer = Consumer({
    "bootstrap.servers": BOOTSTRAP,
    "group.id": "invoicer",
    # A static member gets its partitions back without waiting for the session timeout.
    "group.instance.id": INSTANCE,
    "auto.offset.reset": "earliest",
    "isolation.level": "read_committed",
    "enable.auto.commit": False,
})
consumer.subscribe(["orders"])

for transaction in itertools.count(1):
    while not (messages := consumer.consume(num_messages=100, timeout=0.5)):
        pass
    producer.begin_transaction()
    for message in messages:
        if message.error():
            raise KafkaException(message.error())
        order = decode(message.value(), SerializationContext("orders", MessageField.VALUE))
        invoice = {"order_id": order["id"], "total_cents": order["quantity"] * order["price_cents"]}
        value = encode(invoice, SerializationContext("invoices", MessageField.VALUE))
        producer.produce("invoices", key=str(order["id"]), value=value)
    # The input offsets are committed together with the invoices, or not at all.
    offsets = consumer.position(consumer.assignment())
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())

    # Only for the demonstration: crash after the invoices are written and before the commit.
    if str(transaction) == os.environ.get("CRASH_IN_TRANSACTION"):
        producer.flush()
        print(f"crashing with {len(messages)} uncommitted invoices", flush=True)
        os.kill(os.getpid(), signal.SIGKILL)

    producer.commit_transaction()
    print(f"committed {len(messages)} invoices")
