package io.inkfast.pulsar;

import static io.inkfast.pulsar.Metadata.await;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.inkfast.Client;
import io.inkfast.pulsar.Claim.Phase;
import java.io.IOException;
import java.io.PrintStream;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.apache.bookkeeper.client.BKException;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.OldBookKeeper;
import org.apache.bookkeeper.stats.NullStatsLogger;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.metadata.api.GetResult;
import org.apache.pulsar.metadata.api.MetadataStoreConfig;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;

/** The operator's steps of a move from BookKeeper. Each is safe to repeat, and refuses with a {@link ClaimException}. */
final class Move {
    /** The keys of the custom metadata that name a ledger's topic. */
    private static final List<String> TOPIC_KEYS =
            List.of("pulsar/managed-ledger", "pulsar/compactedTopic", "pulsar/schemaId", "pulsar/delayedIndexTopic");

    private final ServiceConfiguration conf;
    private final MetadataStoreExtended store;
    private final Metadata metadata;
    private final Brokers brokers;
    private final PrintStream out;

    Move(ServiceConfiguration conf, MetadataStoreExtended store, PrintStream out) {
        this.conf = conf;
        this.store = store;
        this.out = out;
        metadata = new Metadata(store);
        brokers = new Brokers(metadata);
    }

    /** Stores the bound. A move that has not got further can begin again, with another cluster. */
    void begin() throws Exception {
        Optional<GetResult> stored = await(metadata.read(Claim.PATH));
        Optional<Claim> earlier = stored.map(it -> Claim.decode(it.getValue()));
        if (earlier.isPresent() && earlier.get().phase() != Phase.PREPARED) {
            throw new ClaimException("Pulsar creates its ledgers in Inkfast already: see `status`");
        }
        refuseIfAny(brokers.withJar(), "a move has begun, and these brokers take part: continue with `status`");
        requireSupportedPlacement();

        try (Client client = Client.connect(Settings.clientConfig(conf)); OldBookKeeper old = connectOld()) {
            String namespace = Settings.namespace(conf);
            Claim claim = Claim.ofMove(client.clusterId(), namespace, Settings.issueId(client, namespace), old.issueId());
            await(old.mark(claim));
            long version = stored.map(it -> it.getStat().getVersion()).orElse(Metadata.ABSENT);
            if (!await(metadata.writeIf(Claim.PATH, claim.encode(), version))) {
                throw new ClaimException(Claim.PATH + " has changed meanwhile: see `status`");
            }
            out.println("the ledgers from " + claim.firstLedger() + " on will be in Inkfast: restart each broker with the "
                    + "jar, and then run `switch`");
        }
    }

    /** Refuses rules whose loss the operator would notice only once brokers have the jar, or never. */
    private void requireSupportedPlacement() throws IOException {
        if (conf.isBookkeeperClientEnforceMinNumRacksPerWriteQuorum() && !Settings.hasRackRule(conf)) {
            throw new ClaimException("Inkfast ignores bookkeeperClientEnforceMinNumRacksPerWriteQuorum: set "
                    + "inkfastSurviveRackLoss to true or false");
        }
        ObjectMapper json = new ObjectMapper();
        for (String path : metadata.descendants("/admin/local-policies")) {
            byte[] policies = await(metadata.read(path)).map(GetResult::getValue).orElse(new byte[0]);
            if (json.readTree(policies).hasNonNull("bookieAffinityGroup")) {
                throw new ClaimException(path + " has a bookie affinity group, so its topics would not load: run "
                        + "`pulsar-admin namespaces delete-bookie-affinity-group` for that namespace");
            }
        }
    }

