import java.util.Properties;
import org.apache.storm.Config;
import org.apache.storm.LocalCluster;
import org.apache.storm.kafka.bolt.KafkaBolt;
import org.apache.storm.kafka.bolt.mapper.FieldNameBasedTupleToKafkaMapper;
import org.apache.storm.kafka.spout.KafkaSpout;
import org.apache.storm.kafka.spout.KafkaSpoutConfig;
import org.apache.storm.topology.TopologyBuilder;

/**
 * Copies one topic to another with Apache Storm, at least once: Copy BOOTSTRAP FROM TO.
 *
 * <p>Commits its offsets to the group "storm", and runs until it is killed.
 */
public final class Copy {
    private static final String SERIALIZER = "org.apache.kafka.common.serialization.StringSerializer";

    public static void main(String[] arguments) throws Exception {
        var spout = KafkaSpoutConfig.builder(arguments[0], arguments[1])
                .setProp("group.id", "storm")
                .setProp("isolation.level", "read_committed")
                .setProcessingGuarantee(KafkaSpoutConfig.ProcessingGuarantee.AT_LEAST_ONCE)
                .setOffsetCommitPeriodMs(500)
                .build();
        Properties producer = new Properties();
        producer.put("bootstrap.servers", arguments[0]);
        producer.put("key.serializer", SERIALIZER);
        producer.put("value.serializer", SERIALIZER);
        var bolt = new KafkaBolt<String, String>()
                .withProducerProperties(producer)
                .withTopicSelector(arguments[2])
                .withTupleToKafkaMapper(new FieldNameBasedTupleToKafkaMapper<>("key", "value"));
        TopologyBuilder topology = new TopologyBuilder();
        topology.setSpout("input", new KafkaSpout<>(spout));
        topology.setBolt("output", bolt).shuffleGrouping("input");
        Config settings = new Config();
        // By default, idle executors poll every millisecond.
        settings.put(Config.TOPOLOGY_BOLT_WAIT_PROGRESSIVE_LEVEL2_COUNT, 0);
        settings.put(Config.TOPOLOGY_BOLT_WAIT_PROGRESSIVE_LEVEL3_SLEEP_MILLIS, 20);
        new LocalCluster().submitTopology("copy", settings, topology.createTopology());
        Thread.currentThread().join();
    }

    private Copy() {}
}
