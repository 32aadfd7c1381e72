package io.inkfast;

import java.lang.ref.Reference;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import java.util.function.LongUnaryOperator;

/** Owns the native handle of a client, writer or reader. It is freed on demand, with its client, or as garbage. */
final class Handle {
    /** Whoever passes it to a native function must keep this object reachable. */
    final long id;
    final Dispatcher dispatcher;
    final Callbacks callbacks;
    final Background background;
    /** The client's handle, which may be this one. */
    private final Handle client;
    /** The handles of a client and of its writers and readers that are not freed. */
    private final Set<Long> owned;
    private final Background.Cleanup cleanup;

    /** Owns a client, and its share of the background threads. */
    Handle(long id, Dispatcher dispatcher, Callbacks callbacks, Background background) {
        Set<Long> owned = ConcurrentHashMap.newKeySet();
        this.id = id;
        this.dispatcher = dispatcher;
        this.callbacks = callbacks;
        this.background = background;
        this.client = this;
        this.owned = owned;
        owned.add(id);
        cleanup = background.register(this, () -> {
            release(owned, id);
            owned.forEach(child -> release(owned, child));
            dispatcher.close();
            background.release();
        });
    }

    /** Owns a writer or reader of a client. */
    Handle(long id, Handle client) {
        Set<Long> siblings = client.owned;
        this.id = id;
        this.dispatcher = client.dispatcher;
        this.callbacks = client.callbacks;
        this.background = client.background;
        this.client = client;
        this.owned = Set.of();
        siblings.add(id);
        cleanup = background.register(this, () -> release(siblings, id));
        if (client.isFreed()) {
            free();
        }
    }

    private static void release(Set<Long> owned, long id) {
        owned.remove(id);
        Native.inkfast_free(id);
    }

    /** Starts a call with this handle, and waits for it as {@link Dispatcher#await} does. */
    <T> T call(LongUnaryOperator start, Function<Call, T> convert) {
        try {
            return dispatcher.await(start.applyAsLong(id), convert);
        } finally {
            Reference.reachabilityFence(this);
        }
    }

    /** Like {@link #call}, for a call whose result is one number. */
    long number(LongUnaryOperator start, String field) {
        return call(start, result -> result.number(field));
    }

    /** Like {@link #call}, for a call without a result. */
    void run(LongUnaryOperator start) {
        call(start, result -> null);
    }

    /** Like {@link #call}, but returns a future for the user. Cancelling that cancels the call. */
    <T> CompletableFuture<T> callAsync(LongUnaryOperator start, Function<Call, T> convert) {
        return callAsync(start, finished -> CompletableFuture.completedFuture(null), finished -> {
            finished.check();
            return convert.apply(finished);
        });
    }

    /**
     * The same with a barrier, which the dispatcher gets for the finished call, and which delays the future. Here
     * {@code convert} also gets a call that has failed, and must throw its error.
     */
    <T> CompletableFuture<T> callAsync(
            LongUnaryOperator start, Function<Call, CompletableFuture<?>> barrier, Function<Call, T> convert) {
        var call = new Call(start.applyAsLong(id));
        var promise = new Promise<T>();
        Runnable deliver = () -> {
            if (promise.claim()) {
                promise.deliver(() -> {
                    try (call) {
                        return convert.apply(call);
                    }
                });
            }
        };
        // The action refers to this handle, and so keeps it reachable.
        dispatcher.watch(call, promise, () -> barrier.apply(call)
                .thenRunAsync(deliver, this.callbacks)
                .whenComplete((done, noThread) -> {
                    if (noThread != null) {
                        promise.completeExceptionally(noThread);
                    }
                }));
        return promise;
    }

    /** Starts a call with this handle, as {@link Dispatcher#submit} does. The call does not keep it reachable. */
    <T> CompletableFuture<T> submit(LongUnaryOperator start, Function<Call, T> convert) {
        return dispatcher.submit(start.applyAsLong(id), convert);
    }

    /** Returns whether the handle was freed. */
    boolean isFreed() {
        return !client.owned.contains(id);
    }

    void free() {
        cleanup.run();
    }
}
