package io.inkfast;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * A record of a log, or an entry of a ledger, that is in flight but may not be confirmed yet. The position of an entry
 * is its id.
 */
public final class Append {
    /** A record with a callback takes at least this many bytes of the budget, as in the native library. */
    private static final int COST_MIN = 1024;
    /** Only a callback can retain the record. */
    private static final int COST_WITHOUT_CALLBACK = 64;

    private final long position;
    private final int length;
    /** Counts the threads that are blocked on any append of the writer. */
    private final AtomicInteger waiters;
    /** What the append takes of the budget between {@link #settle} and {@link #deliver}. */
    int cost;
    /** Completed by the dispatcher. No user code depends on it. */
    private final CompletableFuture<Void> settled = new CompletableFuture<>();
    private final CompletableFuture<Long> confirmed;
    /** Set before either future is completed. Null if the record is confirmed. */
    private InkfastException error;
    /** Set after {@link #error}, and a moment before the waiting threads are woken. */
    private volatile boolean hasOutcome;

    /** A thread that waits for a plain future also runs its callbacks, which a flush would then not wait for. */
    private static final class Confirmed extends CompletableFuture<Long> {
        private final CompletableFuture<Void> done = new CompletableFuture<>();
        private final AtomicInteger waiters;

        Confirmed(AtomicInteger waiters) {
            this.waiters = waiters;
        }

        @Override
        public boolean complete(Long value) {
            return wake(super.complete(value));
        }

        @Override
        public boolean completeExceptionally(Throwable error) {
            return wake(super.completeExceptionally(error));
        }

        @Override
        public boolean cancel(boolean mayInterrupt) {
            return wake(super.cancel(mayInterrupt));
        }

        @Override
        public Long get() throws InterruptedException, ExecutionException {
            waiters.incrementAndGet();
            try {
                awaited().get();
            } finally {
                waiters.decrementAndGet();
            }
            return super.get();
        }

        @Override
        public Long get(long timeout, TimeUnit unit) throws InterruptedException, ExecutionException, TimeoutException {
            waiters.incrementAndGet();
            try {
                awaited().get(timeout, unit);
            } finally {
                waiters.decrementAndGet();
            }
            return super.get();
        }

        @Override
        public Long join() {
            waiters.incrementAndGet();
            try {
                awaited().join();
            } finally {
                waiters.decrementAndGet();
            }
            return super.join();
        }

        private CompletableFuture<?> awaited() {
            return isDone() ? completedFuture(null) : done;
        }

        private boolean wake(boolean result) {
            done.complete(null);
            return result;
        }
    }

    Append(long position, int length, AtomicInteger waiters) {
        this.position = position;
        this.length = length;
        this.waiters = waiters;
        confirmed = new Confirmed(waiters);
    }

    /** Returns the position that the record has, or the id that the entry has, if it is confirmed. */
    public long position() {
        return position;
    }

    /**
     * Waits until the record is confirmed, and returns its position. An interrupt does not cancel the append.
     *
     * <p>After any error, even {@link InkfastException.Fenced}, an entry of a ledger may still be in the ledger.
     * {@link Client#recoverLedger} decides that.
     *
     * @throws InkfastException.UnknownOutcome if a record of a log may be in the log; after any other error it is not
     */
    public long await() {
        if (!hasOutcome) {
            waiters.incrementAndGet();
            try {
                Threads.await(settled, Threads.FOREVER);
            } finally {
                waiters.decrementAndGet();
            }
        }
        if (error != null) {
            throw error.withCurrentStack();
        }
        return position;
    }

    /**
     * Returns a future with the outcome of {@link #await}. Cancelling it, or a timeout, does not cancel the append.
     *
     * <p>The futures of one writer are completed one at a time, in the order of their positions. A callback that
     * blocks therefore delays the later futures, and must not wait for one of them. It may call any blocking method of
     * this package, including {@code await}. A record counts towards the budget until its callbacks have run.
     */
    public CompletableFuture<Long> confirmed() {
        return confirmed;
    }

    void settle(InkfastException outcome) {
        error = outcome;
        cost = confirmed.getNumberOfDependents() == 0 ? COST_WITHOUT_CALLBACK : Math.max(length, COST_MIN);
        hasOutcome = true;
    }

    /** Wakes the threads in {@link #await}, after {@link #settle}. */
    void wakeWaiters() {
        settled.complete(null);
    }

    /** Completes the user's future after {@link #settle}, which runs its callbacks. */
    void deliver() {
        if (error == null) {
            confirmed.complete(position);
        } else {
            confirmed.completeExceptionally(error);
        }
    }
}
