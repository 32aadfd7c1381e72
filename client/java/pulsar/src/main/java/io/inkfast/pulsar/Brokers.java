package io.inkfast.pulsar;

import static io.inkfast.pulsar.Metadata.await;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.broker.loadbalance.LoadManager;
import org.apache.pulsar.metadata.api.GetResult;
import org.apache.pulsar.metadata.api.NotificationType;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Tells which of the running brokers have the jar, so that a step of a move leaves none behind. No message depends on
 * that: a broker without the jar only fails to load the topics that have ledgers in Inkfast.
 *
 * <p>Pulsar registers each broker in an ephemeral node. A broker with the jar copies that node's creation time to a node
 * of the same name. After a restart without the jar, the two differ.
 */
record Brokers(Metadata metadata) {
    private static final Logger LOG = LoggerFactory.getLogger(Brokers.class);
    private static final String REGISTRATIONS = LoadManager.LOADBALANCE_BROKERS_ROOT;
    private static final String WITH_JAR = "/inkfast-brokers";

    /** Announces the jar whenever this broker registers, which it does later in its start, and in each new session. */
    void announceOwn() {
        metadata.store().registerListener(change -> {
            if (change.getType() == NotificationType.Created && change.getPath().startsWith(REGISTRATIONS + "/")) {
                announceIfOwn(change.getPath().substring(REGISTRATIONS.length())).exceptionally(error -> {
                    LOG.warn("Cannot record that this broker has Inkfast's jar, so restart it before `switch`", error);
                    return null;
                });
            }
        });
    }

    private CompletableFuture<?> announceIfOwn(String suffix) {
        return metadata.read(REGISTRATIONS + suffix).thenCompose(registration -> {
            if (registration.isEmpty() || !registration.get().getStat().isCreatedBySelf()) {
                return CompletableFuture.completedFuture(null);
            }
            return metadata.store().put(WITH_JAR + suffix, creationTime(registration.get()), Optional.empty());
        });
    }

    private static byte[] creationTime(GetResult registration) {
        return Long.toString(registration.getStat().getCreationTimestamp()).getBytes(UTF_8);
    }

    List<String> running() {
        return metadata.children(REGISTRATIONS);
    }

    List<String> withoutJar() {
        return select(false);
    }

    List<String> withJar() {
        return select(true);
    }

    private List<String> select(boolean wantsJar) {
        List<String> selected = new ArrayList<>();
        for (String broker : running()) {
            Optional<GetResult> registration = await(metadata.read(REGISTRATIONS + "/" + broker));
            byte[] announced = await(metadata.read(WITH_JAR + "/" + broker)).map(GetResult::getValue).orElse(null);
            if (registration.isPresent() && Arrays.equals(announced, creationTime(registration.get())) == wantsJar) {
                selected.add(broker);
            }
        }
        return selected;
    }

    /** Deletes the announcements, which only a move needs. */
    void forgetAll() {
        await(metadata.store().deleteRecursive(WITH_JAR));
    }
}
