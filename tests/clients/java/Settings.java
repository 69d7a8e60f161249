import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.config.ConfigDef.ConfigKey;
import org.apache.kafka.common.config.ConfigDef.Type;

/**
 * Prints all configuration definitions of the Kafka on the class path, to generate
 * metadata/tests/kafka-4.4-settings.tsv. It uses reflection because the classes are not public API.
 */
public class Settings {
    private static Set<?> fixed(Class<?> kind, String name) throws ReflectiveOperationException {
        Field field = kind.getDeclaredField(name);
        field.setAccessible(true);
        return (Set<?>) field.get(null);
    }

    private static ConfigDef definition(String kind, String name) throws ReflectiveOperationException {
        Field field = Class.forName("org.apache.kafka." + kind).getDeclaredField(name);
        field.setAccessible(true);
        return (ConfigDef) field.get(null);
    }

    private static void print(String where, ConfigKey key, String change) {
        if (key.internalConfig) {
            return;
        }
        Type type = key.type;
        String value = key.hasDefault() ? ConfigDef.convertToString(key.defaultValue, type) : "-";
        String allowed = key.validator == null ? "" : key.validator.toString();
        System.out.println(String.join("\t", where, key.name, type.name().toLowerCase(), String.valueOf(value), allowed, change));
    }

    public static void main(String[] arguments) throws ReflectiveOperationException {
        System.out.println("where\tname\ttype\tdefault\tallowed\tchange");
        Map<String, ConfigKey> broker = new TreeMap<>(definition("server.config.AbstractKafkaConfig", "CONFIG_DEF").configKeys());
        // These settings are dynamic only and cannot appear in server.properties.
        Method quotas = Class.forName("org.apache.kafka.server.config.QuotaConfig").getMethod("brokerQuotaConfigs");
        broker.putAll(((ConfigDef) quotas.invoke(null)).configKeys());
        Class<?> dynamic = Class.forName("org.apache.kafka.server.config.DynamicBrokerConfig");
        Set<?> listener = fixed(dynamic, "DYNAMIC_SECURITY_CONFIGS");
        Set<?> one = fixed(dynamic, "PER_BROKER_CONFIGS");
        Set<?> all = fixed(dynamic, "ALL_DYNAMIC_CONFIGS");
        broker.forEach((name, key) -> print("broker", key, listener.contains(name) ? "listener"
            : one.contains(name) ? "broker" : all.contains(name) ? "cluster" : "fixed"));
        Map<String, ConfigKey> topic = definition("storage.internals.log.LogConfig", "CONFIG").configKeys();
        new TreeMap<>(topic).values().forEach(key -> print("topic", key, "cluster"));
        Map<String, ConfigKey> group = definition("coordinator.group.GroupConfig", "CONFIG_DEF").configKeys();
        new TreeMap<>(group).values().forEach(key -> print("group", key, "cluster"));
    }
}
