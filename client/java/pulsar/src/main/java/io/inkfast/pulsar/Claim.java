package io.inkfast.pulsar;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.UUID;
import java.util.zip.CRC32;

/**
 * Says where the ledgers are that Pulsar's metadata names, and is stored in that metadata. All decisions about a ledger's
 * store are here, without I/O.
 *
 * <p>Pulsar knows a ledger only by its id, and the same ids exist in BookKeeper and in every Inkfast cluster. A broker
 * with the wrong store would forget the ledgers that it does not find there, and delete others. So each store has its own
 * range of ids. Suppose that Pulsar has moved to a cluster whose ids began at 5,000, and has replaced that by one whose
 * ids began at 9,000. Then {@code bookKeeperEnd} is 5,000, {@code firstLedger} is 9,000, and the ledgers between them are
 * lost.
 *
 * @param cluster the id of the Inkfast cluster
 * @param namespace the namespace of the ledgers
 * @param id a random id, which each ledger carries
 * @param phase how far a move from BookKeeper has got
 * @param bookKeeperEnd the ids below this one are BookKeeper's
 * @param firstLedger the ids from this one on are the cluster's
 * @param reservedEnd Pulsar has been given no ledger of Inkfast from this id on, or {@link #UNKNOWN}
 */
public record Claim(String cluster, String namespace, String id, Phase phase, long bookKeeperEnd, long firstLedger,
        long reservedEnd) {
    /** The phases of a move. */
    public enum Phase {
        /** Brokers can read both stores, and create ledgers in BookKeeper. */
        PREPARED,
        /** Brokers create ledgers in Inkfast. */
        SWITCHED,
        /** Brokers do not use BookKeeper. A new cluster begins here. */
        COMPLETE
    }

    /** Where a ledger is, if it exists. */
    public enum Home { BOOKKEEPER, INKFAST, NOWHERE }

    static final String PATH = "/inkfast-claim";
    /** Release 0.1.8 has stored only the first three fields, and no checksum. */
    static final long UNKNOWN = -1;
    /** While a lost cluster is being replaced, this stands in for its id, so that no broker starts. */
    static final String NO_CLUSTER = "none";
    /** A reservation covers this many ids, so that the claim seldom changes. */
    static final long RESERVED_IDS = 1 << 24;
    /** BookKeeper's ids jump from 2^31 to 2^32. So with this distance, it can still create 2^31 ledgers. */
    static final long BOOKKEEPER_MARGIN = 1L << 32;
    /** Parts of Pulsar shift a ledger id left by 28 bits, which overflows from this id on. */
    private static final long OVERFLOWING_ID = 1L << 35;
    /** An advised id is a multiple of this, so that it still suffices when the operator repeats the step. */
    private static final long ADVICE_STEP = 100_000_000;

    /** Returns the claim of a Pulsar cluster that has no ledgers. */
    public static Claim ofNewCluster(String cluster, String namespace, String id) {
        return new Claim(cluster, namespace, id, Phase.COMPLETE, 0, 0, 0);
    }

    /** Returns the claim that begins a move. The two ids were just issued, and Pulsar uses neither. */
    static Claim ofMove(String cluster, String namespace, long inkfastId, long bookKeeperId) {
        requireFloor(inkfastId, bookKeeperId + BOOKKEEPER_MARGIN, "BookKeeper's, which have reached " + bookKeeperId);
        return new Claim(cluster, namespace, UUID.randomUUID().toString(), Phase.PREPARED, inkfastId, inkfastId, 0);
    }

    /** Returns the claim on another cluster, which has just issued an id. All ledgers in Inkfast so far are then lost. */
    Claim replacedBy(String newCluster, long issuedId) {
        if (reservedEnd == UNKNOWN) {
            throw new ClaimException("the claim is from release 0.1.8, and does not record the lost cluster's ids: add a "
                    + "number that is above all ledger ids in the brokers' logs");
        }
        long end = Math.max(reservedEnd, firstLedger);
        requireFloor(issuedId, end, "those of the lost cluster, which may have reached " + end);
        return new Claim(newCluster, namespace, id, phase, bookKeeperEnd, issuedId, reservedEnd);
    }

    private static void requireFloor(long issuedId, long floor, String others) {
        long advised = (floor / ADVICE_STEP + 2) * ADVICE_STEP;
        if (issuedId < floor) {
            throw new ClaimException("Inkfast's ledger ids are at " + issuedId + ", and must be well above " + others
                    + ": run `inkfast metastore raise-ledger-ids " + advised
                    + (advised >= OVERFLOWING_ID ? " --force`" : "`"));
        }
        if (issuedId >= OVERFLOWING_ID && advised < OVERFLOWING_ID) {
            throw new ClaimException("Inkfast's ledger ids are at " + issuedId + ", and parts of Pulsar overflow from "
                    + OVERFLOWING_ID + " on: use a new Inkfast cluster");
        }
    }

    /** Returns where a ledger is. */
    public Home home(long ledger) {
        if (ledger >= firstLedger) {
            return Home.INKFAST;
        }
        return ledger < bookKeeperEnd && phase != Phase.COMPLETE ? Home.BOOKKEEPER : Home.NOWHERE;
    }

    /** Returns the claim that must be stored before Pulsar learns the id of a new ledger in Inkfast. */
    Claim admitting(long ledger) {
        if (phase == Phase.PREPARED) {
            throw new ClaimException("ledgers are created in BookKeeper until the step `switch`");
        }
        if (ledger < firstLedger) {
            throw new ClaimException("Inkfast has issued the ledger id " + ledger + ", although its ids were at "
                    + firstLedger + " already: run `inkfast metastore recover`");
        }
        return ledger < reservedEnd ? this : withReservedEnd(ledger + RESERVED_IDS);
    }

    /** Returns the claim with which the brokers create their ledgers in BookKeeper again. */
    Claim goingBack() {
        if (phase == Phase.COMPLETE || reservedEnd != 0) {
            throw new ClaimException("Pulsar has had a ledger in Inkfast, and needs rising ids, so it cannot go back to "
                    + "BookKeeper: use geo-replication to reach another cluster");
        }
        return withPhase(Phase.PREPARED);
    }

    Claim withoutCluster() {
        return new Claim(NO_CLUSTER, namespace, id, phase, bookKeeperEnd, firstLedger, reservedEnd);
    }

    Claim withPhase(Phase newPhase) {
        return new Claim(cluster, namespace, id, newPhase, bookKeeperEnd, firstLedger, reservedEnd);
    }

    Claim withReservedEnd(long end) {
        return new Claim(cluster, namespace, id, phase, bookKeeperEnd, firstLedger, end);
    }

    /** Refuses a broker's settings that lead elsewhere. */
    void requireLocation(String actualCluster, String actualNamespace) {
        if (cluster.equals(NO_CLUSTER) && !actualCluster.equals(NO_CLUSTER)) {
            throw new ClaimException("the step `replace-cluster` of " + Admin.class.getName() + " has not finished: repeat it");
        }
        if (!cluster.equals(actualCluster)) {
            throw new ClaimException("Pulsar's ledgers are in the Inkfast cluster " + cluster + ", but inkfastConfig "
                    + "leads to the cluster " + actualCluster + ": correct that setting. If the cluster is lost, run the "
                    + "step `replace-cluster` of " + Admin.class.getName());
        }
        if (!namespace.equals(actualNamespace)) {
            throw new ClaimException("Pulsar's ledgers are in the Inkfast namespace " + namespace + ", and not in "
                    + actualNamespace + ": set inkfastNamespace=" + namespace);
        }
    }

    /** Refuses a later claim that has other stores or ranges than this one, with which a broker has started. */
    void requireContinuedBy(Claim later) {
        if (!withPhase(later.phase).withReservedEnd(later.reservedEnd).equals(later)) {
            throw new ClaimException("Pulsar's ledgers have got another Inkfast cluster since this broker started: "
                    + "restart the broker");
        }
    }

    /** Returns a line each for the format's version, the fields, and a checksum. */
    byte[] encode() {
        // Release 0.1.8 reads the first four lines of version 1. It knows no ranges of ids, and so must refuse them.
        String version = firstLedger == 0 ? "1" : "2";
        String fields = String.join("\n", version, cluster, namespace, id, phase.name(), Long.toString(bookKeeperEnd),
                Long.toString(firstLedger), Long.toString(reservedEnd));
        return (fields + "\n" + checksum(fields) + "\n").getBytes(UTF_8);
    }

    /** Decodes a claim, and refuses one that was edited. */
    static Claim decode(byte[] stored) {
        Claim claim = decodeEvenIfEdited(stored);
        List<String> lines = new String(stored, UTF_8).lines().toList();
        if (lines.size() > 4 && !lines.getLast().equals(checksum(String.join("\n", lines.subList(0, 8))))) {
            throw edited();
        }
        return claim;
    }

    static Claim decodeEvenIfEdited(byte[] stored) {
        List<String> lines = new String(stored, UTF_8).lines().toList();
        if (lines.size() == 4 && lines.getFirst().equals("1")) {
            return ofNewCluster(lines.get(1), lines.get(2), lines.get(3)).withReservedEnd(UNKNOWN);
        }
        if (lines.size() != 9 || !List.of("1", "2").contains(lines.getFirst())) {
            throw new ClaimException(
                    PATH + " in Pulsar's metadata has an unknown format: use the jar that the other brokers have");
        }
        try {
            return new Claim(lines.get(1), lines.get(2), lines.get(3), Phase.valueOf(lines.get(4)),
                    Long.parseLong(lines.get(5)), Long.parseLong(lines.get(6)), Long.parseLong(lines.get(7)));
        } catch (IllegalArgumentException malformed) {
            throw edited();
        }
    }

    static ClaimException edited() {
        return new ClaimException(PATH + " in Pulsar's metadata was edited, so a topic could get another's ledgers: undo "
                + "the edit. If the Inkfast cluster is lost, run the step `replace-cluster` of " + Admin.class.getName());
    }

    private static String checksum(String text) {
        CRC32 checksum = new CRC32();
        checksum.update(text.getBytes(UTF_8));
        return Long.toHexString(checksum.getValue());
    }
}
