import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.apicurio.registry.utils.converter.avro.AvroData;
import io.apicurio.registry.utils.converter.avro.AvroDataConfig;
import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Proxy;
import java.net.URI;
import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.Map;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.data.SchemaAndValue;
import org.apache.kafka.connect.storage.Converter;

/** Converts Avro values in Confluent's wire format. Maven Central lacks Confluent's own converter. */
public final class AvroConverter implements Converter {
    private static final ObjectMapper JSON = new ObjectMapper();
    private final AvroData data = new AvroData(new AvroDataConfig(Map.of()));
    private final Map<Integer, GenericDatumReader<Object>> readers = new HashMap<>();
    private String registry;

    @Override
    public void configure(Map<String, ?> configs, boolean isKey) {
        registry = (String) configs.get("schema.registry.url");
    }

    @Override
    public byte[] fromConnectData(String topic, Schema schema, Object value) {
        if (value == null) return null;
        var avro = data.fromConnectSchema(schema);
        var bytes = new ByteArrayOutputStream();
        try (var out = new DataOutputStream(bytes)) {
            out.writeByte(0);
            out.writeInt(call("/subjects/" + topic + "-value/versions", Map.of("schema", avro.toString())).get("id").asInt());
            new GenericDatumWriter<>(avro).write(data.fromConnectData(schema, value), EncoderFactory.get().directBinaryEncoder(out, null));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        return bytes.toByteArray();
    }

    @Override
    public SchemaAndValue toConnectData(String topic, byte[] value) {
        if (value == null) return SchemaAndValue.NULL;
        int id = ByteBuffer.wrap(value).getInt(1);
        try {
            var reader = readers.get(id);
            if (reader == null) {
                String text = call("/schemas/ids/" + id, null).get("schema").asText();
                readers.put(id, reader = new GenericDatumReader<>(new org.apache.avro.Schema.Parser().parse(text)));
            }
            return data.toConnectData(reader.getSchema(), reader.read(null, DecoderFactory.get().binaryDecoder(value, 5, value.length - 5, null)));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private JsonNode call(String path, Object body) throws IOException {
        var connection = URI.create(registry + path).toURL().openConnection(Proxy.NO_PROXY);
        if (body != null) {
            connection.setDoOutput(true);
            connection.setRequestProperty("Content-Type", "application/json");
            JSON.writeValue(connection.getOutputStream(), body);
        }
        return JSON.readTree(connection.getInputStream());
    }
}
