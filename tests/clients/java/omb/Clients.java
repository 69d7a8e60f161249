import java.io.IOException;
import java.io.StringReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import tools.jackson.databind.JsonNode;

/**
 * The topic, producers and consumer group of one workload on one broker. They stay connected
 * between runs.
 *
 * <p>They send the requests that OMB's Kafka driver sends. One thread per core, at most, feeds the
 * producers in rotation and sleeps until each record is due. Each consumer has its own thread, polls
 * for 100 ms and commits asynchronously after every poll that returned records.
 *
 * <p>Only one topic and one subscription, without keys and at a fixed rate, are supported.
 */
final class Clients {
    private static final long TIMEOUT_SECONDS = 180;

    private final JsonNode workload;
    private final String topic;
    private final Admin admin;
    private final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    private final List<Thread> consumers = new ArrayList<>();
    /** The number of partitions assigned to each consumer that has any. */
    private final Map<Object, Integer> assigned = new ConcurrentHashMap<>();
    private final Measurement measurement = new Measurement();
    private volatile boolean producing;
    private volatile boolean consuming = true;

    Clients(String bootstrap, String topic, JsonNode workload, JsonNode driver) throws Exception {
        this.topic = topic;
        this.workload = workload;
        var only = Map.of("topics", "1", "subscriptionsPerTopic", "1", "keyDistributor", "NO_KEY",
                "consumerBacklogSizeGB", "0", "useRandomizedPayloads", "true");
        only.forEach((key, value) -> {
            if (!workload.required(key).asString().equals(value)) {
                throw new IllegalArgumentException(key + " must be " + value);
            }
        });
        if (number("producerRate") <= 0) {
            throw new IllegalArgumentException("producerRate must be above 0");
        }
        admin = Admin.create(settings(bootstrap, driver, "commonConfig"));
        createTopic(driver);
        Properties consumer = settings(bootstrap, driver, "consumerConfig");
        consumer.put("group.id", topic);
        for (int i = 0; i < number("consumerPerSubscription"); i++) {
            consumers.add(start(() -> consume(consumer)));
        }
        Properties producer = settings(bootstrap, driver, "producerConfig");
        for (int i = 0; i < number("producersPerTopic"); i++) {
            producers.add(new KafkaProducer<>(
                    producer, new ByteArraySerializer(), new ByteArraySerializer()));
        }
    }

    /** Produces for the given times, in seconds, and returns the fields of a result file. */
    Map<String, Object> run(String[] brokerPids, int warmUp, int duration) throws Exception {
        await("the assignment of all partitions", () -> assigned.size() == consumers.size()
                && assigned.values().stream().reduce(0, Integer::sum) == number("partitionsPerTopic"));
        int threads = Math.min(producers.size(), Runtime.getRuntime().availableProcessors());
        List<byte[][]> pools = new ArrayList<>();
        for (int i = 0; i < threads; i++) {
            pools.add(payloads());
        }
        producing = true;
        long start = System.nanoTime();
        AtomicLong sequence = new AtomicLong();
        List<Thread> senders = new ArrayList<>();
        for (int i = 0; i < threads; i++) {
            var own = producers.subList(
                    i * producers.size() / threads, (i + 1) * producers.size() / threads);
            byte[][] pool = pools.get(i);
            senders.add(start(() -> produce(own, pool, start, sequence)));
        }
        TimeUnit.SECONDS.sleep(warmUp);

        Map<String, Object> result = new LinkedHashMap<>();
        result.put("workload", workload.required("name").asString());
        result.put("driver", "Java clients");
        result.put("messageSize", number("messageSize"));
        result.put("topics", 1);
        result.put("partitions", number("partitionsPerTopic"));
        result.put("producersPerTopic", producers.size());
        result.put("consumersPerTopic", consumers.size());
        result.put("producerRate", number("producerRate"));
        result.put("warmupSeconds", warmUp);
        measurement.measure(duration, brokerPids, result);

        producing = false;
        for (Thread sender : senders) {
            sender.join();
        }
        producers.forEach(KafkaProducer::flush);
        await("the consumption of all records", () -> measurement.backlog() <= 0);
        return result;
    }

    void close() throws Exception {
        consuming = false;
        for (Thread consumer : consumers) {
            consumer.join();
        }
        producers.forEach(KafkaProducer::close);
        admin.deleteTopics(List.of(topic)).all().get();
        admin.close();
    }

