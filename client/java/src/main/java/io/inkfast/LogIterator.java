package io.inkfast;

import java.time.Duration;
import java.util.Iterator;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/**
 * A blocking iterator over the records or the leaders of a log, or over the entries of a ledger. It can be iterated
 * only once.
 *
 * <p>An error is thrown after all earlier items were returned. After a retryable error, a timeout or an interrupt, the
 * iterator continues with the same item. Any other error is permanent, unless a consumer seeks.
 *
 * @param <T> {@link LogRecord}, {@link Leader} or {@link LedgerEntry}
 */
public sealed class LogIterator<T> implements Iterator<T>, Iterable<T>, AutoCloseable permits LogConsumer {
    final Handle handle;
    final Prefetch prefetch;
    private final Function<Item, T> convert;

    LogIterator(Handle handle, Function<Item, T> convert) {
        this(handle, convert, 0);
    }

    LogIterator(Handle handle, Function<Item, T> convert, long position) {
        this.handle = handle;
        this.convert = convert;
        prefetch = new Prefetch(handle, position);
    }

    /** Waits for the next item, and returns false at the end. */
    @Override
    public final boolean hasNext() {
        return prefetch.await(Threads.FOREVER);
    }

    /** Waits for the next item, and returns it. */
    @Override
    public final T next() {
        Item item = prefetch.next(Threads.FOREVER);
        if (item == null) {
            throw new NoSuchElementException("the iterator has ended");
        }
        return convert.apply(item);
    }

    /** Waits for the next item. Returns none after the timeout, or at the end: {@link #hasEnded} tells which. */
    public final Optional<T> poll(Duration timeout) {
        return Optional.ofNullable(prefetch.next(Arguments.nanos(timeout, "timeout"))).map(convert);
    }

    /**
     * Returns a future with the items that have arrived, without blocking: at least one, or none at the end.
     *
     * <p>If {@code cancel} or {@code orTimeout} ends the future, it has taken no item. Otherwise you must process its
     * items, also after {@code cancel} has returned false, or a {@code get} has timed out.
     *
     * @throws IllegalStateException if the previous future is not done
     */
    public final CompletableFuture<List<T>> nextBatchAsync() {
        return prefetch.nextBatch(convert);
    }

    /** Returns whether an earlier call has reached the end. Never blocks. */
    public final boolean hasEnded() {
        return prefetch.hasEnded();
    }

    /**
     * Lets a read end after the records that are known to be confirmed, where it would otherwise throw
     * {@link InkfastException.Incomplete}. Returns this iterator.
     */
    public final LogIterator<T> allowIncomplete() {
        prefetch.allowIncomplete();
        return this;
    }

    /**
     * Returns whether a read with {@link #allowIncomplete} may have omitted the last confirmed records.
     *
     * <p>It is false until the iterator {@linkplain #hasEnded has ended}, and keeps its value after {@link #close}.
     * Never blocks.
     */
    public final boolean mayBeIncomplete() {
        return prefetch.mayBeIncomplete();
    }

    /** Returns this iterator, for use in a for loop. */
    @Override
    public final Iterator<T> iterator() {
        return this;
    }

    /** Stops reading. Never blocks. Waiting and later calls fail with {@link InkfastException.Closed}. */
    @Override
    public final void close() {
        handle.free();
    }
}
