package io.inkfast;

import java.nio.ByteBuffer;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.UnaryOperator;

/**
 * The only writer of a log, until another client takes over. A writer that becomes unreachable without being closed is
 * {@linkplain #abort aborted} once its appends have their outcomes, unless a future of it is pending.
 */
public final class LogWriter implements AutoCloseable {
    private final Log log;
    private final long epoch;
    private final long start;
    private final Appender appender;

    /** Takes the writer out of the result of a takeover. */
    LogWriter(Log log, Call result) {
        this.log = log;
        epoch = result.number("epoch");
        start = result.number("next");
        appender = new Appender(log.client, result, start, unknownOutcome(epoch), UnaryOperator.identity());
    }

    private static Confirmations.Undecided unknownOutcome(long epoch) {
        return (position, code) -> new InkfastException.UnknownOutcome(epoch, position);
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
        return appender.append(Objects.requireNonNull(record, "record"));
    }

    /** Appends the remaining bytes of a buffer, like {@link #append}. Its position does not change. */
    public Append appendBuffer(ByteBuffer record) {
        return appender.append(Appender.remaining(record, "record"));
    }

    /** Like {@link #append}, but throws {@link InkfastException.BudgetFull} instead of waiting. */
    public Append tryAppend(byte[] record) {
        return appender.tryAppend(Objects.requireNonNull(record, "record"));
    }

    /** Like {@link #tryAppend}, for the remaining bytes of a buffer. Its position does not change. */
    public Append tryAppendBuffer(ByteBuffer record) {
        return appender.tryAppend(Appender.remaining(record, "record"));
    }

    /** Appends one record with at least one command, which {@link LogRecord#commands} unpacks. */
    public Append appendCommands(List<byte[]> commands) {
        return append(Batch.encode(commands));
    }

    /** Like {@link Log#read(long)}, up to the last record that is confirmed to this writer now. */
    public LogIterator<LogRecord> read(long from) {
        return appender.read(Options.NONE.with("from", from), LogRecord::new);
    }

    /** Like {@link #read(long)}, up to an exclusive end. */
    public LogIterator<LogRecord> read(long from, long to) {
        return appender.read(Options.NONE.with("from", from).with("to", to), LogRecord::new);
    }

    /**
     * Waits for all appends so far, and fails like the first one that fails. Returns the position after them.
     *
     * <p>It also waits until their futures are complete and their callbacks have run, unless a callback calls it, or
     * is seen to wait for a lock that the caller owns. If no callback finishes within the deadline
     * {@link Config.Deadline#CLOSE}, it logs a warning and returns.
     */
    public long flush() {
        return appender.flush();
    }

    /** Like {@link #flush}, without blocking. A callback of an append must not wait for the future. */
    public CompletableFuture<Long> flushAsync() {
        return appender.flushAsync();
    }

    /**
     * Waits for all appends so far, and verifies that no other client has taken over. Call it before responding to a
     * read. Concurrent calls share a request.
     */
    public long ensureLinearizable() {
        return appender.ensureLinearizable();
    }

    /** Like {@link #ensureLinearizable}, without blocking. */
    public CompletableFuture<Long> ensureLinearizableAsync() {
        return appender.ensureLinearizableAsync();
    }

    /** Describes the writer. Sends no request. Fails if the writer was aborted, or its client is closed. */
    public WriterStatus status() {
        return appender.status(Results::status);
    }

    /** Returns whether the writer has terminated, for any reason. A leader then steps down. Sends no request. */
    public boolean isClosed() {
        return appender.isClosed();
    }

    /** Returns a future that completes normally, with the reason, when the writer has terminated. */
    public CompletableFuture<InkfastException> closed() {
        return appender.closed();
    }

    /** Like {@link #close}, and also ends the log permanently. Returns its end. */
    public long seal() {
        return appender.seal();
    }

    /**
     * {@linkplain #flush Flushes} and closes the writer, and withdraws its announcement. The next takeover then needs
     * no recovery. An interrupt or a timeout aborts the writer. After {@link #abort}, it does nothing.
     */
    @Override
    public void close() {
        appender.close();
    }

    /** Like {@link #close}, without blocking. A callback of an append must not wait for the future. */
    public CompletableFuture<Void> closeAsync() {
        return appender.closeAsync();
    }

    /**
     * Ends the writer at once, like a crash: its announcement ends, and unconfirmed appends fail with
     * {@link InkfastException.UnknownOutcome}. A warning reports their number. Never blocks.
     */
    public void abort() {
        appender.abort();
    }

    @Override
    public String toString() {
        return "LogWriter[log=" + log.name() + ", epoch=" + epoch + "]";
    }
}
