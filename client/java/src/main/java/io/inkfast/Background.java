package io.inkfast;

import java.lang.ref.PhantomReference;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;

/**
 * The two threads that all clients share, and that end with the last one. One forwards log messages, and the other
 * frees unreachable handles. The thread of a {@link java.lang.ref.Cleaner} could not be stopped.
 */
final class Background {
    private static final long DRAIN_NANOS = TimeUnit.SECONDS.toNanos(1);
    private static final long POOL_CHECK_MILLIS = 1000;

    /** Null while there is no client. The monitor of the class guards it, and {@link #clients}. */
    private static Background current;

    private final Binding binding = Binding.load();
    private final Events events = new Events();
    private final CompletableFuture<Void> drained = new CompletableFuture<>();
    private final ReferenceQueue<Object> unreachable = new ReferenceQueue<>();
    private final Set<Cleanup> cleanups = ConcurrentHashMap.newKeySet();
    private final Thread cleaner = Threads.daemon("inkfast-cleaner", this::clean);
    private int clients;

    /** An action that runs once: on demand, or when its object has become unreachable. */
    final class Cleanup extends PhantomReference<Object> {
        private final Runnable action;

        private Cleanup(Object owner, Runnable action) {
            super(owner, unreachable);
            this.action = action;
        }

        void run() {
            if (cleanups.remove(this)) {
                action.run();
            }
            Reference.reachabilityFence(binding);
        }
    }

    private Background() {
        Threads.daemon("inkfast-events", this::forward).start();
        cleaner.start();
    }

    /** Counts a client, which must {@link #release} the result once. */
    static synchronized Background acquire() {
        if (current == null) {
            current = new Background();
        }
        current.clients++;
        return current;
    }

    void release() {
        synchronized (Background.class) {
            if (--clients == 0) {
                current = null;
                events.stop();
                cleaner.interrupt();
            }
        }
    }

    /** Waits briefly for the last log messages, if the last client was released. */
    void awaitDrained() {
        synchronized (Background.class) {
            if (clients > 0) {
                return;
            }
        }
        Threads.await(drained, DRAIN_NANOS);
    }

    /** The action must not refer to the owner. */
    Cleanup register(Object owner, Runnable action) {
        var cleanup = new Cleanup(owner, action);
        cleanups.add(cleanup);
        return cleanup;
    }

    private void forward() {
        try {
            events.run();
        } finally {
            drained.complete(null);
        }
    }

    private void clean() {
        try {
            while (true) {
                if (unreachable.remove(POOL_CHECK_MILLIS) instanceof Cleanup cleanup) {
                    cleanup.run();
                }
                Threads.POOL.callThreadIfNeeded();
            }
        } catch (InterruptedException released) {
            // The last client has freed all handles.
        }
    }
}
