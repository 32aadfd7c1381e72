package io.inkfast;

import java.util.List;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;

/**
 * Reads a ledger, and never fences its writer. Returned by {@link Client#openLedger} and {@link Client#recoverLedger}.
 *
 * <p>Until the ledger is closed, it can be read only up to the last add confirmed that the bookies know. If the writer
 * has crashed, later entries may have been confirmed to it. Only {@link Client#recoverLedger} finds them.
 * A read that may have omitted such entries ends with {@link InkfastException.Incomplete}.
 */
public final class LedgerReader implements AutoCloseable {
    private final Handle client;
    private final Handle handle;
    private final long id;

    /** Takes the ledger out of the result of a call that has opened or recovered it. */
    LedgerReader(Handle client, long id, Call result) {
        this.client = client;
        this.id = id;
        handle = new Handle(result.number("ledger"), client);
    }

    /** Returns the ledger's id. */
    public long id() {
        return id;
    }

    /** Returns the metadata that this reader has read last. Sends no request. */
    public LedgerMetadata metadata() {
        return handle.call(Native::inkfast_ledger_metadata, LedgerMetadata::new);
    }

    /** Returns the id of the highest entry that can be read now, or none if there is no such entry. */
    public OptionalLong lastAddConfirmed() {
        return handle.call(Native::inkfast_last_add_confirmed, result -> result.optionalNumber("last_entry"));
    }

    /** Like {@link #lastAddConfirmed}, without blocking. */
    public CompletableFuture<OptionalLong> lastAddConfirmedAsync() {
        return handle.callAsync(Native::inkfast_last_add_confirmed, result -> result.optionalNumber("last_entry"));
    }

    /** Returns the total size of the payloads up to the last add confirmed. For an open ledger, it reads that entry. */
    public long length() {
        return handle.number(Native::inkfast_ledger_length, "length");
    }

    /** Like {@link #length}, without blocking. */
    public CompletableFuture<Long> lengthAsync() {
        return handle.callAsync(Native::inkfast_ledger_length, result -> result.number("length"));
    }

    /** Reads all entries up to the last add confirmed. */
    public LogIterator<LedgerEntry> read() {
        return entries(Options.NONE);
    }

    /** Reads from an entry on, up to the last add confirmed. */
    public LogIterator<LedgerEntry> read(long from) {
        return entries(Options.NONE.with("from", from));
    }

    /**
     * Reads from an entry up to an exclusive end, unlike BookKeeper's {@code readEntries}, whose end is inclusive.
     *
     * <p>If the range extends past the last add confirmed, the iterator throws {@link InkfastException.BeyondEnd}, or
     * {@link InkfastException.NotConfirmed} while the ledger is not closed.
     */
    public LogIterator<LedgerEntry> read(long from, long to) {
        return entries(Options.NONE.with("from", from).with("to", to));
    }

    /**
     * Like {@link #read(long, long)}, but returns all entries in one future. That costs less for a short range. The
     * future fails with {@link InkfastException.Invalid} if the entries have more than 1 GiB.
     */
    public CompletableFuture<List<LedgerEntry>> readAsync(long from, long to) {
        Arguments.natural(from, "from");
        Arguments.natural(to, "to");
        return handle.callAsync(ledger -> Native.inkfast_ledger_fetch(ledger, from, to), LedgerEntry::listOf);
    }

    /** Reads from an entry on, and waits for more entries until the ledger is closed. */
    public LogIterator<LedgerEntry> tail(long from) {
        return entries(Options.NONE.with("from", from).with("follow", true));
    }

    private LogIterator<LedgerEntry> entries(Options options) {
        long reader = handle.number(ledger -> options.pass(it -> Native.inkfast_ledger_read(ledger, it)), "reader");
        return new LogIterator<>(new Handle(reader, client), LedgerEntry::new);
    }

    /**
     * Frees the reader, which the garbage collector otherwise does. Never blocks, and does not close the ledger. Later
     * calls fail with {@link InkfastException.Closed}, but the iterators that the reader has returned continue.
     */
    @Override
    public void close() {
        handle.free();
    }

    @Override
    public String toString() {
        return "LedgerReader[id=" + id + "]";
    }
}
