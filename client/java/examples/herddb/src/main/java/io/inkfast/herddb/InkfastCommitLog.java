package io.inkfast.herddb;

import herddb.log.CommitLog;
import herddb.log.CommitLogResult;
import herddb.log.FullRecoveryNeededException;
import herddb.log.LogEntry;
import herddb.log.LogNotAvailableException;
import herddb.log.LogSequenceNumber;
import io.inkfast.Append;
import io.inkfast.InkfastException;
import io.inkfast.Log;
import io.inkfast.LogIterator;
import io.inkfast.LogRecord;
import io.inkfast.LogWriter;
import io.inkfast.TakeOver;
import java.io.EOFException;
import java.lang.System.Logger.Level;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import java.util.function.Function;

/** The commit log of a tablespace. Each entry is a record, and its sequence number is the record's position. */
final class InkfastCommitLog extends CommitLog {
    /** Positions continue across segments and takeovers, so HerdDB sees a single ledger. */
    private static final long LEDGER = 1;
    private static final System.Logger LOGGER = System.getLogger(InkfastCommitLog.class.getName());

    private final Log log;
    private final Function<TakeOver, LogWriter> runTakeOver;
    /** An operator has accepted the gaps that end at this position or before. */
    private final long acceptedGap;
    /** Null until this process leads. */
    private volatile LogWriter writer;
    /** The last entry that the checkpoint or a recovery has covered. */
    private volatile LogSequenceNumber recovered = LogSequenceNumber.START_OF_TIME;
    private volatile boolean isClosed;

    InkfastCommitLog(Log log, Function<TakeOver, LogWriter> runTakeOver, long acceptedGap) {
        this.log = log;
        this.runTakeOver = runTakeOver;
        this.acceptedGap = acceptedGap;
    }

    @Override
    public void recovery(LogSequenceNumber checkpoint, BiConsumer<LogSequenceNumber, LogEntry> apply, boolean fencing) {
        if (fencing) {
            lead(checkpoint);
        }
        recovered = checkpoint;
        try {
            replay(checkpoint.offset + 1, apply);
        } catch (InkfastException.Trimmed error) {
            throw new FullRecoveryNeededException(error);
        } catch (InkfastException.NotFound error) {
            // A new tablespace has no log yet.
            if (fencing || !checkpoint.isStartOfTime()) {
                throw new LogNotAvailableException(error);
            }
        } catch (InkfastException | EOFException error) {
            throw new LogNotAvailableException(error);
        }
    }

    /** Applies the entries from a position on, and skips the accepted gaps. */
    private void replay(long from, BiConsumer<LogSequenceNumber, LogEntry> apply) throws EOFException {
        long position = from;
        while (true) {
            // A leader has fenced its predecessor, so its read is complete. A follower gets the rest from its tail.
            try (LogIterator<LogRecord> records = log.read(position).allowIncomplete()) {
                for (LogRecord record : records) {
                    LogSequenceNumber number = numberOf(record.position());
                    apply.accept(number, LogEntry.deserialize(record.bytes()));
                    recovered = number;
                }
                return;
            } catch (InkfastException.Lost gap) {
                if (gap.to() > acceptedGap) {
                    String why = "log " + log.name() + " has a gap: to continue without its commits, pass "
                            + gap.to() + " to InkfastCommitLogManager as the log's accepted gap";
                    throw new LogNotAvailableException(why, gap);
                }
                position = gap.to();
            }
        }
    }

    private void lead(LogSequenceNumber checkpoint) {
        // A checkpoint shows that the log has existed. A new log would use the checkpoint's positions again.
        TakeOver takeOver = checkpoint.isStartOfTime() ? log.takeOver() : log.takeOver().onlyExisting();
        try {
            writer = runTakeOver.apply(takeOver);
        } catch (InkfastException error) {
            throw new LogNotAvailableException("cannot take over log " + log.name(), error);
        }
    }

    /** The recovery with fencing has created the writer. The log's stored options determine the replication. */
    @Override
    public void startWriting(int expectedReplicaCount) {
        if (writer == null) {
            throw new LogNotAvailableException("log " + log.name() + " was not recovered with fencing");
        }
    }

    @Override
    public CommitLogResult log(LogEntry entry, boolean sync) {
        Append append;
        try {
            append = writer.append(entry.serialize());
        } catch (InkfastException error) {
            // No later commit may succeed without this entry.
            writer.abort();
            var failed = CompletableFuture.<LogSequenceNumber>failedFuture(new LogNotAvailableException(error));
            return new CommitLogResult(failed, false, true);
        }
        LogSequenceNumber number = numberOf(append.position());
        CompletableFuture<LogSequenceNumber> confirmed = append.confirmed().handle((position, error) -> {
            if (error != null) {
                throw new LogNotAvailableException(error);
            }
            notifyListeners(number, entry);
            return number;
        });
        // Records are confirmed in order, so the confirmation of a commit covers the entries of its transaction.
        return sync ? new CommitLogResult(confirmed, false, true) : new CommitLogResult(number, true, false);
    }

    /** A checkpoint calls this. It waits for all entries, since HerdDB has already applied the deferred ones. */
    @Override
    public LogSequenceNumber getLastSequenceNumber() {
        if (writer == null) {
            return recovered;
        }
        try {
            long end = writer.flush();
            return end == 0 ? LogSequenceNumber.START_OF_TIME : numberOf(end - 1);
        } catch (InkfastException error) {
            throw new LogNotAvailableException(error);
        }
    }

    @Override
    public void dropOldLedgers(LogSequenceNumber checkpoint) {
        try {
            // A fenced process must not trim what its successor's checkpoint may still need.
            writer.ensureLinearizable();
            log.trim(checkpoint.offset + 1);
        } catch (InkfastException error) {
            throw new LogNotAvailableException(error);
        }
    }

    @Override
    public <T extends FollowerContext> T startFollowing(LogSequenceNumber last) {
        throw new UnsupportedOperationException("this example does not support followers");
    }

    @Override
    public void clear() {
        try {
            log.delete();
        } catch (InkfastException error) {
            throw new LogNotAvailableException(error);
        }
    }

    @Override
    public boolean isFailed() {
        return !isClosed && writer != null && writer.isClosed();
    }

    @Override
    public boolean isClosed() {
        return isClosed;
    }

    @Override
    public void close() {
        isClosed = true;
        try {
            if (writer != null) {
                writer.close();
            }
        } catch (InkfastException error) {
            // Each commit has reported its own outcome, and the next takeover recovers the log.
            LOGGER.log(Level.WARNING, "failed to close log " + log.name(), error);
        }
    }

    private static LogSequenceNumber numberOf(long position) {
        return new LogSequenceNumber(LEDGER, position);
    }
}
