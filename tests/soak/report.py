"""The output of a run: its events, anomalies and counters, and the progress of its clients."""

import time
from collections import Counter

# A deadline against hangs, in seconds. Recovery from a fault normally takes a few.
TIMEOUT = 180
PRINTED_PER_KIND = 5


class Stalled(Exception):
    """A condition that must become true did not within TIMEOUT. It ends the run."""


class Report:
    """Shared by all threads."""

    def __init__(self):
        self.started = time.monotonic()
        self.anomalies, self.counts = Counter(), Counter()
        # When each activity, such as a group's reading of one partition, last succeeded.
        self.progress = {}

    def seconds(self):
        return time.monotonic() - self.started

    def log(self, *words):
        """Prints a line with the time in UTC, as in the logs of the nodes."""
        print(time.strftime("%T", time.gmtime()), f"{self.seconds():4.0f} s", *words, flush=True)

    def anomaly(self, kind, details):
        self.anomalies[kind] += 1
        if self.anomalies[kind] <= PRINTED_PER_KIND:
            self.log(f"ANOMALY: {kind}: {str(details)[:600]}")

    def expect(self, *activity):
        """Registers an activity that must make progress whenever the cluster is healthy."""
        self.progress[activity] = 0

    def advance(self, *activity):
        self.progress[activity] = self.seconds()

    def await_progress(self, circumstance, only=None):
        """Waits until every activity, or every one whose first word is `only`, succeeds again."""
        # A response that was already in the client proves nothing.
        since = self.seconds() + 1

        def stalled():
            return [activity for activity, at in self.progress.copy().items()
                    if at < since and only in (None, activity[0])]

        until(lambda: f"progress {circumstance} of {stalled()}", lambda: not stalled())


def until(what, poll):
    """Returns the first true result of `poll`. `what` is a text, or a function that returns one."""
    deadline = time.monotonic() + TIMEOUT
    while not (result := poll()):
        if time.monotonic() > deadline:
            raise Stalled(f"waited {TIMEOUT} s for {what() if callable(what) else what}")
        time.sleep(1)
    return result
