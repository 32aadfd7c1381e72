package io.inkfast.pulsar;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.SequencedMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import java.util.function.ToIntFunction;

/**
 * Reads ahead for subscriptions with holes. Pulsar reads each range between two acknowledged messages on its own, and
 * waits for it before it begins the next one.
 *
 * <p>For example, after entry 10 a subscription asks for entry 12. That read fetches a <i>window</i> of the entries 12 to
 * 111, which also serves the reads of 14, 16 and so on. The read of entry 62 begins to fetch the next window. If a window
 * fails, each read within it fetches only its own entries, so no error concerns an entry that was not requested.
 *
 * @param <T> an entry
 */
public final class ReadAhead<T> {
    /** Reads the entries of one ledger, up to an exclusive end. It returns all of them, or fails. */
    public interface Source<T> {
        CompletableFuture<List<T>> fetch(long first, long end);
    }

    /** Pulsar reads as many entries at once, so a window of unexpectedly large ones is no worse than its own reads. */
    private static final int WINDOW_ENTRIES_MAX = 100;
    /** The expected size of a window. One of more than twice that size is not kept. */
    private static final int WINDOW_BYTES = 64 << 10;
    /** A window must have room for this many reads like the one that begins it, with their holes. */
    private static final int READS_PER_WINDOW_MIN = 4;
    /** A deletion or a revoked permission takes effect after this time. */
    private static final long WINDOW_AGE_MAX_NANOS = TimeUnit.SECONDS.toNanos(1);
    /** This bounds the windows to 64 MiB. */
    private static final int LEDGERS_MAX = 256;

    /** The lock of the map guards the fields that change. */
    private static final class Window<T> {
        final long first;
        final long end;
        final CompletableFuture<List<T>> entries = new CompletableFuture<>();
        long arrivedAt;

        Window(long first, long end) {
            this.first = first;
            this.end = end;
        }
    }

    /** The latest reads of one ledger. The lock of the map guards it. */
    private static final class Reads<T> {
        long end;
        /** The average size of the entries that were fetched last, or 0. */
        long entryBytes;
        /** The window that is being read, and the one that follows it. Both may be null. */
        Window<T> window;
        Window<T> next;
    }

    /** The ledger that was read last is the last one. */
    private final SequencedMap<Long, Reads<T>> ledgers = new LinkedHashMap<>();
    private final ToIntFunction<T> size;
    private final LongSupplier nanoTime;

    /** Takes the function that returns an entry's bytes, and a monotonic clock. */
    public ReadAhead(ToIntFunction<T> size, LongSupplier nanoTime) {
        this.size = size;
        this.nanoTime = nanoTime;
    }

    /** Returns the same as the source would. A window ends before {@code confirmedEnd}. */
    public CompletableFuture<List<T>> read(long ledger, long first, long end, long confirmedEnd, Source<T> source) {
        Reads<T> reads;
        Window<T> window;
        Window<T> planned;
        synchronized (ledgers) {
            reads = readsOf(ledger);
            if (serves(reads.next, first, end)) {
                reads.window = reads.next;
                reads.next = null;
            }
            if (serves(reads.window, first, end)) {
                window = reads.window;
                planned = planNext(reads, first, end, confirmedEnd);
            } else {
                window = planWindow(reads, first, end, confirmedEnd);
                planned = window;
            }
            reads.end = end;
        }

        if (planned != null) {
            fill(planned, reads, source);
        }
        if (window == null) {
            return fetch(reads, first, end, source);
        }
        int offset = (int) (first - window.first);
        return window.entries.thenApply(entries -> entries.subList(offset, offset + (int) (end - first)))
                .exceptionallyCompose(error -> fetch(reads, first, end, source));
    }

    /** A window that has failed does not expire, so that the next reads do not wait for the same failure. */
    private boolean serves(Window<T> window, long first, long end) {
        if (window == null || first < window.first || end > window.end) {
            return false;
        }
        return !hasArrived(window) || nanoTime.getAsLong() - window.arrivedAt <= WINDOW_AGE_MAX_NANOS;
    }

    private boolean hasArrived(Window<T> window) {
        return window.entries.state() == Future.State.SUCCESS;
    }

    private Reads<T> readsOf(long ledger) {
        Reads<T> reads = ledgers.containsKey(ledger) ? ledgers.get(ledger) : new Reads<>();
        ledgers.putLast(ledger, reads);
        if (ledgers.size() > LEDGERS_MAX) {
            ledgers.pollFirstEntry();
        }
        return reads;
    }

    /**
     * Returns null unless a read follows the previous one after a small hole. Any other read may be of a second
     * subscription, and leaves the first one's windows alone.
     */
    private Window<T> planWindow(Reads<T> reads, long first, long end, long confirmedEnd) {
        if (reads.entryBytes == 0 || first <= reads.end || end >= confirmedEnd) {
            return null;
        }
        long count = windowLength(reads);
        if (end - reads.end > count / READS_PER_WINDOW_MIN) {
            return null;
        }
        reads.window = new Window<>(first, Math.min(first + count, confirmedEnd));
        reads.next = null;
        return reads.window;
    }

    /** Returns null unless a read is the first in the second half of its window, and more entries are confirmed. */
    private Window<T> planNext(Reads<T> reads, long first, long end, long confirmedEnd) {
        Window<T> window = reads.window;
        boolean isInSecondHalf = first - window.first >= window.end - first;
        // The windows overlap, so that a read of this length lies within one of them.
        long nextFirst = window.end - (end - first - 1);
        long nextEnd = Math.min(nextFirst + windowLength(reads), confirmedEnd);
        if (reads.next != null || !isInSecondHalf || !hasArrived(window) || nextEnd <= window.end) {
            return null;
        }
        reads.next = new Window<>(nextFirst, nextEnd);
        return reads.next;
    }

    private long windowLength(Reads<T> reads) {
        return Math.min(WINDOW_ENTRIES_MAX, WINDOW_BYTES / reads.entryBytes);
    }

    private void fill(Window<T> window, Reads<T> reads, Source<T> source) {
        // The source may also throw its error.
        CompletableFuture.completedFuture(null)
                .thenCompose(start -> fetch(reads, window.first, window.end, source))
                .whenComplete((entries, error) -> {
                    if (error != null) {
                        window.entries.completeExceptionally(error);
                        return;
                    }
                    synchronized (ledgers) {
                        window.arrivedAt = nanoTime.getAsLong();
                        if (bytesOf(entries) > 2 * WINDOW_BYTES) {
                            reads.window = null;
                            reads.next = null;
                        }
                    }
                    window.entries.complete(entries);
                });
    }

    /** Reads from the source, and notes the size of the entries. */
    private CompletableFuture<List<T>> fetch(Reads<T> reads, long first, long end, Source<T> source) {
        return source.fetch(first, end).thenApply(entries -> {
            long entryBytes = 1 + bytesOf(entries) / (end - first);
            synchronized (ledgers) {
                reads.entryBytes = entryBytes;
            }
            return entries;
        });
    }

    private long bytesOf(List<T> entries) {
        return entries.stream().mapToLong(size::applyAsInt).sum();
    }
}
