package io.inkfast;

import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import java.util.function.LongUnaryOperator;

/** Owns the native handle of a client, writer or reader. It is freed explicitly, with its client, or by a Cleaner. */
final class Handle {
    private static final Cleaner CLEANER = Cleaner.create(task -> Threads.daemon("inkfast-cleaner", task));

    /** Whoever passes it to a native function must keep this object reachable. */
    final long id;
    final Dispatcher dispatcher;
    /** The client's handle, which may be this one. */
    private final Handle client;
    /** The handles of a client's writers and readers that are not freed. */
    private final Set<Long> owned;
    private final Cleaner.Cleanable cleanable;

    /** Owns a client. */
    Handle(long id, Dispatcher dispatcher) {
        Set<Long> owned = ConcurrentHashMap.newKeySet();
        this.id = id;
        this.dispatcher = dispatcher;
        this.client = this;
        this.owned = owned;
        cleanable = CLEANER.register(this, () -> {
            Native.inkfast_free(id);
            owned.forEach(child -> release(owned, child));
            dispatcher.close();
        });
    }

    /** Owns a writer or reader of a client. */
    Handle(long id, Handle client) {
        Set<Long> siblings = client.owned;
        this.id = id;
        this.dispatcher = client.dispatcher;
        this.client = client;
        this.owned = Set.of();
        siblings.add(id);
        cleanable = CLEANER.register(this, () -> release(siblings, id));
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

    /** Starts a call with this handle, as {@link Dispatcher#submit} does. The call does not keep it reachable. */
    <T> CompletableFuture<T> submit(LongUnaryOperator start, Function<Call, T> convert) {
        return dispatcher.submit(start.applyAsLong(id), convert);
    }

    /** Returns whether the writer or reader was freed. */
    boolean isFreed() {
        return !client.owned.contains(id);
    }

    void free() {
        cleanable.clean();
    }
}
