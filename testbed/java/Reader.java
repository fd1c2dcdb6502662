import java.io.BufferedOutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * The independent consumer: reads topics from their beginning, read_committed, with Kafka's own
 * client, and prints one JSON line per record.
 *
 * Arguments: bootstrap, topics (comma), "follow" or "until-end". Or "next", a consumer group and a count:
 * reads on as a member of the group, from where it stands, and commits behind so many records. A group
 * that stands nowhere begins where the property "reset" says, else it fails.
 * Without arguments, reads one set of arguments from each line of standard input.
 */
public final class Reader {
    private static final Base64.Encoder BASE64 = Base64.getEncoder();

    public static void main(String[] args) throws Exception {
        if (args.length == 0) {
            Scanner requests = new Scanner(System.in, StandardCharsets.UTF_8);
            while (requests.hasNextLine()) run(requests.nextLine().split(" "));
            return;
        }
        Thread owner = new Thread(Reader::endWithOwner);
        owner.setDaemon(true);
        owner.start();
        run(args);
    }

    private static void run(String[] args) {
        PrintStream out = new PrintStream(
            new BufferedOutputStream(System.out, 1 << 16), false, StandardCharsets.UTF_8);
        if (args[2].equals("next")) {
            next(args[0], args[1], args[3], Integer.parseInt(args[4]), out);
            return;
        }
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(properties(args[0]))) {
            List<TopicPartition> partitions = new ArrayList<>();
            for (String topic : args[1].split(",")) {
                consumer.partitionsFor(topic).forEach(p -> partitions.add(new TopicPartition(topic, p.partition())));
            }
            if (args[2].equals("follow")) follow(consumer, partitions, out);
            else untilEnd(consumer, partitions, out);
        }
    }

    /** Standard input ends when the process that started us does. */
    private static void endWithOwner() {
        try {
            while (System.in.read() >= 0) continue;
        } catch (java.io.IOException closed) {
            // As good as its end.
        }
        Runtime.getRuntime().halt(0);
    }

    private static Properties properties(String bootstrap) {
        Properties properties = new Properties();
        properties.put(ConsumerConfig.KEY_DESERIALIZER_CLASS_CONFIG, ByteArrayDeserializer.class);
        properties.put(ConsumerConfig.VALUE_DESERIALIZER_CLASS_CONFIG, ByteArrayDeserializer.class);
        properties.put(ConsumerConfig.BOOTSTRAP_SERVERS_CONFIG, bootstrap);
        // Brokers before 0.11 know neither transactions nor a request for their end.
        properties.put(ConsumerConfig.ISOLATION_LEVEL_CONFIG, System.getProperty("isolation", "read_committed"));
        properties.put(ConsumerConfig.ENABLE_AUTO_COMMIT_CONFIG, "false");
        properties.put(ConsumerConfig.AUTO_OFFSET_RESET_CONFIG, "none");
        properties.put("allow.auto.create.topics", "false");
        properties.put(ConsumerConfig.MAX_POLL_RECORDS_CONFIG, "5000");
        properties.put(ConsumerConfig.FETCH_MAX_WAIT_MS_CONFIG, "50");
        properties.put(ConsumerConfig.METADATA_MAX_AGE_CONFIG, "5000");
        return properties;
    }

    private static void next(String bootstrap, String topics, String group, int count, PrintStream out) {
        Properties properties = properties(bootstrap);
        properties.put(ConsumerConfig.GROUP_ID_CONFIG, group);
        properties.put(ConsumerConfig.AUTO_OFFSET_RESET_CONFIG, System.getProperty("reset", "none"));
        // So that none is read that is not wanted.
        properties.put(ConsumerConfig.MAX_POLL_RECORDS_CONFIG, "1");
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(properties)) {
            consumer.subscribe(List.of(topics.split(",")));
            for (int read = 0; read < count && !out.checkError();) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(Duration.ofMillis(200));
                print(records, out);
                read += records.count();
            }
            consumer.commitSync();
        }
        out.println("{\"eof\":true}");
        out.flush();
    }

    private static void fromBeginning(KafkaConsumer<byte[], byte[]> consumer, List<TopicPartition> partitions) {
        consumer.assign(partitions);
        consumer.seekToBeginning(partitions);
    }

    private static void follow(
            KafkaConsumer<byte[], byte[]> consumer, List<TopicPartition> partitions, PrintStream out) {
        fromBeginning(consumer, partitions);
        while (!out.checkError()) print(consumer.poll(Duration.ofMillis(500)), out);
    }

    /** One topic after the other. For a read_committed consumer the end is the last stable offset. */
    private static void untilEnd(
            KafkaConsumer<byte[], byte[]> consumer, List<TopicPartition> partitions, PrintStream out) {
        Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
        for (String topic : partitions.stream().map(TopicPartition::topic).distinct().toList()) {
            List<TopicPartition> own = partitions.stream().filter(p -> p.topic().equals(topic)).toList();
            fromBeginning(consumer, own);
            while (!out.checkError() && !own.stream().allMatch(p -> consumer.position(p) >= ends.get(p))) {
                print(consumer.poll(Duration.ofMillis(200)), out);
            }
        }
        out.println("{\"eof\":true}");
        out.flush();
    }

    private static void print(ConsumerRecords<byte[], byte[]> records, PrintStream out) {
        Instant now = Instant.now();
        long received = now.getEpochSecond() * 1_000_000 + now.getNano() / 1_000;
        StringBuilder line = new StringBuilder(1024);
        for (ConsumerRecord<byte[], byte[]> record : records) {
            line.setLength(0);
            line.append("{\"topic\":\"").append(record.topic())
                .append("\",\"partition\":").append(record.partition())
                .append(",\"offset\":").append(record.offset())
                .append(",\"timestamp\":").append(record.timestamp())
                .append(",\"receivedAtMicros\":").append(received)
                .append(",\"key\":");
            bytes(line, record.key());
            line.append(",\"value\":");
            bytes(line, record.value());
            line.append(",\"headers\":[");
            String separator = "";
            for (Header header : record.headers()) {
                line.append(separator).append("[\"")
                    .append(BASE64.encodeToString(header.key().getBytes(StandardCharsets.UTF_8))).append("\",");
                bytes(line, header.value());
                line.append(']');
                separator = ",";
            }
            line.append("]}");
            out.println(line);
        }
        if (!records.isEmpty()) out.flush();
    }

    private static void bytes(StringBuilder line, byte[] bytes) {
        if (bytes == null) line.append("null");
        else line.append('"').append(BASE64.encodeToString(bytes)).append('"');
    }
}
