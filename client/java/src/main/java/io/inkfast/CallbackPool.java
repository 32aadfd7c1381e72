package io.inkfast;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.Executor;

/**
 * Runs each task without waiting for another one, but wakes few threads.
 *
 * <p>Waking a thread costs more than most callbacks do. So a thread runs the queued tasks one after the other. Any of
 * them may block, so while tasks are queued, one more thread is always on its way.
 */
final class CallbackPool implements Executor {
    /** Starts each of its tasks in a thread of its own, or throws. */
    private final Executor threads;
    /** Each task belongs to a call or a writer, so their number bounds the queue. */
    private final Queue<Runnable> tasks = new ArrayDeque<>();
    /** Whether a thread is on its way, and has not looked at the queue yet. */
    private boolean isThreadComing;

    CallbackPool(Executor threads) {
        this.threads = threads;
    }

    @Override
    public synchronized void execute(Runnable task) {
        callThread();
        tasks.add(task);
    }

    private void callThread() {
        if (!isThreadComing) {
            threads.execute(this::runAll);
            isThreadComing = true;
        }
    }

    private void runAll() {
        for (Runnable task = next(true); task != null; task = next(false)) {
            try {
                task.run();
            } catch (RuntimeException | Error failure) {
                // At the process's limit of threads, no other one would run the remaining tasks.
                Thread.currentThread().getUncaughtExceptionHandler().uncaughtException(Thread.currentThread(), failure);
            }
            // An interrupt concerns only the task during which it has come.
            Thread.interrupted();
        }
    }

    /** Returns the next task, or null. */
    private synchronized Runnable next(boolean hasJustCome) {
        if (hasJustCome) {
            isThreadComing = false;
        }
        Runnable task = tasks.poll();
        callThreadIfNeeded();
        return task;
    }

    /** Call this periodically: at the process's limit of threads, tasks may have stayed behind one that blocks. */
    synchronized void callThreadIfNeeded() {
        if (!tasks.isEmpty()) {
            try {
                callThread();
            } catch (OutOfMemoryError noThread) {
                // The tasks wait for the end of another one, or for the next call.
            }
        }
    }
}
