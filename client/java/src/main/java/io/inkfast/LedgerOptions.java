package io.inkfast;

import java.util.Collections;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.SortedMap;
import java.util.TreeMap;

/** How a new ledger is replicated, and what its metadata contains. Immutable. */
public final class LedgerOptions {
    private static final LedgerOptions DEFAULTS = new LedgerOptions(3, 3, 2, Placement.NONE, "default", Map.of());

    private final int ensemble;
    private final int writeQuorum;
    private final int ackQuorum;
    private final Placement placement;
    private final String namespace;
    /** The user has no reference to this map or to its arrays. */
    private final Map<String, byte[]> customMetadata;

    private LedgerOptions(int ensemble, int writeQuorum, int ackQuorum, Placement placement, String namespace,
            Map<String, byte[]> customMetadata) {
        this.ensemble = (int) Arguments.natural(ensemble, "ensemble");
        this.writeQuorum = (int) Arguments.natural(writeQuorum, "writeQuorum");
        this.ackQuorum = (int) Arguments.natural(ackQuorum, "ackQuorum");
        this.placement = placement;
        this.namespace = Objects.requireNonNull(namespace, "namespace");
        this.customMetadata = customMetadata;
    }

    /** Returns a replication of 3, 3 and 2, no placement rule, the namespace "default", and no custom metadata. */
    public static LedgerOptions defaults() {
        return DEFAULTS;
    }

    /** Reads the options out of a ledger's metadata. */
    static LedgerOptions of(Call metadata) {
        return new LedgerOptions(
                (int) metadata.number("ensemble"),
                (int) metadata.number("write_quorum"),
                (int) metadata.number("ack_quorum"),
                Placement.of(metadata),
                metadata.text("namespace"),
                metadata.map("custom_names", "custom_values"));
    }

    /** Starts the native call that creates a ledger with these options, and returns its handle. */
    long startCreation(long client) {
        Options named = placement.addTo(Options.NONE)
                .with("ensemble", ensemble)
                .with("write_quorum", writeQuorum)
                .with("ack_quorum", ackQuorum)
                .with("namespace", namespace);
        Options values = Options.of(customMetadata);
        return named.pass(options -> values.pass(custom -> Native.inkfast_create_ledger(client, options, custom)));
    }

    /** Returns the number of bookies over which the entries are striped. */
    public int ensemble() {
        return ensemble;
    }

    /** Returns the number of replicas of each entry. */
    public int writeQuorum() {
        return writeQuorum;
    }

    /** Returns the number of durable replicas that confirm an entry. */
    public int ackQuorum() {
        return ackQuorum;
    }

    /** Returns whether it is an error if all replicas of an entry would be in one rack. */
    public boolean strictRacks() {
        return placement.strictRacks();
    }

    /** Returns whether it is an error if one rack would have an ack quorum of an entry. */
    public boolean surviveRackLoss() {
        return placement.surviveRackLoss();
    }

    /** Returns the group of the bookies that store the ledger. Without one, these are the bookies that have none. */
    public Optional<String> group() {
        return placement.group();
    }

    /** Returns the namespace under which {@link Client#listLedgers(String)} lists the ledger. */
    public String namespace() {
        return namespace;
    }

    /** Returns an unmodifiable copy of the values that are stored with the ledger's metadata, sorted by key. */
    public Map<String, byte[]> customMetadata() {
        return copy(customMetadata);
    }

    /** Sets {@link #ensemble}, {@link #writeQuorum} and {@link #ackQuorum}. */
    public LedgerOptions withReplication(int ensemble, int writeQuorum, int ackQuorum) {
        return new LedgerOptions(ensemble, writeQuorum, ackQuorum, placement, namespace, customMetadata);
    }

    /** Sets {@link #strictRacks}. */
    public LedgerOptions withStrictRacks(boolean strictRacks) {
        return with(placement.withStrictRacks(strictRacks));
    }

    /** Sets {@link #surviveRackLoss}. */
    public LedgerOptions withSurviveRackLoss(boolean surviveRackLoss) {
        return with(placement.withSurviveRackLoss(surviveRackLoss));
    }

    /** Sets {@link #group}. */
    public LedgerOptions withGroup(String group) {
        return with(placement.withGroup(group));
    }

    /** Removes the {@link #group}. */
    public LedgerOptions withoutGroup() {
        return with(placement.withoutGroup());
    }

    private LedgerOptions with(Placement placement) {
        return new LedgerOptions(ensemble, writeQuorum, ackQuorum, placement, namespace, customMetadata);
    }

    /** Sets {@link #namespace}. */
    public LedgerOptions withNamespace(String namespace) {
        return new LedgerOptions(ensemble, writeQuorum, ackQuorum, placement, namespace, customMetadata);
    }

    /**
     * Replaces the {@link #customMetadata} by a copy of a map. The creation of the ledger fails with
     * {@link InkfastException.Invalid} if the keys and values exceed 64 KiB, or if a key starts with "inkfast.".
     *
     * @throws IllegalArgumentException if a key contains a NUL
     */
    public LedgerOptions withCustomMetadata(Map<String, byte[]> customMetadata) {
        Map<String, byte[]> copied = copy(Objects.requireNonNull(customMetadata, "customMetadata"));
        for (String key : copied.keySet()) {
            if (key.indexOf(0) >= 0) {
                throw new IllegalArgumentException("a key of the custom metadata must not contain a NUL");
            }
        }
        return new LedgerOptions(ensemble, writeQuorum, ackQuorum, placement, namespace, copied);
    }

    private static Map<String, byte[]> copy(Map<String, byte[]> values) {
        SortedMap<String, byte[]> copy = new TreeMap<>();
        for (Map.Entry<String, byte[]> entry : values.entrySet()) {
            String key = Objects.requireNonNull(entry.getKey(), "a key of the custom metadata");
            byte[] value = Objects.requireNonNull(entry.getValue(), "the custom metadata with the key " + key);
            copy.put(key, value.clone());
        }
        return Collections.unmodifiableMap(copy);
    }

    @Override
    public String toString() {
        return "LedgerOptions[ensemble=" + ensemble + ", writeQuorum=" + writeQuorum + ", ackQuorum=" + ackQuorum
                + ", strictRacks=" + strictRacks() + ", surviveRackLoss=" + surviveRackLoss()
                + ", group=" + group().orElse("") + ", namespace=" + namespace
                + ", customMetadata=" + customMetadata.keySet() + "]";
    }
}
