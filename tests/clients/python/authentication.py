"""Authentication tests. Usage: authentication.py confluent-kafka|kafka-python|kcat

Each line on standard input is a JSON object with an address and credentials. The client produces
one record and prints "ok" or "E reason".
"""

import json
import subprocess
import sys
import time

TIMEOUT_S = 12


def confluent(task):
    import confluent_kafka

    reasons = []
    settings = {
        "bootstrap.servers": task["bootstrap"],
        "security.protocol": task["protocol"],
        "message.timeout.ms": TIMEOUT_S * 1000,
        "error_cb": lambda error: reasons.append(str(error)),
        "log_level": 0,
    }
    if task.get("ca"):
        settings["ssl.ca.location"] = task["ca"]
    if task.get("certificate"):
        settings["ssl.certificate.location"] = task["certificate"]
        settings["ssl.key.location"] = task["key"]
    if task.get("mechanism"):
        settings["sasl.mechanism"] = task["mechanism"]
    if task.get("token"):
        settings["oauth_cb"] = lambda _config: (task["token"], time.time() + 600)
    elif task.get("mechanism"):
        settings["sasl.username"] = task["user"]
        settings["sasl.password"] = task["password"]
    outcome = []
    producer = confluent_kafka.Producer(settings)
    producer.produce(task["topic"], task["value"], on_delivery=lambda error, _: outcome.append(error))
    deadline = time.monotonic() + TIMEOUT_S
    while not outcome and not reasons and time.monotonic() < deadline:
        producer.poll(0.1)
    if reasons or not outcome or outcome[0] is not None:
        producer.purge()
        raise RuntimeError(reasons or outcome or "no response")


def kafka_python(task):
    import kafka
    from kafka.net.sasl.oauth import AbstractTokenProvider

    class Bearer(AbstractTokenProvider):
        def token(self):
            return task["token"]

    settings = {
        "bootstrap_servers": task["bootstrap"],
        "security_protocol": task["protocol"],
        "bootstrap_timeout_ms": TIMEOUT_S * 500,
        "max_block_ms": TIMEOUT_S * 1000,
        "ssl_cafile": task.get("ca"),
        "ssl_certfile": task.get("certificate"),
        "ssl_keyfile": task.get("key"),
    }
    if task.get("mechanism"):
        settings["sasl_mechanism"] = task["mechanism"]
        settings["sasl_plain_username"] = task.get("user")
        settings["sasl_plain_password"] = task.get("password")
    if task.get("token"):
        settings["sasl_oauth_token_provider"] = Bearer()
    producer = kafka.KafkaProducer(**settings)
    try:
        producer.send(task["topic"], task["value"].encode()).get(timeout=TIMEOUT_S)
    finally:
        producer.close(timeout=1)


def kcat(task):
    """kcat uses the distribution's librdkafka, which is years older than confluent-kafka's."""
    names = {
        "protocol": "security.protocol",
        "ca": "ssl.ca.location",
        "certificate": "ssl.certificate.location",
        "key": "ssl.key.location",
        "mechanism": "sasl.mechanism",
        "user": "sasl.username",
        "password": "sasl.password",
    }
    command = ["kcat", "-P", "-b", task["bootstrap"], "-t", task["topic"], "-X", f"message.timeout.ms={TIMEOUT_S * 1000}"]
    command += [f"-X{name}={task[key]}" for key, name in names.items() if task.get(key)]
    done = subprocess.run(command, input=task["value"], text=True, capture_output=True)
    if done.returncode:
        raise RuntimeError(done.stderr)


CLIENTS = {"confluent-kafka": confluent, "kafka-python": kafka_python, "kcat": kcat}

for line in sys.stdin:
    try:
        CLIENTS[sys.argv[1]](json.loads(line))
        print("ok", flush=True)
    except Exception as error:  # any client error is reported as the result
        print("E", repr(error).replace("\n", " "), flush=True)
