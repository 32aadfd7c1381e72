package io.inkfast;

import java.util.concurrent.Executor;
import java.util.concurrent.RejectedExecutionException;

/** Runs the tasks that complete the user's futures, and so the user's callbacks. */
final class Callbacks implements Executor {
    static final Callbacks DEFAULT = new Callbacks(null);

    /** Set while a later callback may have to wait for the current thread. */
    private static final ThreadLocal<Boolean> IS_BLOCKING = new ThreadLocal<>();

    /** The user's executor, or null. */
    private final Executor executor;

    Callbacks(Executor executor) {
        this.executor = executor;
    }

    @Override
    public void execute(Runnable task) {
        // The user's executor may block or run the task at once, so the dispatcher does not call it.
        Threads.POOL.execute(executor == null ? task : () -> handOver(task));
    }

    /** Returns whether the current thread can wait for callbacks without the risk of a deadlock. */
    static boolean mayWait() {
        return IS_BLOCKING.get() == null;
    }

    /** Runs a task for which later callbacks wait. */
    static void runBlocking(Runnable task) {
        Boolean before = IS_BLOCKING.get();
        IS_BLOCKING.set(true);
        try {
            task.run();
        } finally {
            IS_BLOCKING.set(before);
        }
    }

    private void handOver(Runnable task) {
        try {
            executor.execute(() -> runBlocking(task));
        } catch (RejectedExecutionException shutDown) {
            task.run();
        }
    }
}
