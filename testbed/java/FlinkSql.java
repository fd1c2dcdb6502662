import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.Iterator;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.types.Row;
import org.apache.flink.types.RowKind;

/** Runs each argument in Flink's streaming mode. Prints the final rows of each query, then an empty line. */
public final class FlinkSql {
    private FlinkSql() {}

    public static void main(String[] statements) {
        TableEnvironment flink = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
        flink.getConfig().set("parallelism.default", "1");
        for (String statement : statements) {
            TableResult result = flink.executeSql(statement);
            if (statement.startsWith("SELECT")) {
                fold(result.collect()).forEach(System.out::println);
                System.out.println();
            }
        }
        System.exit(0);
    }

    /** Applies changes without regard to keys, so that a repeated insert shows as a repeated row. */
    private static List<String> fold(Iterator<Row> changes) {
        List<String> rows = new ArrayList<>();
        while (changes.hasNext()) {
            Row change = changes.next();
            String row = IntStream.range(0, change.getArity())
                    .mapToObj(index -> text(change.getField(index)))
                    .collect(Collectors.joining("\t"));
            if (change.getKind() == RowKind.INSERT || change.getKind() == RowKind.UPDATE_AFTER) {
                rows.add(row);
            } else if (!rows.remove(row)) {
                System.err.println("a row is retracted that was never added: " + row);
                System.exit(1);
            }
        }
        return rows;
    }

    /** Formats a value as input for PostgreSQL. */
    private static String text(Object value) {
        if (value instanceof byte[] bytes) {
            return "\\x" + HexFormat.of().formatHex(bytes);
        }
        if (value instanceof Object[] elements) {
            return Arrays.stream(elements).map(FlinkSql::text).collect(Collectors.joining(",", "{", "}"));
        }
        return String.valueOf(value);
    }
}
