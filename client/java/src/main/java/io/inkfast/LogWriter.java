package io.inkfast;

import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.function.IntFunction;

/**
 * The only writer of a log, until another client takes over. A writer that becomes unreachable without being closed is
 * {@linkplain #abort aborted} once its appends have their outcomes.
 */
public final class LogWriter implements AutoCloseable {
    private final Log log;
    private final Handle handle;
    private final long epoch;
    private final Confirmations confirmations;
    private volatile boolean isAborted;
    /** Null until it is first needed. Guarded by the monitor of {@link #confirmations}. */
    private CompletableFuture<InkfastException> closed;

    LogWriter(Log log, Handle handle, long epoch) {
        this.log = log;
        this.handle = handle;
        this.epoch = epoch;
        confirmations = new Confirmations(handle, epoch);
    }

    /** Returns the log. */
    public Log log() {
        return log;
    }

    /** Returns the epoch, which grows with each takeover and can serve as a fencing token. */
    public long epoch() {
        return epoch;
    }

    /**
     * Copies a record and sends it. Blocks only while the budget for unconfirmed appends is full, or until a closing
     * writer has terminated. If it throws, nothing was appended.
     */
    public Append append(byte[] record) {
        return append(record, true);
    }

    /** Like {@link #append}, but throws {@link InkfastException.BudgetFull} instead of waiting for the budget. */
    public Append tryAppend(byte[] record) {
        return append(record, false);
    }

    /** Appends one record with at least one command, which {@link LogRecord#commands} unpacks. */
    public Append appendCommands(List<byte[]> commands) {
        return append(Batch.encode(commands));
    }

    private Append append(byte[] record, boolean waits) {
        Objects.requireNonNull(record, "record");
        return send(0, record, code -> {
            // For a record that is too large, the reservation fails at once, with the library's message.
            if (code == Native.TOO_LARGE || code == Native.BUDGET_FULL && waits) {
                return handle.call(
                        id -> Native.inkfast_reserve(id, record.length),
                        reservation -> send(reservation.id(), record, this::refuse));
            }
            return refuse(code);
        });
    }

    private Append send(long reservation, byte[] record, IntFunction<Append> onRefusal) {
        long position;
        synchronized (confirmations) {
            position = Native.inkfast_append(handle.id, reservation, record, record.length);
            if (position >= 0) {
                return confirmations.add(position);
            }
        }
        return onRefusal.apply((int) -position);
    }

    private Append refuse(int code) {
        if (code == Native.WRITER_ENDED) {
            // This call fails with the reason.
            handle.run(Native::inkfast_closed);
        }
        throw InkfastException.ofCode(code);
    }

    /** Waits for all appends so far, and fails like the first one that fails. Returns the position after them. */
    public long flush() {
        return confirmations.confirmBefore(handle.number(Native::inkfast_flush, "end"));
    }

    /** Like {@link #flush}, and verifies that no other client has taken over. Call it before responding to a read. */
    public long ensureLinearizable() {
        return confirmations.confirmBefore(handle.number(Native::inkfast_ensure_linearizable, "end"));
    }

    /** Describes the writer. Sends no request. Fails if the writer was aborted, or its client is closed. */
    public WriterStatus status() {
        return handle.call(Native::inkfast_status, Results::status);
    }

    /** Returns whether the writer has terminated, for any reason. A leader then steps down. Sends no request. */
    public boolean isClosed() {
        try {
            return handle.call(Native::inkfast_status, result -> result.flag("is_closed"));
        } catch (InkfastException.Closed freed) {
            return true;
        }
    }

    /** Returns a future that completes normally, with the reason, when the writer has terminated. */
    public CompletableFuture<InkfastException> closed() {
        synchronized (confirmations) {
            if (closed == null) {
                closed = handle.submit(Native::inkfast_closed, Call::error)
                        .thenApplyAsync(Function.identity(), Threads.CALLBACKS);
            }
            return closed.copy();
        }
    }

    /** Like {@link #close}, and also ends the log permanently. Returns its end. */
    public long seal() {
        return finish(Options.NONE.with("seal", true));
    }

    /**
     * Flushes and closes the writer, and withdraws its announcement. The next takeover then needs no recovery. An
     * interrupt or a timeout aborts the writer. After {@link #abort}, it does nothing.
     */
    @Override
    public void close() {
        if (!isAborted) {
            finish(Options.NONE);
        }
    }

    private long finish(Options options) {
        try {
            long end = handle.number(id -> options.pass(it -> Native.inkfast_close(id, it)), "end");
            return confirmations.confirmBefore(end);
        } catch (UncheckedInterruptedException | InkfastException.TimedOut failure) {
            abort();
            throw failure;
        }
    }

    /**
     * Ends the writer at once, like a crash: its announcement ends, and unconfirmed appends fail with
     * {@link InkfastException.UnknownOutcome}. Never blocks.
     */
    public void abort() {
        isAborted = true;
        handle.free();
    }

    @Override
    public String toString() {
        return "LogWriter[log=" + log.name() + ", epoch=" + epoch + "]";
    }
}
