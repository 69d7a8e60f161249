"""Keeps a copy of the customers table in SQLite: replica.py DATABASE_FILE"""

import json
import os
import sqlite3
import sys

from confluent_kafka import Consumer, KafkaException

OPERATIONS = {"r": "snapshot", "c": "insert", "u": "update", "d": "delete"}

database = sqlite3.connect(sys.argv[1])
database.execute("CREATE TABLE IF NOT EXISTS customers (id INTEGER PRIMARY KEY, name, city)")

consumer = Consumer({
    "bootstrap.servers": os.environ["CORELOG_BOOTSTRAP"],
    "group.id": "replica",
    "auto.offset.reset": "earliest",
    "enable.auto.offset.store": False,
})
consumer.subscribe(["shop.public.customers"])

while True:
    message = consumer.poll(1.0)
    if message is None:
        continue
    if message.error():
        raise KafkaException(message.error())
    # A tombstone follows each delete event, so that compaction can remove the key.
    if message.value() is not None:
        key, event = json.loads(message.key()), json.loads(message.value())
        # Both statements are idempotent, so an event that is delivered twice does no harm.
        with database:
            if event["op"] == "d":
                database.execute("DELETE FROM customers WHERE id = :id", key)
            else:
                database.execute("REPLACE INTO customers VALUES (:id, :name, :city)", event["after"])
        print(OPERATIONS[event["op"]], json.dumps(event["after"] or key))
    # The offset may be committed only after the change is in the database.
    consumer.store_offsets(message)
