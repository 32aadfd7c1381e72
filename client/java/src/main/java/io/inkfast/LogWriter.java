package io.inkfast;

import java.nio.ByteBuffer;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.IntFunction;
import java.util.function.LongSupplier;
import java.util.function.LongUnaryOperator;

/**
 * The only writer of a log, until another client takes over. A writer that becomes unreachable without being closed is
 * {@linkplain #abort aborted} once its appends have their outcomes, unless a future of it is pending.
 */
public final class LogWriter implements AutoCloseable {
    private final Log log;
    private final Handle handle;
    private final long epoch;
    private final long start;
    private final Deliveries deliveries;
    private final Confirmations confirmations;
    private volatile boolean isAborted;
    /** Null until it is first needed. Guarded by the monitor of {@link #confirmations}. */
    private CompletableFuture<InkfastException> closed;

    /** Takes the writer out of the result of a takeover. */
    LogWriter(Log log, Call result) {
        this.log = log;
        handle = new Handle(result.number("writer"), log.client);
        epoch = result.number("epoch");
        start = result.number("next");
        // Pending callbacks get half of the budget, because a log's unconfirmed records can take the other half.
        long bytesMax = result.number("unconfirmed_bytes") / 2;
        deliveries = new Deliveries(handle.callbacks, result.duration("close_deadline").orElseThrow(), bytesMax, start);
        confirmations = new Confirmations(handle, epoch, start, deliveries);
    }

    /** Returns the log. */
    public Log log() {
        return log;
    }

    /** Returns the epoch, which grows with each takeover and can serve as a fencing token. */
    public long epoch() {
        return epoch;
    }

    /** Returns the position of this writer's first record. */
    public long start() {
        return start;
    }

    /**
     * Copies a record and sends it. Blocks only while the budget is full, or until a closing writer has terminated. If
     * it throws, nothing was appended.
     *
     * @throws InkfastException.BudgetFull if callbacks fill the budget, and none finishes within the deadline
     *     {@link Config.Deadline#CLOSE}
     */
    public Append append(byte[] record) {
        return append(record, true);
    }

    /** Appends the remaining bytes of a buffer, like {@link #append}. Its position does not change. */
    public Append appendBuffer(ByteBuffer record) {
        return append(remaining(record), true);
    }

    /** Like {@link #append}, but throws {@link InkfastException.BudgetFull} instead of waiting. */
    public Append tryAppend(byte[] record) {
        return append(record, false);
    }

    /** Like {@link #tryAppend}, for the remaining bytes of a buffer. Its position does not change. */
    public Append tryAppendBuffer(ByteBuffer record) {
        return append(remaining(record), false);
    }

    private static byte[] remaining(ByteBuffer record) {
        byte[] bytes = new byte[Objects.requireNonNull(record, "record").remaining()];
        record.get(record.position(), bytes);
        return bytes;
    }

    /** Appends one record with at least one command, which {@link LogRecord#commands} unpacks. */
    public Append appendCommands(List<byte[]> commands) {
        return append(Batch.encode(commands));
    }

