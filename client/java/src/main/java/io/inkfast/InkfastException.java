package io.inkfast;

import java.util.Map;
import java.util.function.ToLongFunction;

/**
 * An error of the Inkfast library. Each is an instance of one of six kinds, which tell the caller what to do:
 * {@link Unavailable}, {@link Ended}, {@link Fenced}, {@link UnknownOutcome}, {@link NotFound} and {@link Invalid}.
 *
 * <p>The public constructors are for tests. They set the usual code and flags of each class.
 */
public abstract class InkfastException extends RuntimeException implements Cloneable {
    private static final long serialVersionUID = 1;
    private final int code;
    private final boolean isRetryable;
    private final boolean mayHaveHappened;

    private record Details(int code, String message, boolean isRetryable, boolean mayHaveHappened) {}

    private InkfastException(Details details) {
        super(details.message());
        code = details.code();
        isRetryable = details.isRetryable();
        mayHaveHappened = details.mayHaveHappened();
    }

    /** Returns the error code of {@code inkfast.h}, which is the same in every release and language. */
    public final int code() {
        return code;
    }

    /** Returns whether a retry may succeed without a change to the program or the cluster's configuration. */
    public final boolean isRetryable() {
        return isRetryable;
    }

    /** Returns whether the call may have taken effect, or may still do so. */
    public final boolean mayHaveHappened() {
        return mayHaveHappened;
    }

    /** Returns a copy for a thread that did not create the exception, with that thread's stack trace. */
    final InkfastException withCurrentStack() {
        try {
            return (InkfastException) ((InkfastException) clone()).fillInStackTrace();
        } catch (CloneNotSupportedException impossible) {
            throw new AssertionError(impossible);
        }
    }

    /** Converts an error with the numeric fields of a failed call. */
    static InkfastException of(int code, String message, ToLongFunction<String> fields) {
        var details = new Details(
                code, message, fields.applyAsLong("retryable") == 1, fields.applyAsLong("may_have_happened") == 1);
        return switch (code) {
            case Native.TIMED_OUT -> new TimedOut(details);
            case Native.BUDGET_FULL -> new BudgetFull(details);
            case Native.INCOMPLETE -> new Incomplete(details);
            case Native.NOT_CONFIRMED -> new NotConfirmed(details);
            case Native.TRIMMED -> new Trimmed(details, fields);
            case Native.LOST -> new Lost(details, fields);
            case Native.ENTRIES_LOST -> new EntriesLost(details, fields);
            case Native.DIVERGED -> new Diverged(details, fields);
            case Native.CLOSED -> new Closed(details);
            case Native.WRITER_ENDED -> new WriterEnded(details);
            case Native.CURSOR_MOVED -> new CursorMoved(details);
            case Native.PROPERTIES_CHANGED -> new PropertiesChanged(details);
            case Native.SEALED -> new Sealed(details);
            case Native.LOG_DELETED -> new LogDeleted(details);
            case Native.LEDGER_DELETED -> new LedgerDeleted(details);
            case Native.BEYOND_END -> new BeyondEnd(details);
            case Native.DENIED -> new Denied(details);
            case Native.TOO_LARGE -> new TooLarge(details);
            case Native.INTERNAL -> new Internal(details);
            // The binding passes only valid handles, unless their objects were closed.
            case Native.BAD_HANDLE -> ofCode(code);
            default -> switch ((int) fields.applyAsLong("kind")) {
                case Native.KIND_UNAVAILABLE -> new Unavailable(details);
                case Native.KIND_ENDED -> new Ended(details);
                case Native.KIND_FENCED -> new Fenced(details);
                case Native.KIND_UNKNOWN -> new UnknownOutcome(details, fields);
                case Native.KIND_NOT_FOUND -> new NotFound(details);
                default -> new Invalid(details);
            };
        };
    }

    /** Converts the error of a function that returns only a code. */
    static InkfastException ofCode(int code) {
        return switch (code) {
            case Native.BAD_HANDLE -> new Closed("the client, writer or reader is closed");
            case Native.BUDGET_FULL ->
                    new BudgetFull("the budget for unconfirmed appends is full; wait for a confirmation");
            case Native.INTERNAL ->
                    new Internal("internal error in the Inkfast library; the call may have taken effect");
            default -> new Invalid(new Details(code, "the native library failed with code " + code, false, false));
        };
    }

    /** Returns the error of an append to a ledger whose writer was freed before the entry had its outcome. */
    static InkfastException ofAbortedEntry(long ledger, long entry) {
        String message = "the writer of ledger " + ledger + " was aborted, or its client was closed; entry " + entry
                + " may or may not be in the ledger: recover the ledger to find out";
        return new Closed(new Details(Native.CLOSED, message, false, true));
    }

