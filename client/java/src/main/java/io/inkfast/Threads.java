package io.inkfast;

import java.lang.management.ManagementFactory;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Starts the binding's threads, and parks the user's. */
final class Threads {
    /** A timeout in nanoseconds that never expires. */
    static final long FOREVER = Long.MAX_VALUE;

    /** Completes the futures that users see. It grows, so a blocked callback delays no other writer. */
    static final CallbackPool POOL = new CallbackPool(new ThreadPoolExecutor(0, Integer.MAX_VALUE, 1, TimeUnit.SECONDS,
            new SynchronousQueue<>(), task -> daemon("inkfast-callbacks", task)));

    private Threads() {}

    /** Returns a daemon thread that is not started, and inherits no thread-local values. */
    static Thread daemon(String name, Runnable task) {
        Thread thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        return thread;
    }

    /** Returns whether a thread, which may be null, is known to wait for a lock that the current thread owns. */
    static boolean needsLockOfCurrent(Thread thread) {
        if (thread == null || thread.getState() == Thread.State.RUNNABLE) {
            return false;
        }
        try {
            var info = ManagementFactory.getThreadMXBean().getThreadInfo(thread.threadId());
            return info != null && info.getLockOwnerId() == Thread.currentThread().threadId();
        } catch (NoClassDefFoundError unavailable) {
            return false;
        }
    }

    /** Waits interruptibly until a future is done in any way. Returns false after the timeout. */
    static boolean await(Future<?> future, long nanos) {
        try {
            if (nanos == FOREVER) {
                future.get();
            } else {
                future.get(nanos, TimeUnit.NANOSECONDS);
            }
            return true;
        } catch (ExecutionException | CancellationException done) {
            return true;
        } catch (TimeoutException pending) {
            return false;
        } catch (InterruptedException interrupt) {
            throw UncheckedInterruptedException.restoring(interrupt);
        }
    }
}
