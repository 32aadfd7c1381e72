package io.inkfast.pulsar;

import static io.inkfast.pulsar.Metadata.await;

import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.function.UnaryOperator;
import org.apache.pulsar.metadata.api.GetResult;
import org.apache.pulsar.metadata.api.MetadataStore;

/**
 * The {@link Claim} in Pulsar's metadata, for a process that has started with it.
 *
 * <p>The claim is never cached. A broker reads it for each new ledger, and before it reports a ledger as missing. So a
 * step of the operator needs no restart, and holds also for a broker that was frozen meanwhile.
 */
public final class StoredClaim {
    /** BookKeeper's client refuses to start with this bookie below its root, and shows the name, which is not a valid id. */
    static final String GUARD = "/available/the ledgers are in Inkfast, so set managedLedgerStorageClassName";
    /** The folders that have children once there may be ledgers. */
    private static final List<String> SIGNS_OF_LEDGERS = List.of("/managed-ledgers", "/schemas", "/ledgers/cookies");
    /** An update fails only because another has succeeded, and brokers update the claim seldom. */
    private static final int UPDATE_ATTEMPTS = 10;

    private final Metadata metadata;
    private final Claim initial;

    private StoredClaim(Metadata metadata, Claim initial) {
        this.metadata = metadata;
        this.initial = initial;
    }

    /** Returns the stored claim, if there is one. */
    static Optional<StoredClaim> find(Metadata metadata) {
        return await(metadata.read(Claim.PATH)).map(stored -> new StoredClaim(metadata, Claim.decode(stored.getValue())));
    }

    /**
     * Returns the claim in Pulsar's metadata, and stores one if that has no ledgers yet.
     *
     * @throws ClaimException if the metadata belongs to BookKeeper, or to another cluster or namespace
     */
    public static StoredClaim establish(MetadataStore store, String cluster, String namespace) {
        Metadata metadata = new Metadata(store);
        // Another broker stores its claim before its first ledger, so the claim must be read after the signs.
        Optional<String> sign = signOfLedgers(metadata);
        if (find(metadata).isEmpty()) {
            if (sign.isPresent()) {
                throw new ClaimException("Pulsar's metadata belongs to BookKeeper, because " + sign.get()
                        + " has entries: first run the step `begin-move` of " + Admin.class.getName());
            }
            Claim claim = Claim.ofNewCluster(cluster, namespace, UUID.randomUUID().toString());
            await(metadata.writeIf(Claim.PATH, claim.encode(), Metadata.ABSENT));
        }

        StoredClaim stored = find(metadata).orElseThrow();
        stored.initial.requireLocation(cluster, namespace);
        if (stored.initial.phase() == Claim.Phase.COMPLETE) {
            stored.lockOutBookKeeper();
        }
        return stored;
    }

    /** Returns a folder which shows that Pulsar may have ledgers. */
    private static Optional<String> signOfLedgers(Metadata metadata) {
        return SIGNS_OF_LEDGERS.stream().filter(folder -> !metadata.children(folder).isEmpty()).findFirst();
    }

    /** Returns whether a topic or a schema has ledgers. The node of a partition that was never loaded is empty. */
    static boolean listsLedgers(Metadata metadata) {
        return hasData(metadata, "/managed-ledgers") || hasData(metadata, "/schemas");
    }

    /** Returns whether a node or any below it has data. It stops at the first, because there may be millions. */
    private static boolean hasData(Metadata metadata, String path) {
        boolean isEmpty = await(metadata.read(path)).filter(node -> node.getValue().length > 0).isEmpty();
        return !isEmpty || metadata.children(path).stream().anyMatch(child -> hasData(metadata, path + "/" + child));
    }

    /** Keeps brokers without the jar from starting, and BookKeeper's tools too. */
    void lockOutBookKeeper() {
        await(metadata.writeIf(BookKeeperStore.DEFAULT_ROOT + GUARD, new byte[0], Metadata.ABSENT));
    }

    /** Returns the claim as it was at the start. Only its phase and its reservation can be outdated. */
    public Claim initial() {
        return initial;
    }

    /** Reads the claim. The future fails with {@link ClaimException} if that has been replaced. */
    public CompletableFuture<Claim> current() {
        return update(claim -> claim);
    }

    /** Changes the claim atomically, and returns the result. It fails like {@link #current}. */
    CompletableFuture<Claim> update(UnaryOperator<Claim> change) {
        return update(change, UPDATE_ATTEMPTS);
    }

    private CompletableFuture<Claim> update(UnaryOperator<Claim> change, int attempts) {
        if (attempts == 0) {
            return CompletableFuture.failedFuture(new ClaimException(Claim.PATH + " keeps changing: try again"));
        }
        return metadata.read(Claim.PATH).thenCompose(found -> {
            GetResult stored = found.orElseThrow(Claim::edited);
            Claim before = Claim.decode(stored.getValue());
            initial.requireContinuedBy(before);
            Claim after = change.apply(before);
            if (after.equals(before)) {
                return CompletableFuture.completedFuture(before);
            }
            return metadata.writeIf(Claim.PATH, after.encode(), stored.getStat().getVersion()).thenCompose(
                    isWritten -> isWritten ? CompletableFuture.completedFuture(after) : update(change, attempts - 1));
        });
    }
}
