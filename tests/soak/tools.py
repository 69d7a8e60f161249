"""An operator who uses the CLI during the faults. A command may fail, but its report must be true."""

import json

from clients import Workload, numbers
from history import INPUT

JOBS, DEAD_LETTERS, WORKERS = "jobs", "dlq.jobs", "workers"
MEMBERLESS_CAUSES = {"no_members", "observing", "offline_partition", "unknown"}


class Tools(Workload):
    def start(self):
        insist, prefix = self.cluster.insist, "--set=errors.deadletterqueue"
        create = ["topic", "create", "-p1", "-r3", "--if-not-exists", "--set=min.insync.replicas=2"]
        insist(*create, JOBS)
        insist(*create, DEAD_LETTERS, f"{prefix}.group.enable=true")
        insist("group", "alter", WORKERS, "--set=share.auto.offset.reset=earliest",
               f"{prefix}.topic.name={DEAD_LETTERS}", f"{prefix}.copy.record.enable=true")
        self.cluster.run("produce", JOBS, stdin="job\n").check_returncode()
        insist("consume", JOBS, "--share", WORKERS, "--count=1", "--reject")
        self.attempted = self.written = 0
        for function in self.check_health, self.delete_offsets, self.redrive:
            self.report.expect(function.__name__)
            self.spawn(function)

    def lines(self, *arguments):
        """The JSON lines that a command prints, even if it then fails."""
        return [json.loads(it) for it in self.cluster.run(*arguments, "--json").stdout.splitlines()]

    def check_health(self):
        """A node that is dead before and after the check must be reported."""
        def dead():
            processes = [(it, self.cluster.nodes[it].process) for it in self.cluster.members]
            return {it for it in processes if it[1].poll() is not None}

        self.stopping.wait(2)
        before = dead()
        for health in self.lines("cluster", "health"):
            up = {it["id"] for it in health["brokers"] if it["is_up"]}
            for node_id, _ in before & dead():
                self.report.counts["dead nodes during health checks"] += 1
                if node_id in up - set(health["unreachable_brokers"]):
                    self.report.anomaly("health reports a dead broker as up", (node_id, health))
            self.report.advance("check_health")

    def delete_offsets(self):
        """Gives a group offsets in two topics, deletes those of one, and diagnoses its lag."""
        self.stopping.wait(3)
        group, succeeds = f"retired-{next(numbers)}", self.cluster.succeeds
        reset = ["group", "reset", group, "--to=earliest", "--create", "--topic"]
        if (succeeds(*reset, INPUT) and succeeds(*reset, JOBS)
                and succeeds("group", "delete-offsets", group, "--topic", INPUT)):
            for found in self.lines("group", "describe", group):
                if [it["topic"] for it in found["partitions"]] != [JOBS]:
                    self.report.anomaly("wrong offsets after delete-offsets", found)
                if {it["cause"] for it in found["causes"]} - MEMBERLESS_CAUSES:
                    self.report.anomaly("wrong cause of lag", found)
                self.report.advance("delete_offsets")
        succeeds("group", "delete", group)

    def redrive(self):
        self.stopping.wait(2)
        self.attempted += 1
        for line in self.lines("topic", "redrive", DEAD_LETTERS, "--all", "--count=1", "--to", JOBS):
            if line["error"]:
                self.report.anomaly("a dead letter is skipped", line)
            else:
                self.written += 1
                self.report.advance("redrive")

    def stop(self):
        """Each reported redrive must have written one record, and each failed one at most one."""
        super().stop()
        copies = self.cluster.run("consume", JOBS, "--exit").stdout.split().count("job") - 1
        self.report.counts["dead letters redriven"] = self.written
        if not self.written <= copies <= self.attempted:
            self.report.anomaly("wrong number of redriven records",
                                f"{copies} after {self.written} of {self.attempted} succeeded")
