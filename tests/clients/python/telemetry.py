"""A producer and a consumer of librdkafka with default settings, which run until the input ends.

  telemetry.py BOOTSTRAP TOPIC
"""

import select
import sys

from confluent_kafka import Consumer, Producer

bootstrap, topic = sys.argv[1:]
producer = Producer({"bootstrap.servers": bootstrap, "client.id": "librdkafka-producer"})
consumer = Consumer({"bootstrap.servers": bootstrap, "client.id": "librdkafka-consumer", "group.id": "librdkafka"})
consumer.subscribe([topic])
while not select.select([sys.stdin], [], [], 0.2)[0]:
    producer.produce(topic, b"value")
    producer.poll(0)
    consumer.consume(100, 0)
assert producer.flush(60) == 0
consumer.close()
