"""Runs a job of tests/registry-clients/run with confluent-kafka."""

import json
import sys
from contextlib import closing
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.schema_registry.rules.cel.cel_executor import CelExecutor
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.json_format import MessageToDict, ParseDict

SCHEMAS = Path(__file__).parent / "schemas"
TIMEOUT_SECONDS = 60

job = json.load(sys.stdin)
sys.path.append(job["generated"])
from shop.cart_pb2 import Cart
from shop.order_pb2 import Order

MESSAGES = {"shop.Cart": Cart, "shop.Order": Order}
CelExecutor.register()
producer = Producer({"bootstrap.servers": job["bootstrap"]})


def client():
    """Returns a client with an empty cache, so that each task sends its own requests."""
    return SchemaRegistryClient({"url": job["registry"]})


def write(task):
    conf = {"schema.id.serializer": header_schema_id_serializer} if task["header"] else {}
    conf["auto.register.schemas"] = not task.get("registered")
    conf["use.latest.with.metadata"] = task.get("metadata")
    values = task["values"]
    if task["format"] == "AVRO":
        serializer = AvroSerializer(client(), (SCHEMAS / "order.avsc").read_text(), conf=conf)
    elif task["format"] == "JSON":
        serializer = JSONSerializer((SCHEMAS / "order.json").read_text(), client(), conf=conf)
    else:
        message = MESSAGES[task["message"]]
        serializer = ProtobufSerializer(message, client(), conf)
        values = [ParseDict(value, message()) for value in values]
    errors = []
    for value in values:
        context = SerializationContext(task["topic"], MessageField.VALUE, [])
        payload = serializer(value, context)
        producer.produce(task["topic"], payload, headers=context.headers,
                         on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_SECONDS)
    if errors != [None] * len(values):
        raise RuntimeError(f"delivery reports: {errors}")
    return len(values)


def consume(task):
    settings = {"bootstrap.servers": job["bootstrap"], "group.id": "python",
                "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(task["topic"], 0, 0)])
        records = consumer.consume(task["count"], TIMEOUT_SECONDS)
    for record in records:
        if record.error():
            raise KafkaException(record.error())
    return records


def read(task):
    if task["format"] == "AVRO":
        deserializer = AvroDeserializer(client())
    elif task["format"] == "JSON":
        deserializer = JSONDeserializer(None, schema_registry_client=client())
    else:
        deserializer = ProtobufDeserializer(MESSAGES[task["message"]], schema_registry_client=client())
    values = [
        deserializer(record.value(), SerializationContext(task["topic"], MessageField.VALUE, record.headers()))
        for record in consume(task)
    ]
    return list(map(MessageToDict, values)) if task["format"] == "PROTOBUF" else values


def dump(task):
    """Returns the records' values and headers in hexadecimal."""
    return [
        {"value": record.value().hex(), "headers": {key: value.hex() for key, value in record.headers() or []}}
        for record in consume(task)
    ]


def register(task):
    """Registers an Avro schema, and returns its text by id and by version."""
    schema_id = client().register_schema(task["subject"], Schema(task["schema"], "AVRO"))
    latest = client().get_latest_version(task["subject"])
    return [client().get_schema(schema_id).schema_str, latest.schema.schema_str]


def run(task):
    actions = {"write": write, "read": read, "dump": dump, "register": register}
    try:
        return {"result": actions[task["action"]](task)}
    except Exception as error:
        return {"error": f"{type(error).__name__}: {error.__cause__ or error}"}


json.dump([run(task) for task in job["tasks"]], sys.stdout)
