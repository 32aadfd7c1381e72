package io.inkfast.pulsar;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * An infinite retention for a namespace whose topics have lost their own policies. It is decided without I/O.
 *
 * <p>Suppose that a topic retains its messages forever, and its namespace not at all. Without the topic's policy, the next
 * trim would delete its offloaded ledgers. An infinite retention also keeps the messages that a TTL, a backlog quota or
 * the expiry of a subscription releases, and Pulsar deletes no inactive topic that retains messages.
 *
 * @param policies the namespace's new policies, as JSON
 * @param earlier the retention that the namespace had, for the operator
 */
record RetentionPause(byte[] policies, String earlier) {
    /** Pulsar stores the policies of a namespace's topics as messages in this topic, which may have partitions. */
    private static final Pattern POLICY_TOPIC =
            Pattern.compile("/managed-ledgers/(.+)/persistent/__change_events(-partition-\\d+)?");
    private static final String RETENTION = "retention_policies";
    private static final String MINUTES = "retentionTimeInMinutes";
    private static final String MEGABYTES = "retentionSizeInMB";

    /** Returns the namespace whose topics have their policies in the topic at this path, if there is one. */
    static Optional<String> namespaceOfPolicyTopic(String path) {
        Matcher matcher = POLICY_TOPIC.matcher(path);
        return matcher.matches() ? Optional.of(matcher.group(1)) : Optional.empty();
    }

    /**
     * Pauses a namespace. A property of the namespace keeps the earlier retention for a repetition of the step. Its name
     * has the id of the new cluster, so that the loss of that cluster reports no outdated value.
     */
    static RetentionPause of(byte[] stored, String newCluster) throws IOException {
        ObjectMapper json = new ObjectMapper();
        ObjectNode policies = json.readValue(stored, ObjectNode.class);
        ObjectNode properties = policies.withObjectProperty("properties");
        String note = "retention-before-inkfast-" + newCluster;
        if (!properties.has(note)) {
            properties.put(note, describe(policies.path(RETENTION)));
        }
        policies.putObject(RETENTION).put(MINUTES, -1).put(MEGABYTES, -1);
        return new RetentionPause(json.writeValueAsBytes(policies), properties.get(note).asText());
    }

    private static String describe(JsonNode retention) {
        if (!retention.isObject()) {
            return "the brokers' default";
        }
        return retention.path(MINUTES).asLong() + " minutes and " + retention.path(MEGABYTES).asLong() + " MB";
    }
}
