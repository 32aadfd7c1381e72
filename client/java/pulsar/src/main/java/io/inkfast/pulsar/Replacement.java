package io.inkfast.pulsar;

import static io.inkfast.pulsar.Metadata.await;

import io.inkfast.Client;
import java.io.IOException;
import java.io.PrintStream;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.SortedSet;
import java.util.TreeSet;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.metadata.api.GetResult;
import org.apache.pulsar.metadata.api.MetadataStore;
import org.apache.pulsar.metadata.api.MetadataStoreConfig;
import org.apache.pulsar.metadata.api.MetadataStoreFactory;

/**
 * The operator's step that replaces a lost Inkfast cluster. {@link RetentionPause} and {@link LostLedgers} decide what it
 * changes. Each change can be repeated. Meanwhile the claim names no cluster, so no broker starts after a part of them, not
 * even on the old cluster.
 */
final class Replacement {
    private final ServiceConfiguration conf;
    private final Metadata metadata;
    private final PrintStream out;

    Replacement(ServiceConfiguration conf, MetadataStore store, PrintStream out) {
        this.conf = conf;
        this.out = out;
        metadata = new Metadata(store);
    }

    /** {@code statedEnd} is the operator's word on the lost cluster's ids, which a claim of release 0.1.8 needs. */
    void run(long statedEnd) throws Exception {
        GetResult stored = await(metadata.read(Claim.PATH))
                .orElseThrow(() -> new ClaimException("Pulsar has no Inkfast cluster that could be replaced"));
        // An operator may have tried an edit first.
        Claim found = Claim.decodeEvenIfEdited(stored.getValue());
        Claim earlier = found.withReservedEnd(Math.max(found.reservedEnd(), statedEnd));
        Claim claim = newClaim(earlier);
        byte[] unfinished = earlier.withoutCluster().encode();
        write(metadata, Claim.PATH, stored, unfinished);
        GetResult guard = await(metadata.read(Claim.PATH)).filter(node -> Arrays.equals(node.getValue(), unfinished))
                .orElseThrow(() -> changedMeanwhile(Claim.PATH));

        List<String> topics = metadata.highestWithData("/managed-ledgers");
        pauseRetention(topics, claim);
        LostLedgers lost = new LostLedgers(claim);
        for (String topic : topics) {
            removeFromTopic(topic, lost);
        }
        deleteSchemas(lost);

        write(metadata, Claim.PATH, guard, claim.encode());
        out.println("Pulsar uses the cluster " + claim.cluster() + ", and its earlier ledgers in Inkfast are lost: start the "
                + "brokers, and upload the schemas before the producers start");
    }

    private void removeFromTopic(String topic, LostLedgers lost) {
        GetResult stored = await(metadata.read(topic)).orElseThrow(() -> changedMeanwhile(topic));
        boolean hasLostMessages = decide(topic, stored, lost::includeLastOfTopic).orElse(false);
        if (hasLostMessages && decide(topic, stored, LostLedgers::isTerminated).orElse(false)) {
            out.println(topic + " is no longer terminated: publish a message before you terminate it again");
        }
        edit(topic, lost::removeFromTopic);
        for (String cursor : metadata.children(topic)) {
            edit(topic + "/" + cursor, node -> lost.removeFromCursor(cursor, node, hasLostMessages));
        }
    }

    /** Returns the claim on the new cluster, unless the step must be refused. */
    private Claim newClaim(Claim lost) {
        String namespace = Settings.namespace(conf);
        lost.requireLocation(lost.cluster(), namespace);
        try (Client client = Client.connect(Settings.clientConfig(conf))) {
            // Whatever the claim says, a cluster that has Pulsar's ledgers is not a new one.
            if (OwnLedgers.existIn(client, lost)) {
                throw new ClaimException("the cluster " + client.clusterId() + " has ledgers of this Pulsar cluster, so it "
                        + "cannot replace a lost one: point inkfastConfig at the new cluster");
            }
            List<String> running = new Brokers(metadata).running();
            if (!running.isEmpty()) {
                throw new ClaimException("stop these brokers first: " + String.join(", ", running));
            }
            return lost.replacedBy(client.clusterId(), Settings.issueId(client, namespace));
        }
    }

