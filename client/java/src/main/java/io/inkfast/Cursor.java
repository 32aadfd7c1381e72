package io.inkfast;

/** A named position in a log, stored in the metastore. It protects unread records from retention. */
public final class Cursor {
    /** A cursor's position and version. Both are 0 if the cursor does not exist. */
    public record State(long position, long version) {}

    private final Handle client;
    private final byte[] log;
    private final byte[] name;

    Cursor(Log log, byte[] name) {
        this.client = log.client;
        this.log = log.log;
        this.name = name;
    }

    /** Reads the cursor. */
    public State get() {
        return client.call(
                id -> Native.inkfast_cursor_get(id, log, log.length, name, name.length),
                result -> new State(result.number("position"), result.number("version")));
    }

    /**
     * Moves the cursor if it still has a version. Returns the new version.
     *
     * @throws InkfastException.CursorMoved if it has another version
     */
    public long set(long position, long version) {
        Arguments.natural(position, "position");
        Arguments.natural(version, "version");
        return client.number(
                id -> Native.inkfast_cursor_set(id, log, log.length, name, name.length, position, version), "version");
    }

    /** Deletes the cursor. */
    public void delete() {
        client.run(id -> Native.inkfast_cursor_delete(id, log, log.length, name, name.length));
    }
}
