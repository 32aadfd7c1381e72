package io.inkfast;

import java.time.Duration;
import java.util.Optional;

/**
 * How a log's writers replicate records and when they start a new segment. Immutable.
 *
 * <p>A setting that no {@code with} method has set keeps its stored value, so the defaults apply only to a new log.
 */
public final class LogOptions {
    private static final LogOptions DEFAULTS =
            new LogOptions(3, 3, 2, Placement.NONE, 1 << 30, Duration.ofHours(1), Options.NONE);

    private final int ensemble;
    private final int writeQuorum;
    private final int ackQuorum;
    private final Placement placement;
    private final long segmentBytes;
    private final Duration segmentAge;
    /** The settings that were set, as the native functions take them. */
    private final Options given;

    private LogOptions(
            int ensemble,
            int writeQuorum,
            int ackQuorum,
            Placement placement,
            long segmentBytes,
            Duration segmentAge,
            Options given) {
        this.given = given;
        this.ensemble = (int) Arguments.natural(ensemble, "ensemble");
        this.writeQuorum = (int) Arguments.natural(writeQuorum, "writeQuorum");
        this.ackQuorum = (int) Arguments.natural(ackQuorum, "ackQuorum");
        this.placement = placement;
        this.segmentBytes = Arguments.natural(segmentBytes, "segmentBytes");
        this.segmentAge = Arguments.natural(segmentAge, "segmentAge");
    }

    /** Returns a replication of 3, 3 and 2, no placement rule, and segments of 1 GiB or 1 hour. */
    public static LogOptions defaults() {
        return DEFAULTS;
    }

    static LogOptions of(Call result) {
        Placement placement = Placement.of(result);
        return placement.group().map(DEFAULTS::withGroup).orElseGet(DEFAULTS::withoutGroup)
                .withReplication(
                        (int) result.number("ensemble"),
                        (int) result.number("write_quorum"),
                        (int) result.number("ack_quorum"))
                .withStrictRacks(placement.strictRacks())
                .withSurviveRackLoss(placement.surviveRackLoss())
                // Rust programs can store any unsigned number.
                .withSegmentBytes(saturate(result.number("segment_bytes")))
                .withSegmentAge(Duration.ofMillis(saturate(result.number("segment_age"))));
    }

    private static long saturate(long unsigned) {
        return unsigned < 0 ? Long.MAX_VALUE : unsigned;
    }

    Options addTo(Options options) {
        return options.withAll(given);
    }

    /** Returns the number of bookies that store a segment. */
    public int ensemble() {
        return ensemble;
    }

    /** Returns the number of replicas of each record. */
    public int writeQuorum() {
        return writeQuorum;
    }

    /** Returns the number of durable replicas that confirm a record. */
    public int ackQuorum() {
        return ackQuorum;
    }

    /** Returns whether it is an error if all replicas of a record would be in one rack. */
    public boolean strictRacks() {
        return placement.strictRacks();
    }

    /** Returns whether it is an error if one rack would have an ack quorum of a record. */
    public boolean surviveRackLoss() {
        return placement.surviveRackLoss();
    }

    /** Returns the group of the bookies that store the log. Without one, these are the bookies that have none. */
    public Optional<String> group() {
        return placement.group();
    }

    /** Returns the size at which the writer starts a new segment. Trimming deletes whole segments. */
    public long segmentBytes() {
        return segmentBytes;
    }

    /** Returns the age at which the writer starts a new segment, unless the current one is empty. */
    public Duration segmentAge() {
        return segmentAge;
    }

    /** Sets {@link #ensemble}, {@link #writeQuorum} and {@link #ackQuorum}. */
    public LogOptions withReplication(int ensemble, int writeQuorum, int ackQuorum) {
        Options set = given.with("ensemble", ensemble).with("write_quorum", writeQuorum).with("ack_quorum", ackQuorum);
        return new LogOptions(ensemble, writeQuorum, ackQuorum, placement, segmentBytes, segmentAge, set);
    }

    /** Sets {@link #strictRacks}. */
    public LogOptions withStrictRacks(boolean strictRacks) {
        return with(placement.withStrictRacks(strictRacks), given.with("strict_racks", strictRacks));
    }

    /** Sets {@link #surviveRackLoss}. */
    public LogOptions withSurviveRackLoss(boolean surviveRackLoss) {
        return with(placement.withSurviveRackLoss(surviveRackLoss), given.with("survive_rack_loss", surviveRackLoss));
    }

    /** Sets {@link #group}. */
    public LogOptions withGroup(String group) {
        return with(placement.withGroup(group), given.with("group", group));
    }

    /** Removes the {@link #group}. */
    public LogOptions withoutGroup() {
        return with(placement.withoutGroup(), given.without("group").with("no_group", true));
    }

    private LogOptions with(Placement placement, Options set) {
        return new LogOptions(ensemble, writeQuorum, ackQuorum, placement, segmentBytes, segmentAge, set);
    }

    /** Sets {@link #segmentBytes}. */
    public LogOptions withSegmentBytes(long segmentBytes) {
        Options set = given.with("segment_bytes", segmentBytes);
        return new LogOptions(ensemble, writeQuorum, ackQuorum, placement, segmentBytes, segmentAge, set);
    }

    /** Sets {@link #segmentAge}. */
    public LogOptions withSegmentAge(Duration segmentAge) {
        Options set = given.with("segment_age", segmentAge);
        return new LogOptions(ensemble, writeQuorum, ackQuorum, placement, segmentBytes, segmentAge, set);
    }

    @Override
    public String toString() {
        return "LogOptions[ensemble=" + ensemble + ", writeQuorum=" + writeQuorum + ", ackQuorum=" + ackQuorum
                + ", strictRacks=" + strictRacks() + ", surviveRackLoss=" + surviveRackLoss()
                + ", group=" + group().orElse("") + ", segmentBytes=" + segmentBytes + ", segmentAge=" + segmentAge
                + "]";
    }
}