    void switchToInkfast() throws Exception {
        StoredClaim stored = claimOfMove();
        refuseIfAny(brokers.withoutJar(), "restart these brokers with the jar first");
        try (Client client = Client.connect(Settings.clientConfig(conf)); OldBookKeeper old = connectOld()) {
            Claim claim = stored.initial();
            claim.requireLocation(client.clusterId(), Settings.namespace(conf));
            // Inkfast must work now, because there is no way back.
            Settings.issueId(client, claim.namespace());
            await(old.requireMarked(claim));
            if (claim.phase() == Phase.PREPARED && old.issueId() >= claim.bookKeeperEnd()) {
                throw new ClaimException("BookKeeper's ids have passed the bound " + claim.bookKeeperEnd()
                        + ": restart the brokers without the jar, and run `begin-move` again");
            }
        }
        await(stored.update(claim -> claim.phase() == Phase.PREPARED ? claim.withPhase(Phase.SWITCHED) : claim));
        out.println("the brokers create their ledgers in Inkfast");
    }

    void goBack() {
        await(claimOfMove().update(Claim::goingBack));
        out.println("the brokers create their ledgers in BookKeeper, and can be restarted without the jar");
    }

    void copySchemas() throws Exception {
        SchemaLocators schemas = new SchemaLocators(conf, metadata, switchedClaim().initial());
        int copied = 0;
        int failed = 0;
        try (BookKeeper client = ClientFactory.connect(conf, store, null, NullStatsLogger.INSTANCE)) {
            for (String path : schemas.paths()) {
                try {
                    copied += schemas.copy(path, client);
                } catch (BKException | ClaimException error) {
                    out.println("cannot copy " + path + ": " + error.getMessage());
                    failed++;
                }
            }
        }
        out.println("copied " + copied + " versions of schemas");
        if (failed > 0) {
            throw new ClaimException(failed + " schemas are still in BookKeeper: fix the causes above, and repeat the step");
        }
    }

    void printStatus() throws Exception {
        Claim claim = StoredClaim.find(metadata).orElseThrow(Move::notBegun).initial();
        out.println("cluster: " + claim.cluster() + ", namespace " + claim.namespace() + ", from ledger " + claim.firstLedger());
        out.println("phase: " + claim.phase());
        if (claim.phase() == Phase.COMPLETE) {
            return;
        }
        List<String> withoutJar = brokers.withoutJar();
        out.println("brokers without the jar: " + (withoutJar.isEmpty() ? "none" : String.join(", ", withoutJar)));
        try (OldBookKeeper old = connectOld()) {
            if (printRest(old, claim) == 0 && claim.phase() == Phase.SWITCHED && withoutJar.isEmpty()) {
                out.println("BookKeeper can be switched off: stop its bookies, and run `finish-move`");
            }
        }
    }

    /** Prints the owners of the ledgers in BookKeeper, and returns the number of these ledgers. */
    private long printRest(OldBookKeeper old, Claim claim) throws IOException {
        await(old.requireMarked(claim));
        Set<Long> ofSchemas = new SchemaLocators(conf, metadata, claim).ledgersInBookKeeper();
        SortedMap<String, Long> counts = new TreeMap<>();
        old.forEachBelow(claim.bookKeeperEnd(), (id, custom) -> {
            boolean isCopiedSchema = text(custom, "component").orElse("").equals("schema") && !ofSchemas.contains(id);
            if (!isCopiedSchema) {
                counts.merge(owner(custom), 1L, Long::sum);
            }
        });
        long total = counts.values().stream().mapToLong(Long::longValue).sum();
        out.println("ledgers left in BookKeeper: " + total);
        counts.forEach((owner, count) -> out.printf("%8d  %s%n", count, owner));
        return total;
    }

    private static String owner(Map<String, byte[]> custom) {
        String component = custom.containsKey("pulsar/cursor") ? "cursor" : text(custom, "component").orElse("unknown");
        Stream<String> topics = TOPIC_KEYS.stream().flatMap(key -> text(custom, key).stream());
        return topics.findFirst().map(topic -> component + " of " + topic).orElse(component);
    }

    private static Optional<String> text(Map<String, byte[]> custom, String key) {
        return Optional.ofNullable(custom.get(key)).map(value -> new String(value, UTF_8));
    }

