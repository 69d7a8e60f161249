"""Compatibility test client for aiokafka."""

import asyncio
import time

import aiokafka
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

import job


async def create(task):
    admin = AIOKafkaAdminClient(bootstrap_servers=task["bootstrap"])
    await admin.start()
    try:
        topics = [NewTopic(t["topic"], task["partitions"], task["replicas"]) for t in task["topics"]]
        response = await admin.create_topics(topics, timeout_ms=30000)
        for error in response.topic_errors:
            if error[1] != 0:
                raise RuntimeError(f"create topics: {error}")
    finally:
        await admin.close()


async def produce_one(task, spec):
    producer = aiokafka.AIOKafkaProducer(
        bootstrap_servers=task["bootstrap"],
        compression_type=None if spec["codec"] == "none" else spec["codec"],
        enable_idempotence=True,
        linger_ms=5,
        max_batch_size=65536,
    )
    await producer.start()
    try:
        topic = spec["topic"]
        sent = []
        for index, (key, value, timestamp, partition, _) in enumerate(
            job.Records.of(task["records"]).rows
        ):
            headers = job.headers_of(topic, index)
            sent.append(
                await producer.send(
                    topic, value, key, partition, timestamp_ms=timestamp, headers=headers
                )
            )
        await asyncio.gather(*sent)
    except Exception as error:  # any client error is reported as the test result
        return f"{type(error).__name__}: {error}"
    finally:
        await producer.stop()
    return None


def produce(task):
    asyncio.run(create(task))
    return job.produce_each(task, lambda task, spec: asyncio.run(produce_one(task, spec)))


async def consume(task):
    consumer = aiokafka.AIOKafkaConsumer(
        bootstrap_servers=task["bootstrap"],
        group_id=None,
        enable_auto_commit=False,
        auto_offset_reset="none",
        fetch_max_wait_ms=50,
        client_rack=task.get("rack", ""),
    )
    await consumer.start()
    checks = {spec["topic"]: job.TopicCheck(spec, task["partitions"]) for spec in task["topics"]}
    all_partitions = [aiokafka.TopicPartition(t, p) for t in checks for p in range(task["partitions"])]
    consumer.assign(all_partitions)
    for tp, end in (await consumer.end_offsets(all_partitions)).items():
        checks[tp.topic].ends[tp.partition] = end
    for tp in all_partitions:
        consumer.seek(tp, 0)
    deadline = time.monotonic() + job.PROGRESS_TIMEOUT_S
    while not all(check.complete() for check in checks.values()) and time.monotonic() < deadline:
        for tp, messages in (await consumer.getmany(timeout_ms=200)).items():
            deadline = time.monotonic() + job.PROGRESS_TIMEOUT_S
            checks[tp.topic].feed_all(messages)
    await consumer.stop()
    return [check.result() for check in checks.values()]


if __name__ == "__main__":
    job.run("aiokafka", aiokafka.__version__, produce, lambda task: asyncio.run(consume(task)))
