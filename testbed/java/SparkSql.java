import java.util.HexFormat;
import java.util.stream.Collectors;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import scala.collection.Seq;
import scala.jdk.javaapi.CollectionConverters;

/** Runs each argument in Spark SQL. Prints the rows of each query, then an empty line. */
public final class SparkSql {
    private SparkSql() {}

    public static void main(String[] statements) {
        SparkSession spark = SparkSession.builder()
                .master("local[1]")
                .config("spark.driver.host", "127.0.0.1")
                .config("spark.log.level", "ERROR")
                .config("spark.ui.enabled", "false")
                .config("spark.sql.shuffle.partitions", "1")
                .config("spark.sql.datetime.java8API.enabled", "true")
                .getOrCreate();
        for (String statement : statements) {
            Dataset<Row> result = spark.sql(statement);
            if (statement.startsWith("SELECT")) {
                result.collectAsList().forEach(row -> System.out.println(join(row.toSeq(), "\t")));
                System.out.println();
            }
        }
        spark.stop();
    }

    private static String join(Seq<?> values, String separator) {
        return CollectionConverters.asJava(values).stream().map(SparkSql::text).collect(Collectors.joining(separator));
    }

    /** Formats a value as input for PostgreSQL. */
    private static String text(Object value) {
        if (value instanceof byte[] bytes) {
            return "\\x" + HexFormat.of().formatHex(bytes);
        }
        if (value instanceof Seq<?> elements) {
            return "{" + join(elements, ",") + "}";
        }
        return String.valueOf(value);
    }
}