    /** Ends the use of BookKeeper. From then on, its ledgers count as missing. */
    void finish(boolean acceptsLoss) throws Exception {
        StoredClaim stored = StoredClaim.find(metadata).orElseThrow(Move::notBegun);
        if (stored.initial().phase() == Phase.COMPLETE) {
            // An earlier run may have ended right after its change of the phase.
            stored.lockOutBookKeeper();
        } else {
            complete(acceptsLoss);
        }
        if (conf.isBookkeeperMetadataStoreSeparated()) {
            lockSeparateStore(stored.initial());
        }
        brokers.forgetAll();
        out.println("the brokers do not use BookKeeper");
        if (conf.isBookkeeperMetadataStoreSeparated()) {
            out.println("now remove bookkeeperMetadataServiceUri from all brokers, which no longer start with it");
        }
    }

    /** A broker with its old {@code broker.conf} looks for bookies only in BookKeeper's own store, so that needs a guard too. */
    private void lockSeparateStore(Claim claim) throws Exception {
        BookKeeperStore location = BookKeeperStore.of(conf.getBookkeeperMetadataStoreUrl());
        String guard = location.root() + StoredClaim.GUARD;
        try (MetadataStoreExtended opened = MetadataStoreExtended.create(location.url(), MetadataStoreConfig.builder().build())) {
            Metadata separate = new Metadata(opened);
            if (await(separate.read(guard)).isPresent()) {
                // BookKeeper's client no longer starts, so the mark cannot be checked again.
                return;
            }
            // With a wrong setting, the guard would stop a cluster that others use.
            try (OldBookKeeper old = connectOld()) {
                await(old.requireMarked(claim));
            }
            await(separate.writeIf(guard, new byte[0], Metadata.ABSENT));
        }
    }

    private void complete(boolean acceptsLoss) throws Exception {
        StoredClaim stored = switchedClaim();
        refuseIfAny(brokers.withoutJar(), "restart these brokers with the jar first");
        try (OldBookKeeper old = connectOld()) {
            // Without bookies, not even a broker that starts without the jar can store a message after the listing.
            refuseIfAny(await(old.runningBookies()), "stop these bookies of BookKeeper first, if `status` allows it");
            if (printRest(old, stored.initial()) > 0 && !acceptsLoss) {
                throw new ClaimException("BookKeeper still has ledgers: start its bookies again. If no topic needs these "
                        + "ledgers, or they are lost, add --accept-loss");
            }
            await(stored.update(claim -> {
                requireSwitched(claim);
                return claim.withPhase(Phase.COMPLETE);
            }));
            stored.lockOutBookKeeper();
            // A separate store is not locked yet, and its lock needs the mark.
            if (!conf.isBookkeeperMetadataStoreSeparated()) {
                old.removePlaceholders(stored.initial());
            }
        }
    }

    private StoredClaim claimOfMove() {
        StoredClaim stored = StoredClaim.find(metadata).orElseThrow(Move::notBegun);
        if (stored.initial().phase() == Phase.COMPLETE) {
            throw new ClaimException("the brokers do not use BookKeeper, so there is no move to continue");
        }
        return stored;
    }

    private StoredClaim switchedClaim() {
        StoredClaim stored = claimOfMove();
        requireSwitched(stored.initial());
        return stored;
    }

    private static void requireSwitched(Claim claim) {
        if (claim.phase() == Phase.PREPARED) {
            throw new ClaimException("the brokers still create their ledgers in BookKeeper: run `switch` first");
        }
    }

    private static ClaimException notBegun() {
        return new ClaimException("Pulsar does not use Inkfast: run `begin-move` first");
    }

    private static void refuseIfAny(List<String> names, String advice) {
        if (!names.isEmpty()) {
            throw new ClaimException(advice + ": " + String.join(", ", names));
        }
    }

    private OldBookKeeper connectOld() {
        return ClientFactory.connectOld(conf, store, null, NullStatsLogger.INSTANCE);
    }
}