    private void createTopic(JsonNode driver) throws Exception {
        Map<String, String> configs = new HashMap<>();
        properties(driver, "topicConfig").forEach((key, value) -> configs.put("" + key, "" + value));
        int partitions = number("partitionsPerTopic");
        short replicas = driver.required("replicationFactor").shortValue();
        admin.createTopics(List.of(new NewTopic(topic, partitions, replicas).configs(configs))).all().get();
        // A broker can respond before it has created the partitions' files.
        Map<TopicPartition, OffsetSpec> all = new HashMap<>();
        for (int partition = 0; partition < partitions; partition++) {
            all.put(new TopicPartition(topic, partition), OffsetSpec.latest());
        }
        await("the leaders of all partitions", () -> {
            try {
                admin.listOffsets(all).all().get();
                return true;
            } catch (ExecutionException error) {
                if (error.getCause() instanceof RetriableException) {
                    return false;
                }
                throw error;
            }
        });
    }

    private void produce(
            List<KafkaProducer<byte[], byte[]>> own, byte[][] pool, long start, AtomicLong sequence) {
        double nanosPerRecord = 1e9 / number("producerRate");
        for (int turn = 0; producing; turn = (turn + 1) % own.size()) {
            long scheduled = start + (long) (sequence.getAndIncrement() * nanosPerRecord);
            long now = System.nanoTime();
            for (; now < scheduled; now = System.nanoTime()) {
                LockSupport.parkNanos(scheduled - now);
            }
            long sent = now;
            // send() copies the value before it returns, so the pool's arrays can be overwritten.
            byte[] value = pool[ThreadLocalRandom.current().nextInt(pool.length)];
            ByteBuffer.wrap(value).putLong(scheduled);
            own.get(turn).send(new ProducerRecord<>(topic, value), (metadata, error) -> {
                if (error == null) {
                    measurement.acknowledged(scheduled, sent);
                } else {
                    measurement.failedRecords.increment();
                }
            });
        }
    }

    private void consume(Properties settings) {
        var deserializer = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(settings, deserializer, deserializer)) {
            consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                @Override
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                    assigned.remove(this);
                }

                @Override
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    if (!partitions.isEmpty()) {
                        assigned.put(this, partitions.size());
                    }
                }
            });
            while (consuming) {
                Map<TopicPartition, OffsetAndMetadata> next = new HashMap<>();
                var records = consumer.poll(Duration.ofMillis(100));
                for (TopicPartition partition : records.partitions()) {
                    long offset = 0;
                    for (var record : records.records(partition)) {
                        measurement.consumed(ByteBuffer.wrap(record.value()).getLong());
                        offset = record.offset();
                    }
                    next.put(partition, new OffsetAndMetadata(offset + 1));
                }
                if (!next.isEmpty()) {
                    consumer.commitAsync(next, (offsets, error) -> {
                        if (error != null) {
                            measurement.failedCommits.increment();
                        }
                    });
                }
            }
        }
    }

    /** Returns values that start with random bytes and end with zeros. */
    private byte[][] payloads() {
        byte[][] pool = new byte[number("randomizedPayloadPoolSize")][number("messageSize")];
        double ratio = workload.required("randomBytesRatio").asDouble();
        byte[] random = new byte[(int) (number("messageSize") * ratio)];
        for (byte[] value : pool) {
            ThreadLocalRandom.current().nextBytes(random);
            System.arraycopy(random, 0, value, 0, random.length);
        }
        return pool;
    }

    private int number(String key) {
        return workload.required(key).asInt();
    }

    private static Properties properties(JsonNode driver, String section) throws IOException {
        Properties properties = new Properties();
        properties.load(new StringReader(driver.path(section).asString("")));
        return properties;
    }

    private static Properties settings(String bootstrap, JsonNode driver, String section)
            throws IOException {
        Properties settings = properties(driver, "commonConfig");
        settings.putAll(properties(driver, section));
        settings.put("bootstrap.servers", bootstrap);
        return settings;
    }

    private static Thread start(Runnable task) {
        Thread thread = new Thread(task);
        thread.start();
        return thread;
    }

    private static void await(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS);
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new TimeoutException("timed out waiting for " + what);
            }
            Thread.sleep(100);
        }
    }
}
