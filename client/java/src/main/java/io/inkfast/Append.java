package io.inkfast;

import java.util.concurrent.CompletableFuture;

/** A record that has a position and was sent, but may not be confirmed yet. */
public final class Append {
    private final long position;
    /** What the record takes of the budget. */
    final int cost;
    /** Completed by the dispatcher. No user code depends on it. */
    private final CompletableFuture<Void> settled = new CompletableFuture<>();
    private final CompletableFuture<Long> confirmed = new CompletableFuture<>();
    /** Set before either future is completed. Null if the record is confirmed. */
    private InkfastException error;

    Append(long position, int cost) {
        this.position = position;
        this.cost = cost;
    }

    /** Returns the position that the record has if it is confirmed. */
    public long position() {
        return position;
    }

    /**
     * Waits until the record is confirmed, and returns its position. An interrupt does not cancel the append.
     *
     * @throws InkfastException.UnknownOutcome if the record may be in the log; after any other error it is not
     */
    public long await() {
        Threads.await(settled, Threads.FOREVER);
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
