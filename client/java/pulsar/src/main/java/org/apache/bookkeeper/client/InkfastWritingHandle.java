package org.apache.bookkeeper.client;

import io.inkfast.InkfastException;
import io.inkfast.LedgerWriter;
import io.netty.buffer.ByteBuf;
import io.netty.buffer.ByteBufUtil;
import java.security.GeneralSecurityException;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.bookkeeper.client.BKException.Code;

/**
 * The handle of a ledger that was created.
 *
 * <p>An entry that the client's budget has no room for waits in a queue, so no thread blocks. The queue holds the
 * broker's own buffers, which its {@code maxMessagePublishBufferSizeInMB} bounds.
 *
 * <p>After an append has failed, Pulsar assumes that the ledger ends at the last add confirmed, and repeats the later
 * entries in the next ledger. So the handle first closes the ledger there, and only then reports the failures. If that
 * close fails, it reports that another client may have changed the ledger, and Pulsar recovers it to learn its end.
 */
class InkfastWritingHandle extends InkfastLedgerHandle {
    private record Add(ByteBuf entry, int length, InkfastErrors.Callback<Long> callback) {}

    private final LedgerWriter writer;
    /** The last entry that the writer has confirmed, and whether a task that has not begun yet will report it. */
    private final AtomicLong highestOutcome = new AtomicLong(INVALID_ENTRY_ID);
    private final AtomicBoolean isReportPlanned = new AtomicBoolean();
    /** Guards the fields below. The handle's own monitor is left to BookKeeper's code. */
    private final Object lock = new Object();
    /** The appends that were sent and have no outcome yet, and those that wait for the budget, both in order. */
    private final Queue<Add> sent = new ArrayDeque<>();
    private final Queue<Add> waiting = new ArrayDeque<>();
    private long pushed = INVALID_ENTRY_ID;
    /** The size of the entries that have not failed. */
    private long bytes;
    /** Null until the close begins. It completes once all appends have reported their outcomes. */
    private CompletableFuture<Void> closing;
    /** The code with which appends fail once the close has ended, and until then {@code OK}. */
    private int failureCode = Code.OK;
    private volatile long confirmed = INVALID_ENTRY_ID;
    private volatile boolean isLedgerClosed;

    InkfastWritingHandle(InkfastBookKeeper client, LedgerWriter writer, Executor thread)
            throws GeneralSecurityException {
        super(client, writer.metadata(), thread);
        this.writer = writer;
    }

    @Override
    void add(ByteBuf entry, InkfastErrors.Callback<Long> callback) {
        Add add = new Add(entry, entry.readableBytes(), callback);
        synchronized (lock) {
            if (failureCode != Code.OK) {
                entry.release();
                InkfastErrors.report(thread, InkfastErrors.failed(failureCode), callback);
                return;
            }
            pushed++;
            bytes += add.length();
            waiting.add(add);
            // Otherwise an earlier entry waits for the budget, and this one follows it.
            if (waiting.size() == 1) {
                sendWaiting();
            }
        }
    }

    private void sendWaiting() {
        synchronized (lock) {
            for (Add add; closing == null && (add = waiting.peek()) != null; ) {
                CompletableFuture<Long> outcome;
                try {
                    outcome = writer.tryAppend(ByteBufUtil.getBytes(add.entry())).confirmed();
                } catch (InkfastException.BudgetFull full) {
                    // After an error, the next attempt gets it too.
                    writer.writable(add.length()).whenCompleteAsync((room, error) -> sendWaiting(), thread);
                    return;
                } catch (RuntimeException error) {
                    close(error);
                    return;
                }
                sent.add(waiting.remove());
                add.entry().release();
                outcome.whenComplete(this::onOutcome);
            }
        }
    }

    /** Entries are confirmed in order, and many at once. So one task in the handle's thread reports all so far. */
    private void onOutcome(Long id, Throwable error) {
        if (error != null) {
            thread.execute(() -> close(error));
            return;
        }
        highestOutcome.accumulateAndGet(id, Math::max);
        if (isReportPlanned.compareAndSet(false, true)) {
            thread.execute(() -> {
                isReportPlanned.set(false);
                confirmThrough(highestOutcome.get());
            });
        }
    }