    private void pauseRetention(List<String> topics, Claim claim) throws Exception {
        SortedSet<String> namespaces = new TreeSet<>();
        for (String topic : topics) {
            RetentionPause.namespaceOfPolicyTopic(topic).ifPresent(namespaces::add);
        }
        if (namespaces.isEmpty()) {
            return;
        }
        if (conf.isConfigurationStoreSeparated()) {
            try (MetadataStore configuration = openConfigurationStore()) {
                pauseRetention(new Metadata(configuration), namespaces, claim);
            }
        } else {
            pauseRetention(metadata, namespaces, claim);
        }
        out.println("the policies of single topics are lost: set them again, and only then give each namespace above its "
                + "earlier retention, with `pulsar-admin namespaces set-retention` or `remove-retention`");
    }

    private void pauseRetention(Metadata configuration, SortedSet<String> namespaces, Claim claim) throws IOException {
        // In a wrong store, all namespaces would seem to be deleted, and none would be paused.
        if (configuration.children("/admin/policies").isEmpty()) {
            throw new ClaimException("Pulsar's configuration store has no tenants: correct configurationMetadataStoreUrl");
        }
        for (String namespace : namespaces) {
            String path = "/admin/policies/" + namespace;
            Optional<GetResult> stored = await(configuration.read(path));
            if (stored.isPresent()) {
                RetentionPause pause = RetentionPause.of(stored.get().getValue(), claim.cluster());
                write(configuration, path, stored.get(), pause.policies());
                out.println("the retention of " + namespace + " is now infinite, and was " + pause.earlier());
            }
        }
    }

    private MetadataStore openConfigurationStore() throws IOException {
        String file = conf.getConfigurationStoreConfigPath();
        if (file == null || file.isBlank()) {
            file = conf.getMetadataStoreConfigPath();
        }
        return MetadataStoreFactory.create(
                conf.getConfigurationMetadataStoreUrl(), MetadataStoreConfig.builder().configFilePath(file).build());
    }

    private interface Decision<T> {
        T decide(byte[] node) throws IOException;
    }

    /** A corrupt node is reported and left as it is, because it must not keep all other topics down. */
    private <T> Optional<T> decide(String path, GetResult stored, Decision<T> decision) {
        try {
            return Optional.of(decision.decide(stored.getValue()));
        } catch (IOException | RuntimeException error) {
            out.println("cannot parse " + path + ", which may still name lost ledgers: " + error);
            return Optional.empty();
        }
    }

    private void edit(String path, Decision<byte[]> decision) {
        GetResult stored = await(metadata.read(path)).orElseThrow(() -> changedMeanwhile(path));
        byte[] edited = decide(path, stored, decision).orElse(stored.getValue());
        if (!Arrays.equals(edited, stored.getValue())) {
            write(metadata, path, stored, edited);
        }
    }

    /** Pulsar would delete such a schema too, but would fail the upload at which it notices the loss. */
    private void deleteSchemas(LostLedgers lost) {
        for (String path : metadata.highestWithData("/schemas")) {
            GetResult stored = await(metadata.read(path)).orElseThrow(() -> changedMeanwhile(path));
            if (decide(path, stored, lost::includeAllOfSchema).orElse(false)) {
                await(metadata.store().delete(path, Optional.of(stored.getStat().getVersion())));
            }
        }
    }

    private static void write(Metadata target, String path, GetResult stored, byte[] value) {
        if (!await(target.writeIf(path, value, stored.getStat().getVersion()))) {
            throw changedMeanwhile(path);
        }
    }

    private static ClaimException changedMeanwhile(String path) {
        return new ClaimException(path + " has changed meanwhile: stop all brokers, and repeat the step");
    }
}
