"""Passes consecutive numbers through a tool while the broker is killed, and checks the output.

A row provides two functions. `send(numbers)` returns when the tool's input has accepted the
numbers. `read()` returns all of the tool's output so far, as pairs of a number and the time at
which it was written, in milliseconds since 1970.
"""

import threading
import time
from collections import Counter

from rig import Failure

EXACTLY_ONCE = "Exactly once"
AT_LEAST_ONCE = "At least once"
AT_MOST_ONCE = "At most once"

# The number of kills that must interrupt work, and the number of attempts for that.
KILLS, KILLS_MAX = 2, 8
OUTAGE_SECONDS = 2
# The steady input is STEP numbers at each interval. A burst directly precedes each kill.
STEP, STEP_SECONDS, BURST = 15, 0.05, 1500


class Feeder:
    """Sends numbers at a steady rate, also while the broker is down.

    `sent` counts the accepted numbers, and `offered` includes those of a call in progress.
    """

    def __init__(self, send):
        self._send, self.offered, self.sent, self.error = send, 0, 0, None
        self.lock, self._stopped = threading.RLock(), threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def send(self, count):
        with self.lock:
            numbers = range(self.sent, self.sent + count)
            self.offered = numbers.stop
            self._send(numbers)
            self.sent = numbers.stop

    def _run(self):
        try:
            while not self._stopped.wait(STEP_SECONDS):
                self.send(STEP)
        except Exception as error:
            self.error = error

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, error_type, *_):
        self._stopped.set()
        # After a failure, the thread may be blocked until the tool is stopped.
        if error_type is None:
            self._thread.join()


def check(arrivals, sent, guarantee):
    """Returns the set of numbers in the output. Fails on a wrong number or forbidden duplicate."""
    counts = Counter(number for number, _ in arrivals)
    if wrong := [number for number in counts if not 0 <= number < sent]:
        raise Failure(f"the output has numbers that were not sent or were aborted: {wrong[:5]}")
    if guarantee != AT_LEAST_ONCE and (twice := [it for it in counts if counts[it] > 1]):
        raise Failure(f"{len(twice)} numbers are duplicated, such as {twice[:5]}")
    return counts.keys()


def in_flight(arrivals, accepted, killed_at):
    """Counts the numbers in the range `accepted` that had not been written at the kill."""
    return len(set(accepted) - {number for number, written in arrivals if written <= killed_at})


def through_kills(rig, broker, guarantee, send, read):
    """Runs the workload and returns the text of the result."""
    feeder = Feeder(send)

    def await_output(start, end):
        def has_arrived():
            if feeder.error:
                raise feeder.error
            arrivals = read()
            return check(arrivals, feeder.offered, guarantee) >= set(range(start, end)) and arrivals

        return rig.wait(f"the numbers {start} to {end - 1} had all arrived", has_arrived)

    feeder.send(10 * STEP)
    await_output(0, feeder.sent)
    # Every number from `required` on must arrive; all below `confirmed` have been checked.
    required, confirmed, interrupted = 0, feeder.sent + 10 * STEP, []
    with feeder:
        await_output(required, confirmed)
        while sum(map(bool, interrupted)) < KILLS:
            if len(interrupted) == KILLS_MAX:
                raise Failure(f"too few kills interrupted work; records in flight: {interrupted}")
            with feeder.lock:
                feeder.send(BURST)
                broker.kill()
                accepted, killed_at = range(confirmed, feeder.sent), time.time() * 1000
            time.sleep(OUTAGE_SECONDS)
            broker.start()
            broker.await_ready()
            with feeder.lock:
                confirmed = feeder.sent + 10 * STEP
                if guarantee == AT_MOST_ONCE:
                    required = feeder.sent
            interrupted.append(in_flight(await_output(required, confirmed), accepted, killed_at))
    # Late duplicates precede these last numbers.
    feeder.send(10 * STEP)
    arrivals = await_output(required, feeder.sent)
    distinct = len({number for number, _ in arrivals})
    return (f"{feeder.sent:,} records, {feeder.sent - distinct:,} lost, "
            f"{len(arrivals) - distinct:,} duplicated; "
            f"{len(interrupted)} kills with {sum(interrupted):,} records in flight.")


def self_test():
    """Fails if the checks accept a wrong output."""
    for numbers, guarantee in [([0, 1, 1], EXACTLY_ONCE), ([1, 1], AT_MOST_ONCE),
                               ([0, 1, 2], AT_LEAST_ONCE), ([-1, 0, 1], AT_LEAST_ONCE)]:
        try:
            check([(number, 0) for number in numbers], 2, guarantee)
        except Failure:
            continue
        raise AssertionError(f"{numbers} passes as {guarantee}")
    assert not check([(0, 0), (0, 0), (2, 0)], 3, AT_LEAST_ONCE) >= {0, 1, 2}
    assert in_flight([(0, 5), (1, 5), (1, 9), (2, 9), (4, 9)], range(4), 7) == 2
