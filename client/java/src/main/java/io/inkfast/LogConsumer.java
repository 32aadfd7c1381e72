package io.inkfast;

import java.util.concurrent.CompletableFuture;

/**
 * Follows a log from a {@link Cursor} on, across takeovers and outages, until the log is sealed.
 *
 * <p>Delivery is at least once: the next consumer with this cursor gets the records since the last commit again.
 * Closing a consumer does not commit.
 */
public final class LogConsumer extends LogIterator<LogRecord> {
    LogConsumer(Handle handle, long position) {
        super(handle, LogRecord::new, position);
    }

    /** Returns the position after the last record that the consumer has returned. */
    public long position() {
        return prefetch.position();
    }

    /**
     * Stores the {@link #position} in the cursor. It is safe to retry.
     *
     * @throws InkfastException.CursorMoved if someone else has moved the cursor
     */
    public void commit() {
        commitAt(position());
    }

    /** Like {@link #commit}, but stores the position after the last record that you have processed. */
    public void commitAt(long position) {
        Arguments.natural(position, "position");
        handle.run(id -> Native.inkfast_commit(id, position));
    }

    /** Like {@link #commit}, without blocking. */
    public CompletableFuture<Void> commitAsync() {
        return commitAtAsync(position());
    }

    /** Like {@link #commitAt}, without blocking. Of concurrent commits, the last one prevails. */
    public CompletableFuture<Void> commitAtAsync(long position) {
        Arguments.natural(position, "position");
        return handle.callAsync(id -> Native.inkfast_commit(id, position), result -> null);
    }

    /** Continues at another position. The cursor moves with the next commit. Never blocks. */
    public void seek(long position) {
        prefetch.seek(Arguments.natural(position, "position"));
    }

    /** Returns the number of positions between the {@link #position} and the end of the log. */
    public long lag() {
        long position = position();
        return handle.number(id -> Native.inkfast_lag(id, position), "lag");
    }

    /** Like {@link #lag}, but counts records: it leaves out gaps and trimmed positions. */
    public long recordsBehind() {
        long position = position();
        return handle.number(id -> Native.inkfast_records_behind(id, position), "records");
    }
}
