"""Turns the result file of bench/scripts/omb into tables, and publishes them with a sample report."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path
from statistics import median

from launcher import ROOT

CORELOG, KAFKA = "Corelog", "Apache Kafka"
JAVA, BENCH_RUN = "Java clients", "bench run"
# The Java clients on three brokers.
REPLICATED = "Java clients, three replicas"
# A longer `bench run`, which only the sample report uses.
SAMPLE = "sample"
# The workload files, and the stretch target for Corelog's CPU divided by Kafka's on each.
WORKLOADS = {"16-partitions-50k": 0.35, "100-partitions-20k": 0.25, "2000-partitions-10k": 0.15}
FIRST = next(iter(WORKLOADS))
# The first workload at a rate at which the clients and the broker do not compete for two cores.
LIGHT = "16-partitions-5k"
REPLICATED_WORKLOADS = ["100-partitions-20k", LIGHT]
# Above this share of the machine's CPU time, latency is mostly the wait for a core.
SATURATED = 0.85
GENERATOR_TARGET = 0.33
# The figures on which both clients should agree, and by what fraction they may differ.
AGREEMENT = [("publish rate, records/s", "aggregatedPublishRate", 0.05),
             ("consume rate, records/s", "aggregatedConsumeRate", 0.05),
             ("publish p50, ms", "aggregatedPublishLatency50pct", 0.25),
             ("end-to-end p50, ms", "aggregatedEndToEndLatency50pct", 0.25),
             ("records per Produce request", "recordsPerProduceRequest", None)]

RESULTS = ROOT / "bench/results/omb.jsonl"
GENERATOR_RESULTS = ROOT / "bench/results/omb-generator.jsonl"
PAGE = ROOT / "docs/user/performance.md"
REPORT = ROOT / "docs/user/sample-report.html"
PICTURE = ROOT / "docs/user/images/bench-report.png"


def number(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def cores(result):
    return result["brokerCpuSeconds"] / result["durationSeconds"]


def middle(runs, field):
    return median(run[field] for run in runs)


def describe(result):
    """Returns one line about a run."""
    return (f"{result['aggregatedPublishRate']:,.0f} records/s, broker {cores(result):.2f} cores, "
            f"client {result['generatorCpuMicrosPerRecord']:.2f} us per record, "
            f"publish p99 {number(result['aggregatedPublishLatency99pct'])} ms, "
            f"end-to-end p50 {number(result['aggregatedEndToEndLatency50pct'])} ms")


def table(text, header, rows):
    """Returns a paragraph and a Markdown table, or nothing if there are no rows."""
    if not rows:
        return []
    lines = [header, ["---"] + ["--:"] * (len(header) - 1), *rows]
    return [textwrap.fill(text, 100, break_on_hyphens=False),
            "\n".join(f"| {' | '.join(cells)} |" for cells in lines)]


def status(value, limit):
    return "met" if value <= limit else "missed"


class Results:
    """A result file: lines with conditions and lines with runs. A later run replaces its repeat."""

    def __init__(self, path):
        self.path, self.runs = path, {}
        for row in map(json.loads, path.read_text().splitlines()):
            if "conditions" in row:
                self.conditions = row["conditions"]
            else:
                self.runs[row["file"], row["broker"], row["client"], row.get("pair")] = row

    def select(self, name, broker, client):
        return [run for key, run in self.runs.items() if key[:3] == (name, broker, client)]

    def compared(self, name=FIRST):
        """Returns (broker, runs of `bench run`, runs of the Java clients) of the complete pairs."""
        found = []
        for broker in CORELOG, KAFKA:
            pairs = [(own, java) for own in self.select(name, broker, BENCH_RUN)
                     if (java := self.runs.get((name, broker, JAVA, own.get("pair"))))]
            if pairs:
                found.append((broker, *zip(*pairs)))
        return found

    def brokers(self):
        rows, notes = [], []
        for name, target in WORKLOADS.items():
            pairs = list(zip(self.select(name, CORELOG, JAVA), self.select(name, KAFKA, JAVA)))
            if not pairs:
                continue
            sides = list(zip(*pairs))
            ratios = [cores(ours) / cores(theirs) for ours, theirs in pairs]
            title = pairs[0][0]["workload"]
            both = lambda field: " / ".join(self.latency(runs, field) for runs in sides)
            rows.append([title, str(len(pairs)),
                         " / ".join(f"{median(map(cores, runs)):.2f}" for runs in sides),
                         f"**{median(ratios):.2f}** ({min(ratios):.2f} to {max(ratios):.2f})",
                         f"{target}: {status(median(ratios), target)}",
                         both("aggregatedPublishLatency99pct"), both("aggregatedEndToEndLatency50pct")])
            for run in sides[0] + sides[1]:
                rate = min(run["aggregatedPublishRate"], run["aggregatedConsumeRate"])
                failures = run["failedRecords"] + run["failedCommits"]
                if rate < 0.95 * run["producerRate"] or failures:
                    notes.append(f"* {title}, pair {run['pair'] + 1}: {run['broker']} reached "
                                 f"{rate:,.0f} records/s, with {failures} failed records and commits.")
        text = ("Revision {revision} and Apache Kafka {kafka} with Java clients {clients}, on {cpus} cores "
                "({cpu}) and Linux {kernel}. Each broker is warmed up for {warmUp} s on each workload, and "
                "each run lasts {duration} s. Cells show the medians of Corelog / Kafka, and the "
                "parentheses show the lowest and highest ratio.").format(**self.conditions)
        header = ["Workload", "Pairs", "Broker CPU, cores", "Ratio", "Stretch target", "Publish p99, ms",
                  "End-to-end p50, ms"]
        return table(text, header, rows) + (["\n".join(notes)] if notes else []) + self.distortions()

    def latency(self, runs, field):
        """Returns the median of a latency, unless the runs saturated the machine."""
        load = median((run["brokerCpuSeconds"] + run["generatorCpuSeconds"]) / run["durationSeconds"] for run in runs)
        is_behind = middle(runs, "aggregatedConsumeRate") < 0.95 * runs[0]["producerRate"]
        return "saturated" if is_behind or load > SATURATED * self.conditions["cpus"] else number(middle(runs, field))

    def replicated(self):
        rows = []
        for name in reversed(REPLICATED_WORKLOADS):
            pairs = list(zip(self.select(name, CORELOG, REPLICATED), self.select(name, KAFKA, REPLICATED)))
            if not pairs:
                continue
            both = lambda cell: " / ".join(map(cell, zip(*pairs)))
            ratios = [cores(ours) / cores(theirs) for ours, theirs in pairs]
            rows.append([pairs[0][0]["workload"], str(len(pairs)),
                         both(lambda runs: number(middle(runs, "aggregatedConsumeRate"))),
                         both(lambda runs: f"{median(map(cores, runs)):.2f}"),
                         f"**{median(ratios):.2f}** ({min(ratios):.2f} to {max(ratios):.2f})",
                         both(lambda runs: self.latency(runs, "aggregatedPublishLatency99pct")),
                         both(lambda runs: self.latency(runs, "aggregatedEndToEndLatency50pct"))])
        text = ("With three brokers, three replicas and `min.insync.replicas=2`, the CPU time is that of all "
                "nodes, including Corelog's three coordinators. A system is saturated if it falls behind, or "
                f"if it and the clients use more than {SATURATED * 100:.0f} % of the machine.")
        header = ["Workload", "Pairs", "Consumed, records/s", "CPU, cores", "Ratio", "Publish p99, ms",
                  "End-to-end p50, ms"]
        return table(text, header, rows)

    def distortions(self):
        rows = []
        for name in WORKLOADS:
            pairs = list(zip(self.select(name, CORELOG, JAVA), self.select(name, KAFKA, JAVA)))
            if not pairs:
                continue
            ours, theirs = zip(*pairs)
            total = lambda runs, field: sum(run[field] for run in runs)
            own, other = total(ours, "brokerCpuSeconds"), total(theirs, "brokerCpuSeconds")
            paused, compiled = total(ours, "brokerPauseCpuSeconds"), total(theirs, "brokerCompileSeconds")
            rows.append([ours[0]["workload"], f"{own:.1f}", f"{paused:.1f}", f"{other:.1f}",
                         f"{compiled:.1f}", f"{(own + paused) / (other - compiled):.2f}"])
        text = ("Short runs can favor Corelog in two ways: Corelog can defer work to the pauses between "
                "its runs, and Kafka's JVM may still be compiling. The table has the CPU seconds of all "
                "runs. Its ratio adds Corelog's pauses and subtracts Kafka's compilation.")
        header = ["Workload", "Corelog", "Corelog's pauses", "Kafka", "Of that, compilation", "Adjusted ratio"]
        return table(text, header, rows)

    def generator(self):
        field, rows = "generatorCpuMicrosPerRecord", []
        for broker, own, java in self.compared():
            ratios = [ours[field] / theirs[field] for ours, theirs in zip(own, java)]
            rows.append([broker, str(len(ratios)), number(middle(own, field)), number(middle(java, field)),
                         f"**{median(ratios):.3f}** ({min(ratios):.2f} to {max(ratios):.2f})",
                         f"{GENERATOR_TARGET}: {status(median(ratios), GENERATOR_TARGET)}"])
        text = ("The load generator's own CPU time on the first workload, in µs per record produced and "
                "consumed, after warm-up. `corelog bench run` of revision {revision} and the Java clients "
                "alternate in runs of {duration} s. Cells show medians, and the parentheses show the "
                "lowest and highest ratio.").format(**self.conditions)
        return table(text, ["Broker", "Pairs", "`bench run`", JAVA, "Ratio", "Target"], rows)

    def agreement(self):
        rows = []
        for broker, own, java in self.compared() + self.compared(LIGHT):
            for title, field, limit in AGREEMENT:
                if field not in own[0]:
                    continue
                ours, theirs = middle(own, field), middle(java, field)
                difference = ours / theirs - 1
                target = f"{limit * 100:.0f} %: {status(abs(difference), limit)}" if limit else "none"
                rows.append([f"{broker}: {title}", number(java[0]["producerRate"]), number(ours),
                             number(theirs), f"{difference * 100:+.1f} %", target])
        text = "The medians of what the two load generators report with the same settings, on 16 partitions:"
        return table(text, ["Figure", "Records/s", "`bench run`", JAVA, "Difference", "Target"], rows)

    def tables(self, parts):
        return "\n\n".join(block for part in parts for block in getattr(self, part)())

    def publish(self, binary, parts):
        """Stores the results, writes the tables of `parts` into the page, and renders the sample report."""
        if "brokers" in parts:
            self.publish_section("omb", RESULTS, ["brokers", "replicated"])
        if {"generator", "agreement"} <= set(parts) and self.compared():
            self.publish_section("omb-generator", GENERATOR_RESULTS, ["generator", "agreement"])
            self.sample_report(binary)

    def publish_section(self, marker, destination, parts):
        tables = self.tables(parts)
        if not tables:
            sys.exit(f"{self.path} has no complete pair of runs to publish")
        if self.path.resolve() != destination:
            shutil.copyfile(self.path, destination)
        between_markers = re.compile(rf"(?<=<!-- {marker}: begin -->\n).*(?=\n<!-- {marker}: end -->)", re.S)
        page, found = between_markers.subn(lambda _: tables, PAGE.read_text())
        if not found:
            sys.exit(f"{PAGE} has no {marker} markers")
        PAGE.write_text(page)
        print(f"wrote {destination} and {PAGE}", file=sys.stderr)

    def sample_report(self, binary):
        with tempfile.TemporaryDirectory() as work:
            files = []
            for broker in KAFKA, CORELOG:
                sample = self.select(FIRST, broker, SAMPLE) or sys.exit(f"{self.path} has no sample of {broker}")
                files.append(f"{broker.split()[-1].lower()}.json")
                Path(work, files[-1]).write_text(json.dumps(sample[0]))
            title = "Corelog {revision} and Apache Kafka {kafka}".format(**self.conditions)
            subprocess.run([binary, "bench", "report", *files, "--title", title, "-o", REPORT],
                           cwd=work, check=True)
            browser = shutil.which("chromium-headless-shell") or sys.exit("no Chromium; run ci/tools packages")
            subprocess.run(
                [browser, *(["--no-sandbox"] if os.geteuid() == 0 else []), "--disable-gpu",
                 "--disable-background-networking", "--hide-scrollbars", f"--user-data-dir={work}/profile",
                 "--window-size=1200,1320", f"--screenshot={PICTURE}", REPORT.as_uri()],
                check=True, capture_output=True, timeout=120)
        print(f"wrote {REPORT} and {PICTURE}", file=sys.stderr)
