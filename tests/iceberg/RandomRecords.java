import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.util.HexFormat;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.EncoderFactory;
import org.apache.avro.util.RandomData;

/** For each schema on standard input, prints random records: in hex, and in Avro's JSON encoding. */
public final class RandomRecords {
    public static void main(String[] arguments) throws Exception {
        for (String line : new BufferedReader(new InputStreamReader(System.in)).lines().toList()) {
            Schema schema = new Schema.Parser().parse(line);
            for (Object record : new RandomData(schema, Integer.parseInt(arguments[0]), line.hashCode())) {
                ByteArrayOutputStream binary = new ByteArrayOutputStream(), json = new ByteArrayOutputStream();
                var factory = EncoderFactory.get();
                for (var encoder : java.util.List.of(factory.blockingBinaryEncoder(binary, null), factory.jsonEncoder(schema, json))) {
                    new GenericDatumWriter<>(schema).write(record, encoder);
                    encoder.flush();
                }
                System.out.println(HexFormat.of().formatHex(binary.toByteArray()) + " " + HexFormat.of().formatHex(json.toByteArray()));
            }
        }
    }
}
