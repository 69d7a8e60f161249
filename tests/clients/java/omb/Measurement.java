import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;
import org.HdrHistogram.Histogram;
import org.HdrHistogram.Recorder;

/**
 * Counts records and their latencies, and reports them in the fields of `corelog bench run`, which
 * docs/user/workloads.md defines.
 */
final class Measurement {
    /** Half of OMB's interval, because the runs are short. */
    private static final int INTERVAL_SECONDS = 5;
    /** The unit of CPU time in /proc, USER_HZ. */
    private static final double TICKS_PER_SECOND = 100;

    final LongAdder failedRecords = new LongAdder();
    final LongAdder failedCommits = new LongAdder();
    private final LongAdder published = new LongAdder();
    private final LongAdder consumed = new LongAdder();
    private final Latency publish = new Latency("PublishLatency", 1000);
    private final Latency delay = new Latency("PublishDelayLatency", 1);
    private final Latency endToEnd = new Latency("EndToEndLatency", 1000);

    /** A latency's field name, the microseconds per unit of its fields, and its samples. */
    private record Latency(String name, double unit, Recorder recorder, Histogram total) {
        Latency(String name, double unit) {
            this(name, unit, new Recorder(3), new Histogram(3));
        }

        void record(long nanos) {
            recorder.recordValue(nanos / 1000);
        }

        Map<String, Double> statistics(Histogram histogram) {
            Map<String, Double> fields = new LinkedHashMap<>();
            fields.put("Avg", Math.round(histogram.getMean()) / unit);
            for (String percentile : List.of("50", "75", "95", "99", "99.9", "99.99")) {
                long value = histogram.getValueAtPercentile(Double.parseDouble(percentile));
                fields.put(percentile.replace(".", "") + "pct", value / unit);
            }
            fields.put("Max", histogram.getMaxValue() / unit);
            return fields;
        }
    }

    /** The counters at one moment. Times are in seconds. */
    private record Sample(double time, long published, long consumed, double ownCpu, double brokerCpu) {}

    /** Records an acknowledgement. The times are from System.nanoTime. */
    void acknowledged(long scheduled, long sent) {
        publish.record(System.nanoTime() - sent);
        delay.record(sent - scheduled);
        published.increment();
    }

    void consumed(long scheduled) {
        endToEnd.record(System.nanoTime() - scheduled);
        consumed.increment();
    }

    long backlog() {
        return published.sum() - consumed.sum();
    }

    /** Measures for the given time and adds the fields to `result`. */
    void measure(int seconds, String[] brokerPids, Map<String, Object> result) throws Exception {
        List<Latency> latencies = List.of(publish, delay, endToEnd);
        for (Latency latency : latencies) {
            latency.recorder.reset();
            latency.total.reset();
        }
        var compiler = ManagementFactory.getCompilationMXBean();
        long compileMillis = compiler.getTotalCompilationTime();
        result.put("startTimeMs", System.currentTimeMillis());
        Map<String, List<Number>> series = new LinkedHashMap<>();
        Sample first = sample(brokerPids);
        Sample last = first;
        for (int left = seconds; left > 0; left -= INTERVAL_SECONDS) {
            TimeUnit.SECONDS.sleep(Math.min(left, INTERVAL_SECONDS));
            Sample now = sample(brokerPids);
            double elapsed = now.time - last.time;
            Map<String, Number> interval = new LinkedHashMap<>();
            interval.put("publishRate", Math.round((now.published - last.published) / elapsed));
            interval.put("consumeRate", Math.round((now.consumed - last.consumed) / elapsed));
            interval.put("backlog", Math.max(0, now.published - now.consumed));
            interval.put("brokerCpuCores", (float) ((now.brokerCpu - last.brokerCpu) / elapsed));
            interval.put("brokerMemoryBytes", residentBytes(brokerPids));
            interval.put("generatorCpuCores", (float) ((now.ownCpu - last.ownCpu) / elapsed));
            for (Latency latency : latencies) {
                Histogram histogram = latency.recorder.getIntervalHistogram();
                latency.total.add(histogram);
                String prefix = Character.toLowerCase(latency.name.charAt(0)) + latency.name.substring(1);
                latency.statistics(histogram).forEach((name, value) -> interval.put(prefix + name, value));
            }
            if (left >= INTERVAL_SECONDS) {
                interval.forEach((name, value) -> series.computeIfAbsent(name, key -> new ArrayList<>()).add(value));
            }
            last = now;
        }
        double elapsed = last.time - first.time;
        long records = last.published - first.published;
        result.put("sampleRateMillis", INTERVAL_SECONDS * 1000);
        result.put("durationSeconds", elapsed);
        result.put("aggregatedPublishRate", records / elapsed);
        result.put("aggregatedConsumeRate", (last.consumed - first.consumed) / elapsed);
        result.put("failedRecords", failedRecords.sumThenReset());
        result.put("failedCommits", failedCommits.sumThenReset());
        result.put("brokerCpuSeconds", last.brokerCpu - first.brokerCpu);
        result.put("generatorCpuSeconds", last.ownCpu - first.ownCpu);
        result.put("generatorCpuMicrosPerRecord", (last.ownCpu - first.ownCpu) * 1e6 / Math.max(1, records));
        // Shows whether the warm-up was long enough.
        result.put("generatorCompileSeconds", (compiler.getTotalCompilationTime() - compileMillis) / 1e3);
        result.putAll(series);
        for (Latency latency : latencies) {
            String prefix = "aggregated" + latency.name;
            latency.statistics(latency.total).forEach((name, value) -> result.put(prefix + name, value));
            Map<Float, Double> quantiles = new TreeMap<>();
            for (var step : latency.total.percentiles(1)) {
                quantiles.put((float) step.getPercentileLevelIteratedTo(), step.getValueIteratedTo() / latency.unit);
            }
            result.put(prefix + "Quantiles", quantiles);
        }
    }

    private Sample sample(String[] brokerPids) throws IOException {
        return new Sample(System.nanoTime() / 1e9, published.sum(), consumed.sum(), cpuSeconds("self"),
                cpuSeconds(brokerPids));
    }

    private static double cpuSeconds(String... pids) throws IOException {
        long ticks = 0;
        for (String pid : pids) {
            String stat = Files.readString(Path.of("/proc", pid, "stat"));
            String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
            ticks += Long.parseLong(fields[11]) + Long.parseLong(fields[12]);
        }
        return ticks / TICKS_PER_SECOND;
    }

    private static long residentBytes(String[] pids) throws IOException {
        long kib = 0;
        for (String pid : pids) {
            String status = Files.readString(Path.of("/proc", pid, "status"));
            kib += Long.parseLong(status.split("VmRSS:")[1].trim().split(" ")[0]);
        }
        return kib * 1024;
    }
}
