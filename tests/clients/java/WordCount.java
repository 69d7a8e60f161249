import java.util.Properties;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;

/**
 * Counts words with Kafka Streams, exactly once: WordCount BOOTSTRAP ID FROM TO DIRECTORY PROTOCOL.
 *
 * <p>Each value in FROM is a word and produces one "word count" record in TO. Prints "C 100" after
 * every 100 words, which may not be committed yet, and runs until it is killed. PROTOCOL is the
 * group protocol: classic or streams (KIP-1071).
 */
public final class WordCount {
    public static void main(String[] arguments) {
        Properties settings = new Properties();
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, arguments[1]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, arguments[4]);
        settings.put("group.protocol", arguments[5]);
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        settings.put(StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, "100");
        settings.put(StreamsConfig.NUM_STREAM_THREADS_CONFIG, "1");
        // Disable caching, so that every update is emitted and a lost or duplicated one is visible.
        settings.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, "0");
        settings.put("auto.offset.reset", "earliest");
        if (arguments[5].equals("classic")) {
            settings.put("session.timeout.ms", "6000");
            settings.put("heartbeat.interval.ms", "500");
        }
        AtomicLong counted = new AtomicLong();
        StreamsBuilder builder = new StreamsBuilder();
        var text = Serdes.String();
        builder.stream(arguments[2], Consumed.with(text, text))
                .groupBy((key, word) -> word, Grouped.with(text, text))
                .count()
                .toStream()
                .peek((word, count) -> {
                    if (counted.incrementAndGet() % 100 == 0) {
                        System.out.println("C 100");
                    }
                })
                .map((word, count) -> KeyValue.pair(word, word + " " + count))
                .to(arguments[3], Produced.with(text, text));
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(error -> {
            System.out.println("E " + error);
            return StreamThreadExceptionResponse.REPLACE_THREAD;
        });
        streams.start();
    }

    private WordCount() {}
}
