import java.io.IOException;
import java.nio.file.Files;
import java.time.Duration;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * Client applications that print one line when they end. A Streams application runs until a line
 * arrives on standard input.
 *
 * <p>Arguments: bootstrap servers, group ID, group protocol (classic, streams or share), input topic,
 * and the output topic or, for share, the comma-separated values to acknowledge.
 */
public final class Application {
    private Application() {}

    public static void main(String[] args) throws IOException {
        Properties properties = new Properties();
        properties.put("bootstrap.servers", args[0]);
        if (args[2].equals("share")) {
            properties.put("group.id", args[1]);
            properties.put("share.acknowledgement.mode", "explicit");
            System.out.println(share(properties, args[3], new HashSet<>(List.of(args[4].split(",")))));
        } else {
            properties.put("application.id", args[1]);
            properties.put("group.protocol", args[2]);
            count(properties, args[3], args[4]);
            System.out.println("{}");
        }
        System.exit(0);
    }

    /** Receives until it has acknowledged all wanted values, and releases others. Returns all as JSON. */
    private static String share(Properties properties, String input, Set<String> wanted) {
        Set<String> received = new LinkedHashSet<>();
        try (var consumer = new KafkaShareConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(input));
            long deadline = System.nanoTime() + Duration.ofSeconds(90).toNanos();
            while (!wanted.isEmpty() && System.nanoTime() < deadline) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    received.add('"' + record.value() + '"');
                    boolean isWanted = wanted.remove(record.value());
                    consumer.acknowledge(record, isWanted ? AcknowledgeType.ACCEPT : AcknowledgeType.RELEASE);
                }
                consumer.commitSync();
            }
        }
        return received.toString();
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
