package io.inkfast;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;

/**
 * A future for the user whose value is taken only if it will be delivered. A cancellation or a timeout either comes
 * first or has no effect, so it loses no record and no writer.
 */
final class Promise<T> extends CompletableFuture<T> {
    private final AtomicBoolean isClaimed = new AtomicBoolean();

    /** Returns whether the caller has the only right to complete the future, and must now {@link #deliver}. */
    boolean claim() {
        return isClaimed.compareAndSet(false, true);
    }

    /** Completes a claimed future with the result of a function, or with its exception. */
    void deliver(Supplier<T> result) {
        T value;
        try {
            value = result.get();
        } catch (RuntimeException | Error error) {
            super.completeExceptionally(error);
            return;
        }
        super.complete(value);
    }

    @Override
    public boolean complete(T value) {
        return claimOrAwait() && super.complete(value);
    }

    @Override
    public boolean completeExceptionally(Throwable error) {
        return claimOrAwait() && super.completeExceptionally(error);
    }

    @Override
    public boolean cancel(boolean mayInterrupt) {
        return claimOrAwait() ? super.cancel(mayInterrupt) : isCancelled();
    }

    /** A future is done after any attempt to complete it. Its claimant needs only a moment, and runs no user code. */
    private boolean claimOrAwait() {
        boolean isFirst = claim();
        while (!isFirst && !isDone()) {
            Thread.yield();
        }
        return isFirst;
    }
}
