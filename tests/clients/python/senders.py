"""A long-lived producer for each of the Python clients.

    senders.py CLIENT BOOTSTRAP

For each line "TOPIC FIRST COUNT" on standard input, it produces COUNT numbers starting at FIRST to
partition 0, waits for the results, and prints "ok" or "E reason". It uses each client's default
configuration with idempotence enabled.
"""

import asyncio
import sys

TIMEOUT_S = 60


def print_line(line):
    sys.stdout.write(line.replace("\n", " ") + "\n")
    sys.stdout.flush()


def commands(lines):
    for line in lines:
        topic, first, count = line.split()
        yield topic, [b"%d" % number for number in range(int(first), int(first) + int(count))]


def confluent(bootstrap):
    import confluent_kafka

    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    for topic, values in commands(sys.stdin):
        failures = []

        def delivered(error, _message, failures=failures):
            if error is not None:
                failures.append(str(error))

        try:
            for value in values:
                producer.produce(topic, value, partition=0, on_delivery=delivered)
            left = producer.flush(TIMEOUT_S)
            failures += [f"{left} records are still not sent"] if left else []
        except confluent_kafka.KafkaException as error:
            failures.append(str(error))
        print_line("E " + failures[0] if failures else "ok")


def kafka_python(bootstrap):
    import kafka

    producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True)
    for topic, values in commands(sys.stdin):
        try:
            sent = [producer.send(topic, value, partition=0) for value in values]
            for future in sent:
                future.get(timeout=TIMEOUT_S)
            print_line("ok")
        except Exception as error:  # any client error is reported as the result
            print_line(f"E {error!r}")
    producer.close(timeout=1)


async def aio(bootstrap):
    import aiokafka

    producer = aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True)
    await producer.start()
    while line := await asyncio.to_thread(sys.stdin.readline):
        for topic, values in commands([line]):
            try:
                sent = [await producer.send(topic, value, partition=0) for value in values]
                await asyncio.wait_for(asyncio.gather(*sent), TIMEOUT_S)
                print_line("ok")
            except Exception as error:  # any client error is reported as the result
                print_line(f"E {error!r}")
    await producer.stop()


if __name__ == "__main__":
    CLIENT, BOOTSTRAP = sys.argv[1:]
    if CLIENT == "confluent-kafka":
        confluent(BOOTSTRAP)
    elif CLIENT == "kafka-python":
        kafka_python(BOOTSTRAP)
    else:
        asyncio.run(aio(BOOTSTRAP))
