package io.inkfast;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * A writer's appends until they have their outcomes. Records are confirmed in order, so one native call for the
 * oldest append serves all. That call keeps the writer reachable.
 */
final class Confirmations {
    /** With fewer waiting threads, groups would save too little CPU time to be worth their delay. */
    static final int MANY_WAITERS = 32;

    /** How many threads are blocked on an append of the writer. */
    private final AtomicInteger waiters = new AtomicInteger();
    private final Handle writer;
    private final long epoch;
    /** The appends without an outcome, in the order of their positions. */
    private final Queue<Append> pending = new ArrayDeque<>();
    private final Deliveries deliveries;
    private boolean isAsking;
    /** The position after the last append. */
    private long end;

    Confirmations(Handle writer, long epoch, long start, Deliveries deliveries) {
        this.writer = writer;
        this.epoch = epoch;
        this.deliveries = deliveries;
        end = start;
    }

    /** Adds an append. The caller must have held this object's monitor since before it got the position. */
    synchronized Append add(long position, int length) {
        var append = new Append(position, length, waiters);
        pending.add(append);
        end = position + 1;
        if (!isAsking) {
            askForOldest();
        }
        return append;
    }

    /** Returns whether so many threads wait for appends that further records should be sent in groups. */
    boolean hasManyWaiters() {
        return waiters.get() >= MANY_WAITERS;
    }

    synchronized long end() {
        return end;
    }

    /** Confirms the appends before a position, and returns it. */
    long confirmBefore(long limit) {
        settleBefore(limit, null);
        return limit;
    }

    private synchronized void askForOldest() {
        isAsking = !pending.isEmpty();
        if (isAsking) {
            long position = pending.element().position();
            Call call = new Call(Native.inkfast_confirmed(writer.id, position));
            writer.dispatcher.watch(call, () -> onFinished(call, position));
        }
    }

    private void onFinished(Call call, long position) {
        InkfastException error;
        long limit;
        try (call) {
            boolean hasNoOutcome = call.code() == Native.BAD_HANDLE || call.code() == Native.INTERNAL;
            error = hasNoOutcome ? new InkfastException.UnknownOutcome(epoch, position) : call.error();
            // An error applies to one position only: the outcomes of the later ones can differ.
            limit = error == null ? call.number("end") : position + 1;
        }
        settleBefore(limit, error);
        askForOldest();
    }

    private void settleBefore(long limit, InkfastException error) {
        Queue<Append> settled = new ArrayDeque<>();
        try {
            synchronized (this) {
                while (!pending.isEmpty() && pending.element().position() < limit) {
                    Append append = pending.element();
                    append.settle(error);
                    settled.add(append);
                    pending.remove();
                }
                deliveries.add(settled);
            }
        } finally {
            // The monitor must be free by now, because a woken thread needs it for its next append.
            for (Append append : settled) {
                append.wakeWaiters();
            }
        }
    }
}