    /** Reports the entries up to this one as confirmed, unless that was done. It runs in the handle's thread. */
    private void confirmThrough(long last) {
        while (confirmed < last) {
            Add add;
            synchronized (lock) {
                add = sent.remove();
            }
            confirmed++;
            InkfastErrors.complete(add.callback(), Code.OK, confirmed);
        }
    }

    @Override
    public CompletableFuture<Void> closeAsync() {
        return client.call(thread, () -> close(null));
    }

    /** Closes the ledger at its last add confirmed, once. {@code cause} is the error of an append, or null. */
    private CompletableFuture<Void> close(Throwable cause) {
        synchronized (lock) {
            if (closing == null) {
                int code = cause == null
                        ? Code.LedgerClosedException
                        : InkfastErrors.convert(cause, client.isClosed()).getCode();
                closing = new CompletableFuture<>();
                closeLedger(code, cause != null || !sent.isEmpty());
            }
            return closing;
        }
    }

    /**
     * After a failed append, the close outlasts any outage of the metastore: Pulsar's recovery would fail too, and Pulsar 4
     * then never frees the buffers of its pending entries. So does a close with appends in flight, as at a rollover by
     * time: Pulsar would repeat them in the next ledger, and a later recovery might keep the originals too.
     */
    private void closeLedger(int code, boolean continuesAfterTimeout) {
        writer.closeAtLastAddConfirmedAsync().whenCompleteAsync((last, error) -> {
            if (continuesAfterTimeout && InkfastErrors.cause(error) instanceof InkfastException.TimedOut timeout) {
                InkfastErrors.warn(Code.TimeoutException, timeout);
                CompletableFuture.delayedExecutor(1, TimeUnit.SECONDS, thread).execute(() -> closeLedger(code, true));
            } else {
                onClosed(code, error == null ? last.orElse(INVALID_ENTRY_ID) : null, error);
            }
        }, thread);
    }

    /** Fails the remaining appends, with {@code code} if the ledger is known to end before them. */
    private void onClosed(int code, Long last, Throwable error) {
        BKException failure = error == null ? null : InkfastErrors.convert(error, client.isClosed());
        if (failure == null) {
            confirmThrough(last);
            isLedgerClosed = true;
        }

        Queue<Add> failed = new ArrayDeque<>();
        int reported = failure == null ? code : codeOfUnknownEnd(failure);
        synchronized (lock) {
            failureCode = reported;
            waiting.forEach(add -> add.entry().release());
            failed.addAll(sent);
            failed.addAll(waiting);
            sent.clear();
            waiting.clear();
            failed.forEach(add -> bytes -= add.length());
        }
        failed.forEach(add -> InkfastErrors.complete(add.callback(), reported, null));
        if (failure == null) {
            closing.complete(null);
        } else {
            closing.completeExceptionally(BKException.create(reported));
        }
    }

    /**
     * Pulsar recovers the ledger after a fence or a conflict of metadata, and trusts the handle after any other code. With
     * a closed client, it can repeat no entry.
     */
    private static int codeOfUnknownEnd(BKException failure) {
        return switch (failure.getCode()) {
            case Code.LedgerFencedException, Code.ClientClosedException -> failure.getCode();
            default -> Code.MetadataVersionException;
        };
    }

    @Override
    CompletableFuture<List<io.inkfast.LedgerEntry>> fetch(long first, long end) {
        return writer.readAsync(first, end).thenCompose(entries -> entries.size() == end - first
                ? CompletableFuture.completedFuture(entries)
                : InkfastErrors.failed(isLedgerClosed && end > confirmed + 1 ? Code.NoSuchEntryException : Code.ReadException));
    }

    @Override
    CompletableFuture<?> refresh() {
        return CompletableFuture.completedFuture(null);
    }

    @Override
    io.inkfast.LedgerMetadata knownMetadata() {
        return writer.metadata();
    }

    @Override
    public long getLastAddConfirmed() {
        return confirmed;
    }

    @Override
    public long getLastAddPushed() {
        synchronized (lock) {
            return pushed;
        }
    }

    @Override
    public long getLength() {
        synchronized (lock) {
            return bytes;
        }
    }

    @Override
    public boolean isClosed() {
        return isLedgerClosed;
    }
}
