import java.io.IOException;
import java.nio.file.Files;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * Client applications that run until a line arrives on standard input, and then print one.
 *
 * <p>Arguments: bootstrap servers, group ID, group protocol (classic, streams or share), input topic,
 * output topic.
 */
public final class Application {
    private Application() {}

    public static void main(String[] args) throws IOException {
        Properties properties = new Properties();
        properties.put("bootstrap.servers", args[0]);
        if (args[2].equals("share")) {
            properties.put("group.id", args[1]);
            share(properties, args[3]);
        } else {
            properties.put("application.id", args[1]);
            properties.put("group.protocol", args[2]);
            count(properties, args[3], args[4]);
        }
        System.out.println("{}");
        System.exit(0);
    }

    private static void share(Properties properties, String input) throws IOException {
        try (var consumer = new KafkaShareConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(input));
            while (System.in.available() == 0) {
                consumer.poll(Duration.ofMillis(200));
            }
        }
    }

    /** Writes "VALUE COUNT" for each record. The count needs a repartition topic and a changelog. */
    private static void count(Properties properties, String input, String output) throws IOException {
        properties.put("processing.guarantee", "exactly_once_v2");
        properties.put("state.dir", Files.createTempDirectory("streams").toString());
        properties.put("default.key.serde", Serdes.StringSerde.class);
        properties.put("default.value.serde", Serdes.StringSerde.class);
        properties.put("statestore.cache.max.bytes", 0);
        properties.put("repartition.purge.interval.ms", Long.MAX_VALUE);

        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(input)
                .groupBy((key, value) -> value.split(" ")[0])
                .count(Materialized.as(Stores.inMemoryKeyValueStore("totals")))
                .toStream()
                .mapValues((word, count) -> word + " " + count)
                .to(output);
        try (KafkaStreams streams = new KafkaStreams(builder.build(), properties)) {
            streams.start();
            System.in.read();
            streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
        }
    }
}
