package io.inkfast;

import java.time.Duration;
import java.util.List;
import java.util.Optional;

/**
 * The state of a writer at one moment. Returned by {@link LogWriter#status} and {@link LedgerWriter#status}. For a
 * ledger, a record is an entry, and a position is the id of an entry.
 */
public sealed interface WriterStatus permits Results.Status {
    /** Returns the position of the next record. */
    long end();

    /** Returns the number of records that are appended but not yet confirmed. */
    long unconfirmedRecords();

    /** Returns how much of the budget these records use. */
    long unconfirmedBytes();

    /** Returns the age of the oldest of them. A growing value means that the writer is stalled or overloaded. */
    Optional<Duration> oldestUnconfirmed();

    /** Returns the confirmation latency, as a moving average. */
    Duration latency();

    /** Returns the ids of the bookies that store the newest records. */
    List<String> bookies();

    /** Returns how many of these bookies are not accepting writes. */
    long missingBookies();

    /** Returns how many times a bookie has stopped accepting this writer's records. */
    long bookieFailures();
}
