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
    private final Map<Long, Runnable> watched = new HashMap<>();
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
        result.whenComplete((value, cancellation) -> {
            forget(id);
            call.close();
        });
        watch(call, () -> result.complete(convert.apply(call)));
        return result;
    }

    /** Runs an action on the dispatcher's thread when a call has finished. The action must not block. */
    synchronized void watch(Call call, Runnable action) {
        if (queue == 0) {
            long created = Native.inkfast_queue_new();
            if (created == 0) {
                throw InkfastException.invalid("the process has no file descriptors left; raise its limit");
            }
            Threads.daemon("inkfast-dispatcher", () -> run(created)).start();
            queue = created;
        }
        watched.put(call.id(), action);
        Native.inkfast_notify(call.id(), queue);
    }

    synchronized void close() {
        isClosed = true;
        stopIfIdle();
    }

    private void run(long ownQueue) {
        // The wait ends when the queue is freed.
        for (long id; (id = Native.inkfast_queue_next(ownQueue, -1)) > 0; ) {
            dispatch(id);
        }
    }

    private void dispatch(long id) {
        Runnable action;
        synchronized (this) {
            action = watched.get(id);
        }
        if (action != null) {
            action.run();
            forget(id);
        }
    }

    private synchronized void forget(long id) {
        watched.remove(id);
        stopIfIdle();
    }

    private void stopIfIdle() {
        if (isClosed && watched.isEmpty() && queue != 0) {
            Native.inkfast_free(queue);
            queue = 0;
        }
    }
}
