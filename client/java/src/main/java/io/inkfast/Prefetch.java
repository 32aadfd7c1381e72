package io.inkfast;

import java.lang.ref.Reference;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;

/**
 * The items of a native reader that were not handed to the user yet. No thread waits while it holds the monitor, so
 * other threads can seek, commit and close meanwhile.
 */
final class Prefetch {
    /** The result of a native call: an error, or else the size of the items that are ready. */
    private record Step(InkfastException error, long size) {
        static Step of(Call call) {
            return new Step(call.error(), call.number("size"));
        }
    }

    private static final long NONE = -1;
    private static final ByteBuffer EMPTY = ByteBuffer.allocate(0);

    private final Handle reader;
    /** What to run when the step is done. Only these keep the reader reachable meanwhile. */
    private final Set<Runnable> waiters = ConcurrentHashMap.newKeySet();
    private ByteBuffer items = EMPTY;
    /** The native call in progress, or null. It outlives a timeout, so that even the shortest polls make progress. */
    private CompletableFuture<Step> step;
    private boolean isStepSeek;
    /** The position of a seek that the native reader has not been told yet. */
    private long seekTo = NONE;
    private boolean hasEnded;
    private boolean allowsIncomplete;
    private boolean mayBeIncomplete;
    private CompletableFuture<?> lastBatch;
    /** A consumer's position after the last item that was handed out. */
    private long position;

    Prefetch(Handle reader, long position) {
        this.reader = reader;
        this.position = position;
    }

    /** Waits for an item. Returns false at the end, or after the timeout. */
    boolean await(long nanos) {
        long start = nanos == Threads.FOREVER ? 0 : System.nanoTime();
        try {
            while (true) {
                CompletableFuture<Step> pending;
                synchronized (this) {
                    pending = advance();
                    if (pending == null) {
                        return items.hasRemaining();
                    }
                }
                if (!Threads.await(pending, nanos == Threads.FOREVER ? nanos : nanos - (System.nanoTime() - start))) {
                    return false;
                }
            }
        } finally {
            Reference.reachabilityFence(reader);
        }
    }

    /** Removes the next item. Returns null at the end, or after the timeout. */
    Item next(long nanos) {
        while (await(nanos)) {
            synchronized (this) {
                // Another thread may have taken the item.
                if (items.hasRemaining()) {
                    Item item = Item.next(items);
                    position = item.position() + 1;
                    return item;
                }
            }
        }
        return null;
    }

    /** Returns a future for the user, with all items that are ready once there is one; none at the end. */
    synchronized <T> CompletableFuture<List<T>> nextBatch(Function<Item, T> convert) {
        if (lastBatch != null && !lastBatch.isDone()) {
            throw new IllegalStateException("wait for the previous batch, or cancel it, before you request the next");
        }
        var promise = new Promise<List<T>>();
        var waiter = new Runnable() {
            @Override
            public void run() {
                reader.callbacks.execute(() -> tryBatch(promise, convert, this));
            }
        };
        promise.whenComplete((batch, error) -> waiters.remove(waiter));
        waiter.run();
        lastBatch = promise;
        return promise;
    }

    private <T> void tryBatch(Promise<List<T>> promise, Function<Item, T> convert, Runnable waiter) {
        List<Item> batch = new ArrayList<>();
        boolean isClaimed = false;
        try {
            synchronized (this) {
                // It is added first, because the step can end at any time.
                waiters.add(waiter);
                boolean isWaiting = !promise.isDone() && advance() != null;
                if (isWaiting) {
                    return;
                }
                waiters.remove(waiter);
                isClaimed = promise.claim();
                if (!isClaimed) {
                    return;
                }
                // After a lack of memory, the position must not be beyond items that nobody has got.
                ByteBuffer rest = items.duplicate().order(items.order());
                while (rest.hasRemaining()) {
                    batch.add(Item.next(rest));
                }
                items = EMPTY;
                position = batch.isEmpty() ? position : batch.get(batch.size() - 1).position() + 1;
            }
        } catch (RuntimeException | Error error) {
            if (isClaimed || promise.claim()) {
                promise.deliver(() -> {
                    throw error;
                });
            }
            return;
        }
        promise.deliver(() -> batch.stream().map(convert).toList());
    }

    /** Returns the call to wait for, or null if there is an item or the reader has ended. */
    private CompletableFuture<Step> advance() {
        if (reader.isFreed()) {
            throw InkfastException.ofCode(Native.BAD_HANDLE);
        }
        while (!items.hasRemaining() && !hasEnded) {
            if (step == null) {
                start();
            }
            if (!step.isDone()) {
                return step;
            }
            Step done = step.join();
            step = null;
            if (allowsIncomplete && done.error() instanceof InkfastException.Incomplete) {
                hasEnded = true;
                mayBeIncomplete = true;
                return null;
            }
            if (done.error() != null) {
                if (isStepSeek) {
                    seekTo = position;
                }
                throw done.error().withCurrentStack();
            }
            if (!isStepSeek) {
                hasEnded = done.size() == 0;
                items = hasEnded ? EMPTY : Item.take(reader.id, done.size());
            }
        }
        return null;
    }

    private void start() {
        long target = seekTo;
        seekTo = NONE;
        isStepSeek = target != NONE;
        step = reader.submit(isStepSeek ? id -> Native.inkfast_seek(id, target) : Native::inkfast_ready, Step::of);
        Set<Runnable> waiting = waiters;
        step.whenComplete((done, cancellation) -> {
            for (Runnable waiter : waiting) {
                if (waiting.remove(waiter)) {
                    waiter.run();
                }
            }
        });
    }

    /** Discards the items. The native reader seeks with the next wait, where an interrupt cannot lose the seek. */
    synchronized void seek(long target) {
        // An earlier seek must finish first, or it could take effect after this one.
        if (step != null && !isStepSeek) {
            step.cancel(false);
            step = null;
        }
        items = EMPTY;
        hasEnded = false;
        seekTo = target;
        position = target;
    }

    synchronized long position() {
        return position;
    }

    synchronized boolean hasEnded() {
        return hasEnded;
    }

    synchronized void allowIncomplete() {
        allowsIncomplete = true;
    }

    synchronized boolean mayBeIncomplete() {
        return mayBeIncomplete;
    }
}
