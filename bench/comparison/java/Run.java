import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;

/**
 * One run of a workload. Runs share a JVM, so that it stays warm.
 *
 * <p>Each line on standard input is a JSON object that describes a run. The response is three
 * lines: "begin" when the measurement starts, a JSON object with the results when it ends, and
 * "closed" when all clients are closed.
 */
final class Run {
    /** Creates the workers of a run. */
    interface Load {
        List<Worker> workers(Run run) throws Exception;
    }

    /** Runs on its own thread until the run is over. */
    interface Worker {
        void work() throws Exception;
    }

    /** Group members may not get an assignment before their second heartbeat. */
    private static final long READY_WITHIN_S = 8;
    private static final long CLOSED_WITHIN_MS = 60_000;
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final PrintStream RESPONSES = System.out;

    private final JsonNode job;
    private final Map<String, LongAdder> counts = new ConcurrentHashMap<>();
    private final Map<String, Times> times = new ConcurrentHashMap<>();
    private final CountDownLatch nothingLeft = new CountDownLatch(1);
    private CountDownLatch starting;
    private volatile boolean isCounting;
    private volatile boolean isOver;

    private Run(JsonNode job) {
        this.job = job;
    }

    /** Runs the workload once for each line on standard input. */
    static void serve(Load load) throws Exception {
        // Keep the clients' log output out of the responses.
        System.setOut(System.err);
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            new Run(JSON.readTree(line)).go(load);
        }
    }

    private void go(Load load) throws Exception {
        long started = System.nanoTime();
        List<Worker> workers = load.workers(this);
        starting = new CountDownLatch(workers.size());
        List<Thread> threads = new ArrayList<>();
        for (Worker worker : workers) {
            Thread thread = new Thread(() -> {
                try {
                    worker.work();
                } catch (Throwable error) {
                    fail(error.toString());
                }
            });
            thread.start();
            threads.add(thread);
        }
        boolean allWork = starting.await(READY_WITHIN_S, TimeUnit.SECONDS);
        nothingLeft.await(number("warm_up_ms"), TimeUnit.MILLISECONDS);
        if (nothingLeft.getCount() == 0) {
            fail("the workload ran out of records during warm-up");
        }
        long began = System.nanoTime();
        isCounting = true;
        printLine("begin");
        nothingLeft.await(number("duration_ms"), TimeUnit.MILLISECONDS);
        isCounting = false;
        double seconds = (System.nanoTime() - began) / 1e9;
        isOver = true;
        Map<String, Object> figures = new HashMap<>(counts);
        figures.replaceAll((name, count) -> ((LongAdder) count).sum());
        figures.put("seconds", seconds);
        figures.put("start_s", (began - started) / 1e9);
        figures.put("idle_workers", allWork ? 0 : starting.getCount());
        Map<String, long[]> nanos = new HashMap<>();
        times.forEach((name, list) -> nanos.put(name, list.all()));
        printLine(JSON.writeValueAsString(Map.of("figures", figures, "nanos", nanos)));
        for (Thread thread : threads) {
            thread.join(CLOSED_WITHIN_MS);
            if (thread.isAlive()) {
                fail("timed out closing a client");
            }
        }
        printLine("closed");
    }

    /** Returns an integer parameter of the job. */
    int number(String name) {
        return job.path(name).asInt();
    }

    boolean is(String name) {
        return job.path(name).asBoolean();
    }

    /** Returns one of the topics reserved for this run. */
    String topic(int index) {
        return job.path("topics").path(index).asText();
    }

    /** Returns a unique name to use as a group id or transactional id. */
    String name() {
        return job.path("name").asText();
    }

    /** Returns the configuration common to all clients. */
    Map<String, Object> client() {
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", job.path("bootstrap").asText());
        return settings;
    }

    /** Each worker calls this once, when it has started processing records. */
    void ready() {
        starting.countDown();
    }

    /** Ends the run early. */
    void nothingLeft() {
        nothingLeft.countDown();
    }

    boolean isOver() {
        return isOver;
    }

    void count(String figure, long more) {
        if (isCounting) {
            counts.computeIfAbsent(figure, name -> new LongAdder()).add(more);
        }
    }

    /**
     * Records the latency of an operation that started at {@code since} ({@link System#nanoTime}).
     */
    void recordLatency(String what, long since) {
        if (isCounting) {
            times.computeIfAbsent(what, name -> new Times()).add(System.nanoTime() - since);
        }
    }

    private static void printLine(String line) {
        RESPONSES.println(line);
    }

    private static void fail(String why) {
        printLine("E " + why.replace('\n', ' '));
        Runtime.getRuntime().halt(1);
    }

    private static final class Times {
        private long[] nanos = new long[1 << 16];
        private int length;

        synchronized void add(long one) {
            if (length == nanos.length) {
                nanos = Arrays.copyOf(nanos, 2 * length);
            }
            nanos[length++] = one;
        }

        synchronized long[] all() {
            return Arrays.copyOf(nanos, length);
        }
    }
}
