import os

from confluent_kafka import Consumer, KafkaException, Producer

servers = os.environ.get("CORELOG_BOOTSTRAP", "127.0.0.1:9092")


def on_delivery(error, message):
    if error:
        raise KafkaException(error)


producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True})
producer.produce("greetings", key="python", value="Hello from Python", on_delivery=on_delivery)
producer.flush()

consumer = Consumer({
    "bootstrap.servers": servers,
    "group.id": "hello-python",
    "auto.offset.reset": "earliest",
})
consumer.subscribe(["greetings"])
while True:
    message = consumer.poll(1.0)
    if message is None:
        continue
    if message.error():
        raise KafkaException(message.error())
    key, value = (message.key() or b"").decode(), (message.value() or b"").decode()
    print(f"{key}: {value}")
    if key == "python":
        break
consumer.close()  # Commits the offsets.
