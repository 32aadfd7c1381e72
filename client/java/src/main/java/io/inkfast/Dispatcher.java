package io.inkfast;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/**
 * A client's daemon thread, which takes finished calls from a native queue. It never runs user code.
 *
 * <p>Once the dispatcher is closed, the thread and the queue exist only while a call is watched.
 */
final class Dispatcher {
    private record Watch(Call call, Runnable action) {}

    /** The thread refers to the dispatcher, and so keeps it reachable. */
    private final Binding binding = Binding.current();
    private Map<Long, Watch> watched = new HashMap<>();
    /** 0 while there is no thread. */
    private long queue;
    private boolean isClosed;

    /** Waits interruptibly for a call, and converts its result or throws its error. Always frees the call. */
    <T> T await(long id, Function<Call, T> convert) {
        try (Call call = new Call(id)) {
            if (call.isPending()) {
                var finished = new CompletableFuture<Void>();
                watch(call, () -> finished.complete(null));
                try {
                    Threads.await(finished, Threads.FOREVER);
                } finally {
                    forget(id);
                }
            }
            call.check();
            return convert.apply(call);
        }
    }

    /**
     * Returns a future with the conversion of a finished call, which may have failed. Cancelling the future cancels
     * the call. The dispatcher's thread completes it, so it must not reach the user.
     */
    <T> CompletableFuture<T> submit(long id, Function<Call, T> convert) {
        Call call = new Call(id);
        var result = new CompletableFuture<T>();
        watch(call, result, () -> result.complete(convert.apply(call)));
        return result;
    }

    /** Like {@link #watch(Call, Runnable)}, and frees the call when a future is done, which may cancel it. */
    void watch(Call call, CompletableFuture<?> owner, Runnable action) {
        watch(call, action);
        owner.whenComplete((value, error) -> {
            forget(call.id());
            call.close();
        });
    }

    /** Runs an action on the dispatcher's thread when a call has finished. The action must not block. */
    synchronized void watch(Call call, Runnable action) {
        if (queue == 0) {
            long created = Native.inkfast_queue_new();
            if (created == 0) {
                throw new InkfastException.Invalid("the process has no file descriptors left; raise its limit");
            }
            Threads.daemon("inkfast-dispatcher", () -> run(created)).start();
            queue = created;
        }
        watched.put(call.id(), new Watch(call, action));
        Native.inkfast_notify(call.id(), queue);
    }

    synchronized void close() {
        isClosed = true;
        stopIfIdle();
    }

    synchronized void forget(long id) {
        watched.remove(id);
        stopIfIdle();
    }

    private void run(long ownQueue) {
        // It is allocated in advance, because the usual cause of a failure is a lack of memory.
        var failure = new InkfastException.Internal(
                "the client's dispatcher has failed; the call may have taken effect");
        try {
            // The wait ends when the queue is freed.
            for (long id; (id = Native.inkfast_queue_next(ownQueue, -1)) > 0; ) {
                dispatch(id);
            }
        } catch (RuntimeException | Error cause) {
            failure.initCause(cause);
            failAll(failure);
        }
    }

    private void dispatch(long id) {
        Watch watch;
        synchronized (this) {
            watch = watched.get(id);
        }
        if (watch != null) {
            watch.action().run();
            forget(id);
        }
    }

    /** Fails the watched calls. The next call starts another thread. */
    private void failAll(InkfastException.Internal failure) {
        Map<Long, Watch> orphans;
        synchronized (this) {
            Native.inkfast_free(queue);
            queue = 0;
            orphans = watched;
            watched = new HashMap<>();
        }
        for (Watch watch : orphans.values()) {
            watch.call().fail(failure);
            try {
                watch.action().run();
            } catch (RuntimeException | Error again) {
                // The other calls must still fail.
            }
        }
        Events.LOGGER.log(System.Logger.Level.ERROR, "the dispatcher has failed its pending calls", failure.getCause());
    }

    private void stopIfIdle() {
        if (isClosed && watched.isEmpty() && queue != 0) {
            Native.inkfast_free(queue);
            queue = 0;
        }
    }
}