    /** Returns the error of a flush or a close of a ledger whose writer was freed. */
    static InkfastException ofAbortedLedgerWriter(long ledger) {
        String message = "the writer of ledger " + ledger + " was aborted, or its client was closed; its unconfirmed"
                + " entries may or may not be in the ledger: recover the ledger to find out";
        return new Closed(new Details(Native.CLOSED, message, false, true));
    }

    /** A server or resource is temporarily unreachable or busy. Retry the call. */
    public static class Unavailable extends InkfastException {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Unavailable(String message) {
            this(new Details(Native.NOT_ENOUGH_BOOKIES, message, true, false));
        }

        private Unavailable(Details details) {
            super(details);
        }
    }

    /** The call timed out. It may have taken effect, or may still do so. */
    public static final class TimedOut extends Unavailable {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public TimedOut(String message) {
            this(new Details(Native.TIMED_OUT, message, true, true));
        }

        private TimedOut(Details details) {
            super(details);
        }
    }

    /** The budget for unconfirmed appends is full. Nothing was appended. */
    public static final class BudgetFull extends Unavailable {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public BudgetFull(String message) {
            this(new Details(Native.BUDGET_FULL, message, true, false));
        }

        private BudgetFull(Details details) {
            super(details);
        }
    }

    /** Later records may be confirmed, because the writer has crashed. Take the log over or recover the ledger. */
    public static final class Incomplete extends Unavailable {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Incomplete(String message) {
            this(new Details(Native.INCOMPLETE, message, true, false));
        }

        private Incomplete(Details details) {
            super(details);
        }
    }

    /** The range extends past the last add confirmed of a ledger that is not closed. Retry, or tail the ledger. */
    public static final class NotConfirmed extends Unavailable {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public NotConfirmed(String message) {
            this(new Details(Native.NOT_CONFIRMED, message, true, false));
        }

        private NotConfirmed(Details details) {
            super(details);
        }
    }

    /** The writer or reader has terminated. Create a new one. */
    public static class Ended extends InkfastException {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Ended(String message) {
            this(new Details(Native.CLOSED, message, false, false));
        }

        private Ended(Details details) {
            super(details);
        }
    }

    /** The next record was trimmed. */
    public static final class Trimmed extends Ended {
        private static final long serialVersionUID = 1;
        private final long first;

        /** Creates an exception with the first remaining position. */
        public Trimmed(String message, long first) {
            this(new Details(Native.TRIMMED, message, false, false), Map.of("first", first)::get);
        }

        private Trimmed(Details details, ToLongFunction<String> fields) {
            super(details);
            first = fields.applyAsLong("first");
        }

        /** Returns the first remaining position, at which to resume. */
        public long first() {
            return first;
        }
    }

    /** Records may have been lost to a forced close or a metastore restore. */
    public static final class Lost extends Ended {
        private static final long serialVersionUID = 1;
        private final long from;
        private final long to;

        /** Creates an exception for the positions up to an exclusive end. */
        public Lost(String message, long from, long to) {
            this(new Details(Native.LOST, message, false, false), Map.of("from", from, "to", to)::get);
        }

        private Lost(Details details, ToLongFunction<String> fields) {
            super(details);
            from = fields.applyAsLong("from");
            to = fields.applyAsLong("to");
        }

        /** Returns the first position without a record. */
        public long from() {
            return from;
        }

        /** Returns the next position with a record, at which to resume. */
        public long to() {
            return to;
        }
    }

    /** An admin has accepted the loss of entries of a ledger. */
    public static final class EntriesLost extends Ended {
        private static final long serialVersionUID = 1;
        private final long from;
        private final long to;

        /** Creates an exception for the entries up to an exclusive end. */
        public EntriesLost(String message, long from, long to) {
            this(new Details(Native.ENTRIES_LOST, message, false, false), Map.of("from", from, "to", to)::get);
        }

        private EntriesLost(Details details, ToLongFunction<String> fields) {
            super(details);
            from = fields.applyAsLong("from");
            to = fields.applyAsLong("to");
        }

        /** Returns the first lost entry. */
        public long from() {
            return from;
        }

        /** Returns the entry at which to resume: the next one that is not lost, or the end of the ledger. */
        public long to() {
            return to;
        }
    }

    /** The archive has two histories of the log, after a restore of the metastore. */
    public static final class Diverged extends Ended {
        private static final long serialVersionUID = 1;
        private final long from;
        private final long to;

        /** Creates an exception for the positions up to an exclusive end. */
        public Diverged(String message, long from, long to) {
            this(new Details(Native.DIVERGED, message, false, false), Map.of("from", from, "to", to)::get);
        }

        private Diverged(Details details, ToLongFunction<String> fields) {
            super(details);
            from = fields.applyAsLong("from");
            to = fields.applyAsLong("to");
        }

        /** Returns the first position that cannot be read. */
        public long from() {
            return from;
        }

        /** Returns the position at which to resume. */
        public long to() {
            return to;
        }
    }

    /** The client, writer or reader is closed. An entry that was pending may still be in its ledger. */
    public static final class Closed extends Ended {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Closed(String message) {
            this(new Details(Native.CLOSED, message, false, false));
        }

