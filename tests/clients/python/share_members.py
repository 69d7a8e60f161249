"""A confluent-kafka share group member. Usage: share_members.py NAME BOOTSTRAP GROUP TOPIC

Its output and acknowledgements are the same as those of tests/clients/java/ShareMember.java.
"""

import sys
import threading
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


def print_line(line):
    print(line, flush=True)


def work(consumer):
    acknowledgements = []
    messages = consumer.poll(0.2)
    now = time.time_ns() // 1000
    for message in messages:
        if message.error():
            print_line(f"E {message.error()}")
            continue
        partition, offset, count = message.partition(), message.offset(), message.delivery_count()
        print_line(f"R {partition} {offset} {count} {now} {message.key().decode()}")
        if offset % 100 == 99:
            ack_type, word = AcknowledgeType.REJECT, "X"
        elif offset % 10 == 7 and count == 1:
            ack_type, word = AcknowledgeType.RELEASE, "L"
        else:
            ack_type, word = AcknowledgeType.ACCEPT, "K"
        consumer.acknowledge(message, ack_type)
        acknowledgements.append((partition, f"{word} {partition} {offset}"))
    if not acknowledgements:
        return
    sent = time.time_ns() // 1000
    outcomes = consumer.commit_sync(10.0)
    confirmed = {tp.partition for tp, error in outcomes.items() if error is None}
    for partition, line in acknowledgements:
        if partition in confirmed:
            print_line(f"{line} {sent}")
    for tp, error in outcomes.items():
        if error is not None:
            print_line(f"E {tp} {error}")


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
            print_line(f"E {error}")
    consumer.close()


main()
