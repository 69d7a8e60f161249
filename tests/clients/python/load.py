"""librdkafka producers that keep running through faults and record a history.

Reads the same specification as tests/clients/go/load.go and runs the writers whose client is
"confluent-kafka". "stop" on standard input stops them once in-flight records complete. Prints
"everywhere" once each of their partitions has acknowledged a record sent after "mark".
"""

import json
import os
import sys
import threading
import time
import zlib

import confluent_kafka

MASK = (1 << 64) - 1
TICK_S = 0.005
FLUSH_S = 60


def mix(x):
    x = (x + 0x9E3779B97F4A7C15) & MASK
    x = ((x ^ (x >> 30)) * 0xBF58476D1CE4E5B9) & MASK
    x = ((x ^ (x >> 27)) * 0x94D049BB133111EB) & MASK
    return x ^ (x >> 31)


def value_of(number, size):
    payload = mix(number).to_bytes(8, "big") * (mix(number) % (size // 8 + 1))
    check = zlib.crc32(payload) ^ (number & 0xFFFFFFFF)
    return number.to_bytes(8, "big") + check.to_bytes(4, "big") + payload


def print_line(line):
    """Prints a line with a single write, because several threads print."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


class History:
    def __init__(self, path):
        self.file = open(path, "w", encoding="utf-8")
        self.lock = threading.Lock()

    def write(self, line):
        text = json.dumps(line, separators=(",", ":"))
        with self.lock:
            self.file.write(text + "\n")


class Frontier:
    """Detects when every partition has acknowledged a new record."""

    def __init__(self, spec, writers):
        written = {topic for writer in writers for topic in writer["topics"]}
        topics = [topic for topic in spec["topics"] if topic["name"] in written]
        self.all = {f"{t['name']}/{p}" for t in topics for p in range(t["partitions"])}
        self.lock = threading.Lock()
        self.since, self.missing = 0, set()

    def begin(self):
        with self.lock:
            self.since, self.missing = time.monotonic_ns(), set(self.all)

    def acknowledged(self, tp, sent):
        with self.lock:
            if sent < self.since or tp not in self.missing:
                return
            self.missing.remove(tp)
            if not self.missing:
                print_line("everywhere")


class Writer(threading.Thread):
    def __init__(self, spec, writer, history, frontier, stopping):
        super().__init__()
        self.spec, self.writer, self.history, self.stopping = spec, writer, history, stopping
        self.frontier = frontier
        self.acknowledged = 0

    @staticmethod
    def logs():
        """Returns librdkafka's log settings: silent unless LIBRDKAFKA_DEBUG lists debug contexts.
        """
        contexts = os.environ.get("LIBRDKAFKA_DEBUG")
        return {"log_level": 7, "debug": contexts} if contexts else {"log_level": 0}

    def timeouts(self):
        """Returns the timeout settings. A request_timeout_ms of 0 keeps the client's defaults."""
        limit = self.spec.get("request_timeout_ms", 0)
        if limit == 0:
            return {}
        return {
            # How long the broker may wait for its replicas.
            "request.timeout.ms": limit // 2,
            "socket.timeout.ms": limit,
            "socket.connection.setup.timeout.ms": limit,
            "api.version.request.timeout.ms": limit,
        }

    def run(self):
        writer = self.writer
        self.history.write({"f": "writer", "w": writer["name"], "idempotent": writer["idempotent"]})
        producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": self.spec["bootstrap"],
                "enable.idempotence": writer["idempotent"],
                "acks": "all" if writer["acks"] == "all" else 1,
                # Without idempotence, retries preserve order only with a single in-flight request.
                "max.in.flight": 5 if writer["idempotent"] else 1,
                "compression.type": writer["codec"],
                "linger.ms": 1,
                "retries": 2147483647,
                "retry.backoff.ms": 50,
                "reconnect.backoff.ms": 20,
                "reconnect.backoff.max.ms": 200,
                "message.timeout.ms": 300000,
                "queue.buffering.max.messages": 2000,
                **self.logs(),
                **self.timeouts(),
            }
        )
        partitions = {topic["name"]: topic["partitions"] for topic in self.spec["topics"]}
        topics = writer["topics"]
        each = max(1, int(writer["rate"] * TICK_S))
        sequence = 0
        while not self.stopping.wait(TICK_S):
            for _ in range(each):
                number = writer["id"] << 40 | sequence
                topic = topics[sequence % len(topics)]
                partition = sequence // len(topics) % partitions[topic]
                if not self.send(producer, number, topic, partition):
                    break
                sequence += 1
            producer.poll(0)
        producer.flush(FLUSH_S)

    def send(self, producer, number, topic, partition):
        line = {
            "f": "send",
            "w": self.writer["name"],
            "p": f"{topic}/{partition}",
            "v": number,
            "t0": time.monotonic_ns(),
        }

        def delivered(error, message):
            line["t1"] = time.monotonic_ns()
            if error is None:
                line["type"] = "ok"
                line["offset"] = message.offset()
                self.acknowledged += 1
                self.frontier.acknowledged(line["p"], line["t0"])
            else:
                line["type"] = "info"
                line["error"] = str(error)
            self.history.write(line)

        try:
            value = value_of(number, self.writer["size"])
            producer.produce(topic, value, self.writer["name"], partition, delivered)
            return True
        except BufferError:
            return False


def main():
    with open(sys.argv[1], encoding="utf-8") as file:
        spec = json.load(file)
    history = History(sys.argv[2])
    stopping = threading.Event()
    chosen = [w for w in spec["writers"] if w["client"] == "confluent-kafka"]
    frontier = Frontier(spec, chosen)
    writers = [Writer(spec, writer, history, frontier, stopping) for writer in chosen]
    for writer in writers:
        writer.start()

    def report():
        while not stopping.wait(0.05):
            print_line(f"acknowledged {sum(writer.acknowledged for writer in writers)}")

    threading.Thread(target=report, daemon=True).start()
    for command in sys.stdin:
        if command.strip() != "mark":
            break
        frontier.begin()
    stopping.set()
    for writer in writers:
        writer.join()
    history.file.close()
    print_line(f"stopped {sum(writer.acknowledged for writer in writers)}")


if __name__ == "__main__":
    main()