    private Append append(byte[] record, boolean waits) {
        Objects.requireNonNull(record, "record");
        deliveries.checkBudget(waits);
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
            if (reservation == 0 && confirmations.hasManyWaiters()) {
                position = Native.inkfast_append_grouped(handle.id, record, record.length);
            } else {
                position = Native.inkfast_append(handle.id, reservation, record, record.length);
            }
            if (position >= 0) {
                return confirmations.add(position, record.length);
            }
        }
        return onRefusal.apply((int) -position);
    }

    private Append refuse(int code) {
        if (code == Native.WRITER_ENDED) {
            // The code does not say why the writer has ended. This call throws an exception with the reason.
            handle.run(Native::inkfast_closed);
        }
        throw InkfastException.ofCode(code);
    }

    /** Like {@link Log#read(long)}, up to the last record that is confirmed to this writer now. */
    public LogIterator<LogRecord> read(long from) {
        return records(Options.NONE.with("from", from));
    }

    /** Like {@link #read(long)}, up to an exclusive end. */
    public LogIterator<LogRecord> read(long from, long to) {
        return records(Options.NONE.with("from", from).with("to", to));
    }

    private LogIterator<LogRecord> records(Options options) {
        long reader = handle.number(id -> options.pass(it -> Native.inkfast_writer_read(id, it)), "reader");
        return new LogIterator<>(new Handle(reader, log.client), LogRecord::new);
    }

    /**
     * Waits for all appends so far, and fails like the first one that fails. Returns the position after them.
     *
     * <p>It also waits until their futures are complete and their callbacks have run, unless a callback calls it, or
     * is seen to wait for a lock that the caller owns. If no callback finishes within the deadline
     * {@link Config.Deadline#CLOSE}, it logs a warning and returns.
     */
    public long flush() {
        long end = confirmations.end();
        return afterCallbacks(() -> end, () -> handle.number(Native::inkfast_flush, "end"));
    }

    /** Like {@link #flush}, without blocking. A callback of an append must not wait for the future. */
    public CompletableFuture<Long> flushAsync() {
        long end = confirmations.end();
        return handle.callAsync(Native::inkfast_flush, call -> deliveries.reached(end), call -> call.number("end"));
    }

    /** Makes a call that returns the end of the confirmed records, and then waits for the callbacks before a limit. */
    private long afterCallbacks(LongSupplier limit, LongSupplier call) {
        long end;
        try {
            end = confirmations.confirmBefore(call.getAsLong());
        } catch (InkfastException failure) {
            deliveries.await(limit.getAsLong());
            throw failure;
        }
        deliveries.await(limit.getAsLong());
        return end;
    }

    /**
     * Waits for all appends so far, and verifies that no other client has taken over. Call it before responding to a
     * read. Concurrent calls share a request.
     */
    public long ensureLinearizable() {
        return confirmations.confirmBefore(handle.number(Native::inkfast_ensure_linearizable, "end"));
    }

    /** Like {@link #ensureLinearizable}, without blocking. */
    public CompletableFuture<Long> ensureLinearizableAsync() {
        return handle.callAsync(Native::inkfast_ensure_linearizable, call -> call.number("end"));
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
                // `this::reason` refers to the writer, so the writer is not garbage collected while it is the leader.
                closed = handle.submit(Native::inkfast_closed, this::reason).thenApplyAsync(it -> it, handle.callbacks);
            }
            return closed.copy();
        }
    }

    private InkfastException reason(Call closedCall) {
        return closedCall.error();
    }

    /** Like {@link #close}, and also ends the log permanently. Returns its end. */
    public long seal() {
        return finish(Options.NONE.with("seal", true));
    }

    /**
     * {@linkplain #flush Flushes} and closes the writer, and withdraws its announcement. The next takeover then needs
     * no recovery. An interrupt or a timeout aborts the writer. After {@link #abort}, it does nothing.
     */
    @Override
    public void close() {
        if (!isAborted) {
            finish(Options.NONE);
        }
    }

    /** Like {@link #close}, without blocking. A callback of an append must not wait for the future. */
    public CompletableFuture<Void> closeAsync() {
        if (isAborted) {
            return CompletableFuture.completedFuture(null);
        }
        CompletableFuture<Void> done = handle.callAsync(closing(Options.NONE), call -> {
            if (call.code() == Native.TIMED_OUT) {
                abort();
            }
            return deliveries.reached(confirmations.end());
        }, call -> null);
        // Return a copy, so that the close continues if the user cancels the future.
        return done.copy();
    }

    private long finish(Options options) {
        return afterCallbacks(confirmations::end, () -> {
            try {
                return handle.number(closing(options), "end");
            } catch (UncheckedInterruptedException | InkfastException.TimedOut failure) {
                abort();
                throw failure;
            }
        });
    }

    private static LongUnaryOperator closing(Options options) {
        return id -> options.pass(it -> Native.inkfast_close(id, it));
    }

    /**
     * Ends the writer at once, like a crash: its announcement ends, and unconfirmed appends fail with
     * {@link InkfastException.UnknownOutcome}. A warning reports their number. Never blocks.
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
