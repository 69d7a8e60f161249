#!/bin/bash
# One librdkafka producer cannot make 1,000 transactions a second, however fast its broker is.
#
# Versions: confluent-kafka 2.16.2 (librdkafka 2.16.0), with the mock cluster that is part of it.
# Expected: with linger.ms=0 a transaction's first record takes two round trips, one for AddPartitionsToTxn and one for itself.
# What happens: the client asks for the partition when a timer of 1 ms has run out, which no setting changes. Of 1,000 first records
#   not one is delivered sooner, where second records need a fraction of that.
# Seen:
#   the fastest first record: 1 ms or more
#   the fastest second record: under 0.3 ms
set -u
if [ "${1:-}" != limited ]; then # runs itself under a time limit, and ends it when interrupted
    timeout -k 5 115 bash "$0" limited &
    trap 'kill $!' INT TERM
    until wait $!; code=$?; ! kill -0 $! 2>/dev/null; do :; done
    exit $((code > 2 ? 2 : code))
fi
work=$(mktemp -d)
trap '{ kill -KILL $(jobs -p); wait; } 2>/dev/null; rm -rf "$work"' EXIT
trap 'exit 2' TERM INT
unable() { echo "could not run: $1"; tail -n 5 "$work/log"; exit 2; }

{ python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q confluent-kafka==2.16.2; } > "$work/log" 2>&1 || unable "pip"
cat > "$work/program.py" <<'END'
import time

from confluent_kafka import Producer

producer = Producer({"test.mock.num.brokers": 1, "transactional.id": "one", "linger.ms": 0})
producer.init_transactions(30)
times = {"first": [], "second": []}
for _ in range(1000):
    producer.begin_transaction()
    for took in times.values():
        began = time.perf_counter()
        producer.produce("numbers", b"1", partition=0)
        assert producer.flush(30) == 0
        took.append(1000 * (time.perf_counter() - began))
    producer.commit_transaction(30)
for which, took in times.items():
    least = min(took)
    print(f"the fastest {which} record:", "1 ms or more" if least >= 1 else "under 0.3 ms" if least < 0.3 else f"{least} ms")
END
seen=$("$work/venv/bin/python" "$work/program.py" 2> "$work/log") || unable "the program"
described='the fastest first record: 1 ms or more
the fastest second record: under 0.3 ms'
echo "$seen"
[ "$seen" = "$described" ] && { echo "It is still so."; exit 0; }
echo "It has changed. Described is:"; echo "$described"; exit 1
