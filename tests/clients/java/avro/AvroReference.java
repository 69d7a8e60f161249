import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.HexFormat;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.BinaryEncoder;
import org.apache.avro.io.EncoderFactory;
import org.apache.avro.util.RandomData;

/**
 * Reads lines of a reader schema and a writer schema, separated by a tab. For each line, prints
 * four values separated by tabs: both schemas as Avro prints them, whether the reader can read the
 * writer's data, and a random value of the writer schema in hex. A missing value is "-".
 */
public class AvroReference {
    public static void main(String[] args) throws Exception {
        var in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var out = new PrintStream(System.out, false, StandardCharsets.UTF_8);
        for (String line; (line = in.readLine()) != null; ) {
            String[] texts = line.split("\t");
            Schema reader = parse(texts[0]), writer = parse(texts[1]);
            out.println(String.join("\t", print(reader), print(writer), canRead(reader, writer), sample(writer)));
        }
        out.flush();
    }

    static Schema parse(String text) {
        try {
            return new Schema.Parser().setValidateDefaults(true).parse(text);
        } catch (RuntimeException e) {
            return null;
        }
    }

    static String print(Schema schema) {
        return schema == null ? "-" : schema.toString();
    }

    static String canRead(Schema reader, Schema writer) {
        if (reader == null || writer == null) return "-";
        try {
            var result = SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getResult();
            return String.valueOf(result.getIncompatibilities().isEmpty());
        } catch (RuntimeException e) {
            // Thrown for an ambiguous field alias, even in a union branch that is not used.
            return "-";
        }
    }

    static String sample(Schema schema) {
        if (schema == null) return "-";
        try {
            var bytes = new ByteArrayOutputStream();
            BinaryEncoder encoder = EncoderFactory.get().directBinaryEncoder(bytes, null);
            new GenericDatumWriter<>(schema).write(new RandomData(schema, 1, 1).iterator().next(), encoder);
            return HexFormat.of().formatHex(bytes.toByteArray());
        } catch (Exception | StackOverflowError e) {
            // Some valid schemas have no finite value.
            return "-";
        }
    }
}
