"""A member of a share group with confluent-kafka: share_members.py NAME BOOTSTRAP GROUP TOPIC.

It says the same as tests/clients/java/ShareMember.java, and does the same with its records."""

import sys
import threading
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


def say(line):
    print(line, flush=True)


def work(consumer):
    said = []
    messages = consumer.poll(0.2)
    now = time.time_ns() // 1000
    for message in messages:
        if message.error():
            say(f"E {message.error()}")
            continue
        partition, offset, count = message.partition(), message.offset(), message.delivery_count()
        say(f"R {partition} {offset} {count} {now} {message.key().decode()}")
        if offset % 100 == 99:
            verdict, word = AcknowledgeType.REJECT, "X"
        elif offset % 10 == 7 and count == 1:
            verdict, word = AcknowledgeType.RELEASE, "L"
        else:
            verdict, word = AcknowledgeType.ACCEPT, "K"
        consumer.acknowledge(message, verdict)
        said.append((partition, f"{word} {partition} {offset}"))
    if not said:
        return
    sent = time.time_ns() // 1000
    outcomes = consumer.commit_sync(10.0)
    confirmed = {place.partition for place, error in outcomes.items() if error is None}
    for partition, line in said:
        if partition in confirmed:
            say(f"{line} {sent}")
    for place, error in outcomes.items():
        if error is not None:
            say(f"E {place} {error}")


def main():
    _, _, bootstrap, group, topic = sys.argv
    ended = threading.Event()

    def listen():
        sys.stdin.read()
        ended.set()

    threading.Thread(target=listen, daemon=True).start()
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": group,
        "share.acknowledgement.mode": "explicit",
    }
    consumer = ShareConsumer(settings)
    consumer.subscribe([topic])
    while not ended.is_set():
        try:
            work(consumer)
        except KafkaException as error:
            say(f"E {error}")
    consumer.close()


main()
