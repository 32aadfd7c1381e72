package io.inkfast;

import java.util.ArrayDeque;
import java.util.Queue;

/**
 * A writer's appends until their futures are completed. Records are confirmed in order, so one native call for the
 * oldest append serves all. That call keeps the writer reachable.
 */
final class Confirmations {
    private final Handle writer;
    private final long epoch;
    /** The appends without an outcome, in the order of their positions. */
    private final Queue<Append> pending = new ArrayDeque<>();
    /** The appends with an outcome whose futures are not completed, in the same order. */
    private Queue<Append> settled = new ArrayDeque<>();
    private boolean isAsking;
    private boolean isDelivering;

    Confirmations(Handle writer, long epoch) {
        this.writer = writer;
        this.epoch = epoch;
    }

    /** Adds an append. The caller must have held this object's monitor since before it got the position. */
    synchronized Append add(long position) {
        var append = new Append(position);
        pending.add(append);
        if (!isAsking) {
            askForOldest();
        }
        return append;
    }

    /** Confirms the appends before a position, and returns it. */
    synchronized long confirmBefore(long end) {
        settleBefore(end, null);
        return end;
    }

    private void askForOldest() {
        isAsking = !pending.isEmpty();
        if (isAsking) {
            long position = pending.element().position();
            Call call = new Call(Native.inkfast_confirmed(writer.id, position));
            writer.dispatcher.watch(call, () -> onFinished(call, position));
        }
    }

    private void onFinished(Call call, long position) {
        InkfastException error;
        long end;
        try (call) {
            error = call.code() == Native.BAD_HANDLE ? InkfastException.unknown(epoch, position) : call.error();
            // An error applies to one position only: the outcomes of the later ones can differ.
            end = error == null ? call.number("end") : position + 1;
        }
        synchronized (this) {
            settleBefore(end, error);
            askForOldest();
        }
    }

    private void settleBefore(long end, InkfastException error) {
        while (!pending.isEmpty() && pending.element().position() < end) {
            Append append = pending.remove();
            append.settle(error);
            settled.add(append);
        }
        if (!isDelivering && !settled.isEmpty()) {
            Threads.CALLBACKS.execute(this::deliver);
            isDelivering = true;
        }
    }

    private void deliver() {
        for (Queue<Append> batch; (batch = takeSettled()) != null; ) {
            batch.forEach(Append::deliver);
        }
    }

    /** Returns null if there is nothing more to deliver. */
    private synchronized Queue<Append> takeSettled() {
        isDelivering = !settled.isEmpty();
        if (!isDelivering) {
            return null;
        }
        Queue<Append> batch = settled;
        settled = new ArrayDeque<>();
        return batch;
    }
}
