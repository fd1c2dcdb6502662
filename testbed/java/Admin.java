import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.AdminClientConfig;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListOffsetsOptions;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AccessControlEntryFilter;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.InvalidReplicationFactorException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;

/** A long-lived admin client: one JSON command per line in, one JSON answer per line out. */
public final class Admin {
    private static final ObjectMapper JSON = new ObjectMapper();
    /** Brokers that are too few for a topic for longer do not come back by themselves. */
    private static final Duration TOPIC_LIMIT = Duration.ofSeconds(30);
    /** The default of request.timeout.ms, after which the client sends a request again. */
    private static final Duration REQUEST_TIMEOUT = Duration.ofSeconds(30);

    private final org.apache.kafka.clients.admin.Admin admin;

    private Admin(String bootstrap) {
        Properties properties = new Properties();
        properties.put(AdminClientConfig.BOOTSTRAP_SERVERS_CONFIG, bootstrap);
        properties.put(AdminClientConfig.RETRY_BACKOFF_MS_CONFIG, "50");
        properties.put(AdminClientConfig.RECONNECT_BACKOFF_MS_CONFIG, "50");
        properties.put(AdminClientConfig.RECONNECT_BACKOFF_MAX_MS_CONFIG, "200");
        properties.put(AdminClientConfig.METADATA_MAX_AGE_CONFIG, "2000");
        admin = org.apache.kafka.clients.admin.Admin.create(properties);
    }

