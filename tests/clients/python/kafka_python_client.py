"""Compatibility test client for kafka-python."""

import time

import kafka
from kafka.admin import KafkaAdminClient, NewTopic

import job


def create(task):
    admin = KafkaAdminClient(bootstrap_servers=task["bootstrap"])
    try:
        topics = [NewTopic(t["topic"], task["partitions"], task["replicas"]) for t in task["topics"]]
        admin.create_topics(topics, timeout_ms=30000)
    finally:
        admin.close()


def produce_one(task, spec):
    producer = kafka.KafkaProducer(
        bootstrap_servers=task["bootstrap"],
        compression_type=None if spec["codec"] == "none" else spec["codec"],
        enable_idempotence=True,
        linger_ms=5,
        batch_size=65536,
    )
    try:
        topic = spec["topic"]
        sent = []
        for index, (key, value, timestamp, partition, _) in enumerate(
            job.Records.of(task["records"]).rows
        ):
            headers = job.headers_of(topic, index)
            sent.append(
                producer.send(
                    topic, value, key, headers, partition, timestamp_ms=timestamp
                )
            )
        producer.flush(timeout=60)
        for future in sent:
            future.get(timeout=30)
    except Exception as error:  # any client error is reported as the test result
        return f"{type(error).__name__}: {error}"
    finally:
        producer.close()
    return None


def produce(task):
    create(task)
    return job.produce_each(task, produce_one)


def consume(task):
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=task["bootstrap"],
        group_id=None,
        enable_auto_commit=False,
        auto_offset_reset="none",
        fetch_max_wait_ms=50,
        client_rack=task.get("rack", ""),
        max_poll_records=10000,
    )
    checks = {spec["topic"]: job.TopicCheck(spec, task["partitions"]) for spec in task["topics"]}
    all_partitions = [kafka.TopicPartition(t, p) for t in checks for p in range(task["partitions"])]
    consumer.assign(all_partitions)
    for tp, end in consumer.end_offsets(all_partitions).items():
        checks[tp.topic].ends[tp.partition] = end
    for tp in all_partitions:
        consumer.seek(tp, 0)
    deadline = time.monotonic() + job.PROGRESS_TIMEOUT_S
    while not all(check.complete() for check in checks.values()) and time.monotonic() < deadline:
        for tp, messages in consumer.poll(timeout_ms=200).items():
            deadline = time.monotonic() + job.PROGRESS_TIMEOUT_S
            checks[tp.topic].feed_all(messages)
    consumer.close()
    return [check.result() for check in checks.values()]


if __name__ == "__main__":
    job.run("kafka-python", kafka.__version__, produce, consume)