        private Closed(Details details) {
            super(details);
        }
    }

    /**
     * The writer has failed, because servers were unavailable for too long. Take the log over again, or recover the
     * ledger and create a new one.
     */
    public static final class WriterEnded extends Ended {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public WriterEnded(String message) {
            this(new Details(Native.WRITER_ENDED, message, false, false));
        }

        private WriterEnded(Details details) {
            super(details);
        }
    }

    /**
     * Another client has taken over the log, or has recovered the ledger. After an append to a log, the record is not
     * in the log, and never will be. After an append to a ledger, the entry may still be in the ledger.
     */
    public static class Fenced extends InkfastException {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Fenced(String message) {
            this(new Details(Native.FENCED, message, false, false));
        }

        private Fenced(Details details) {
            super(details);
        }
    }

    /** Someone else has moved the cursor. */
    public static final class CursorMoved extends Fenced {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public CursorMoved(String message) {
            this(new Details(Native.CURSOR_MOVED, message, false, false));
        }

        private CursorMoved(Details details) {
            super(details);
        }
    }

    /** The properties have changed since they were read. */
    public static final class PropertiesChanged extends Fenced {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public PropertiesChanged(String message) {
            this(new Details(Native.PROPERTIES_CHANGED, message, false, false));
        }

        private PropertiesChanged(Details details) {
            super(details);
        }
    }

    /**
     * The record may or may not be in the log. After the next takeover, ask {@link Log#outcome}. Only the writer of a
     * log fails with this error.
     */
    public static final class UnknownOutcome extends InkfastException {
        private static final long serialVersionUID = 1;
        private final long epoch;
        private final long position;

        /** Creates an exception for the record that the writer with an epoch has appended at a position. */
        public UnknownOutcome(long epoch, long position) {
            this(new Details(Native.UNKNOWN, "the record may or may not be at position " + position
                            + " of the log, with epoch " + epoch, false, true),
                    Map.of("epoch", epoch, "position", position)::get);
        }

        private UnknownOutcome(Details details, ToLongFunction<String> fields) {
            super(details);
            epoch = fields.applyAsLong("epoch");
            position = fields.applyAsLong("position");
        }

        /** Returns the epoch of the writer. */
        public long epoch() {
            return epoch;
        }

        /** Returns the only position that the record can have. */
        public long position() {
            return position;
        }
    }

    /** The log, ledger or entry does not exist. */
    public static class NotFound extends InkfastException {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public NotFound(String message) {
            this(new Details(Native.LOG_NOT_FOUND, message, false, false));
        }

        private NotFound(Details details) {
            super(details);
        }
    }

    /** The log was deleted. */
    public static final class LogDeleted extends NotFound {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public LogDeleted(String message) {
            this(new Details(Native.LOG_DELETED, message, false, false));
        }

        private LogDeleted(Details details) {
            super(details);
        }
    }

    /** The ledger was deleted. After an hour, the error is a plain {@link NotFound}. */
    public static final class LedgerDeleted extends NotFound {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public LedgerDeleted(String message) {
            this(new Details(Native.LEDGER_DELETED, message, false, false));
        }

        private LedgerDeleted(Details details) {
            super(details);
        }
    }

    /** The range extends past the last entry of a closed ledger. */
    public static final class BeyondEnd extends NotFound {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public BeyondEnd(String message) {
            this(new Details(Native.BEYOND_END, message, false, false));
        }

        private BeyondEnd(Details details) {
            super(details);
        }
    }

    /** A retry cannot succeed until the program, its configuration or its permissions are changed. */
    public static class Invalid extends InkfastException {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Invalid(String message) {
            this(new Details(Native.INVALID, message, false, false));
        }

        private Invalid(Details details) {
            super(details);
        }
    }

    /** The client lacks a permission, or is blocked. */
    public static final class Denied extends Invalid {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Denied(String message) {
            this(new Details(Native.DENIED, message, false, false));
        }

        private Denied(Details details) {
            super(details);
        }
    }

    /** The log is sealed, and accepts no writer. */
    public static final class Sealed extends Invalid {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Sealed(String message) {
            this(new Details(Native.SEALED, message, false, false));
        }

        private Sealed(Details details) {
            super(details);
        }
    }

    /** The record or entry exceeds 16 MiB and was not appended. The writer remains usable. */
    public static final class TooLarge extends Invalid {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public TooLarge(String message) {
            this(new Details(Native.TOO_LARGE, message, false, false));
        }

        private TooLarge(Details details) {
            super(details);
        }
    }

    /** A bug in the native library. The call may have taken effect. */
    public static final class Internal extends Invalid {
        private static final long serialVersionUID = 1;

        /** Creates an exception with a message. */
        public Internal(String message) {
            this(new Details(Native.INTERNAL, message, false, true));
        }

        private Internal(Details details) {
            super(details);
        }
    }
}