    public static void main(String[] args) throws Exception {
        Admin self = null;
        PrintStream out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            ObjectNode answer = JSON.createObjectNode();
            try {
                JsonNode command = JSON.readTree(line);
                if (command.path("do").asText().equals("open")) self = new Admin(command.path("arguments").get(0).asText());
                else self.run(command, answer);
            } catch (ExecutionException failed) {
                answer.put("error", String.valueOf(failed.getCause()));
            } catch (Exception failed) {
                answer.put("error", String.valueOf(failed));
            }
            out.println(JSON.writeValueAsString(answer));
        }
        System.exit(0);
    }

    private void run(JsonNode command, ObjectNode answer) throws Exception {
        String topic = command.path("topic").asText();
        switch (command.path("do").asText()) {
            case "close" -> admin.close(Duration.ZERO);
            case "await" -> await(command.path("brokers").asInt());
            case "create" -> create(topic, command);
            case "delete" -> delete(topic);
            case "partitions" -> admin.createPartitions(
                Map.of(topic, NewPartitions.increaseTo(command.path("count").asInt()))).all().get();
            case "config" -> config(topic, command.path("configs"));
            case "truncate" -> admin.deleteRecords(Map.of(
                new TopicPartition(topic, command.path("partition").asInt()),
                RecordsToDelete.beforeOffset(command.path("before").asLong()))).all().get();
            case "configs" -> ownConfigs(topic, answer.putObject("configs"));
            case "grant" -> grant(new ResourcePattern(ResourceType.TOPIC, topic, PatternType.LITERAL), command);
            case "grant-transactions" -> grant(new ResourcePattern(ResourceType.TRANSACTIONAL_ID,
                command.path("prefix").asText(), PatternType.PREFIXED), command);
            case "grant-group" -> grant(new ResourcePattern(ResourceType.GROUP,
                    command.path("group").asText(), PatternType.LITERAL), command);
            case "grant-cluster" -> grant(new ResourcePattern(ResourceType.CLUSTER,
                    "kafka-cluster", PatternType.LITERAL), command);
            case "ends" -> ends(topic, answer);
            case "group" -> admin.listConsumerGroupOffsets(command.path("group").asText())
                .partitionsToOffsetAndMetadata().get().forEach((partition, at) -> {
                    if (partition.topic().equals(topic)) answer.put(String.valueOf(partition.partition()), at.offset());
                });
            case "share" -> admin.listShareGroupOffsets(Map.of(group(command), new ListShareGroupOffsetsSpec()))
                .partitionsToOffsetInfo(group(command)).get().forEach((partition, at) -> {
                    if (at != null && partition.topic().equals(topic)) {
                        answer.put(String.valueOf(partition.partition()), at.startOffset());
                    }
                });
            case "set-share" -> admin.alterShareGroupOffsets(group(command),
                Map.of(new TopicPartition(topic, 0), command.path("offset").asLong())).all().get();
            case "rights" -> rights(topic, answer.putArray("rights"));
            case "allow" -> allow(topic, command.path("operations"));
            case "quota" -> quota(command.path("client").asText(), command.path("bytes"));
            case "topics" -> admin.listTopics().names().get().forEach(name -> answer.withArray("topics").add(name));
            case "leader" -> answer.put("leader", describe(topic).partitions()
                .get(command.path("partition").asInt()).leader().id());
            default -> throw new IllegalArgumentException("unknown command " + command);
        }
    }

    private static String group(JsonNode command) {
        return command.path("group").asText();
    }

    private void await(int brokers) throws Exception {
        while (admin.describeCluster().nodes().get().size() < brokers) Thread.sleep(20);
    }

    private void create(String topic, JsonNode command) throws Exception {
        Map<String, String> configs = new HashMap<>();
        command.path("configs").fields().forEachRemaining(e -> configs.put(e.getKey(), e.getValue().asText()));
        int partitions = command.path("partitions").asInt();
        NewTopic asked = new NewTopic(topic, Optional.of(partitions), Optional.empty()).configs(configs);
        long end = System.nanoTime() + TOPIC_LIMIT.toNanos();
        while (!made(asked, end)) Thread.sleep(100);
        while (!led(topic, partitions)) Thread.sleep(10);
    }

    /** False while brokers are taken for lost that have just come, or whose signs of life are late. */
    private boolean made(NewTopic topic, long end) throws Exception {
        long resendAt = System.nanoTime() + REQUEST_TIMEOUT.toNanos();
        try {
            admin.createTopics(List.of(topic)).all().get();
            return true;
        } catch (ExecutionException refused) {
            if (refused.getCause() instanceof TopicExistsException && System.nanoTime() > resendAt) return true;
            boolean passes = refused.getCause() instanceof InvalidReplicationFactorException;
            if (passes && System.nanoTime() < end) return false;
            throw refused;
        }
    }

    /** Whether every partition is led by a broker that knows it, so that a client's first request is answered. */
    private boolean led(String topic, int partitions) throws Exception {
        try {
            TopicDescription found = describe(topic);
            if (found.partitions().size() != partitions
                || found.partitions().stream().anyMatch(p -> p.leader() == null)) return false;
            Map<TopicPartition, OffsetSpec> beginnings = new HashMap<>();
            found.partitions().forEach(
                p -> beginnings.put(new TopicPartition(topic, p.partition()), OffsetSpec.earliest()));
            // The client asks again until each answers.
            admin.listOffsets(beginnings).all().get();
            return true;
        } catch (ExecutionException notYet) {
            return false;
        }
    }

    private TopicDescription describe(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
    }

    private void grant(ResourcePattern what, JsonNode command) throws Exception {
        AclOperation operation = AclOperation.valueOf(command.path("operation").asText());
        admin.createAcls(List.of(new AclBinding(
            what,
            new AccessControlEntry(command.path("principal").asText(), "*", operation,
                AclPermissionType.ALLOW)))).all().get();
    }

    private void delete(String topic) throws Exception {
        admin.deleteTopics(List.of(topic)).all().get();
        while (admin.listTopics().names().get().contains(topic)) Thread.sleep(10);
    }

    private void config(String topic, JsonNode configs) throws Exception {
        List<AlterConfigOp> changes = new ArrayList<>();
        configs.fields().forEachRemaining(e -> changes.add(new AlterConfigOp(
            new ConfigEntry(e.getKey(), e.getValue().asText()),
            e.getValue().isNull() ? AlterConfigOp.OpType.DELETE : AlterConfigOp.OpType.SET)));
        admin.incrementalAlterConfigs(
            Map.of(new ConfigResource(ConfigResource.Type.TOPIC, topic), changes)).all().get();
    }

    /** What was set for the topic itself. */
    private void ownConfigs(String topic, ObjectNode answer) throws Exception {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        for (ConfigEntry entry : admin.describeConfigs(List.of(resource)).all().get().get(resource).entries()) {
            if (entry.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG) answer.put(entry.name(), entry.value());
        }
    }

    /** Who may do what by rules that name the topic. */
    private void rights(String topic, ArrayNode answer) throws Exception {
        ResourcePattern pattern = new ResourcePattern(ResourceType.TOPIC, topic, PatternType.LITERAL);
        for (AclBinding rule : admin.describeAcls(
                new AclBindingFilter(pattern.toFilter(), AccessControlEntryFilter.ANY)).values().get()) {
            answer.add(rule.entry().principal() + " " + rule.entry().operation());
        }
    }

    /** Leaves those who come without credentials these rights on a topic; without any: all of them. */
    private void allow(String topic, JsonNode operations) throws Exception {
        ResourcePattern pattern = new ResourcePattern(ResourceType.TOPIC, topic, PatternType.LITERAL);
        admin.deleteAcls(List.of(new AclBindingFilter(pattern.toFilter(), AccessControlEntryFilter.ANY))).all().get();
        List<AclBinding> bindings = new ArrayList<>();
        operations.forEach(operation -> bindings.add(new AclBinding(pattern, new AccessControlEntry(
            "User:ANONYMOUS", "*", aclOperation(operation.asText()), AclPermissionType.ALLOW))));
        admin.createAcls(bindings).all().get();
    }

    /** Parses a name such as DescribeConfigs. */
    private static AclOperation aclOperation(String name) {
        return AclOperation.fromString(name.replaceAll("\\B[A-Z]", "_$0"));
    }

    /** Bounds what clients of this id may write a second; null takes the bound away. */
    private void quota(String client, JsonNode bytes) throws Exception {
        ClientQuotaEntity who = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, client));
        Double bound = bytes.isNull() ? null : Double.valueOf(bytes.asDouble());
        ClientQuotaAlteration.Op op = new ClientQuotaAlteration.Op("producer_byte_rate", bound);
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(who, List.of(op)))).all().get();
    }

    private void ends(String topic, ObjectNode answer) throws Exception {
        Map<TopicPartition, OffsetSpec> wanted = new HashMap<>();
        describe(topic).partitions().forEach(p ->
            wanted.put(new TopicPartition(topic, p.partition()), OffsetSpec.latest()));
        for (IsolationLevel level : IsolationLevel.values()) {
            ObjectNode offsets = answer.putObject(level.toString());
            admin.listOffsets(wanted, new ListOffsetsOptions(level)).all().get()
                .forEach((partition, end) -> offsets.put(String.valueOf(partition.partition()), end.offset()));
        }
    }
}
