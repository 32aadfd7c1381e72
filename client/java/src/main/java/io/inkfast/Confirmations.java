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

    /** Creates the error of an append whose outcome the native writer can no longer report. */
    interface Undecided {
        /** The code is {@link Native#BAD_HANDLE} if the writer was freed, and otherwise {@link Native#INTERNAL}. */
        InkfastException error(long position, int code);
    }

    /** How many threads are blocked on an append of the writer. */
    private final AtomicInteger waiters = new AtomicInteger();
    private final Handle writer;
    /** The appends without an outcome, in the order of their positions. */
    private final Queue<Append> pending = new ArrayDeque<>();
    private final Deliveries deliveries;
    private final Undecided undecided;
    private boolean isAsking;
    /** The position after the last append. */
    private long end;

    Confirmations(Handle writer, long start, Deliveries deliveries, Undecided undecided) {
        this.writer = writer;
        this.deliveries = deliveries;
        this.undecided = undecided;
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
            int code = call.code();
            boolean hasNoOutcome = code == Native.BAD_HANDLE || code == Native.INTERNAL;
            error = hasNoOutcome ? undecided.error(position, code) : call.error();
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
