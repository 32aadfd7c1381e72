package io.inkfast;

import java.time.Instant;
import java.util.Optional;

/** The state of a log at one moment. Returned by {@link Log#info}. */
public sealed interface LogInfo permits Results.Info {
    /** Returns the first position that has not been trimmed. */
    long first();

    /** Returns the position after the last record that is known to be confirmed. */
    long end();

    /** Returns the epoch of the last writer. */
    long epoch();

    /** Returns the name in the certificate of the last writer. */
    String writer();

    /** Returns the last writer's announcement, until it is withdrawn or expires. */
    Optional<byte[]> announcement();

    /** Returns when the last segment was created, by the writer's clock. */
    Instant segmentCreatedAt();

    /** Returns the number of segments. */
    long segments();

    /** Returns the number of segments whose records are lost because their ledgers were deleted. */
    long deletedSegments();

    /** Returns the total size of the records. */
    long bytes();

    /** Returns whether the last segment is neither closed nor in recovery. */
    boolean isOpen();

    /** Returns whether the log has ended permanently. */
    boolean isSealed();

    /** Returns whether records from {@link #end} on may be confirmed, as in {@link LogIterator#mayBeIncomplete}. */
    boolean mayBeIncomplete();
}
