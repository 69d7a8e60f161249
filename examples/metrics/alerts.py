"""Reads collectd's samples, and reports when a host's spool directory fills up or recovers."""

import json
import os

from confluent_kafka import Consumer, KafkaException

FILES_MAX = 100

consumer = Consumer({
    "bootstrap.servers": os.environ["CORELOG_BOOTSTRAP"],
    "group.id": "alerts",
    "auto.offset.reset": "earliest",
})
consumer.subscribe(["metrics"])

# All samples of a host are in one partition, so each instance can keep the state of its own hosts.
states = {}
while True:
    message = consumer.poll(1.0)
    if message is None:
        continue
    if message.error():
        raise KafkaException(message.error())
    for sample in json.loads(message.value()):
        if (sample["plugin"], sample["type"]) != ("filecount", "files"):
            continue
        host, files = sample["host"], sample["values"][0]
        state = "ALERT" if files > FILES_MAX else "OK"
        if states.get(host) != state:
            states[host] = state
            print(f"{host} {state}: {files} files are waiting")
