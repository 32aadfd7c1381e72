package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.TreeMap;

/** A named sequence of records, with positions from 0 and at most one writer. Returned by {@link Client#log}. */
public final class Log {
    /** Whether a record is in the log. Returned by {@link Log#outcome}. */
    public enum Outcome {
        /** Treat the append as confirmed. */
        IN_LOG,
        /** The record is not in the log, and never will be. */
        NOT_IN_LOG,
        /** Take over, or wait until another client has, and ask again. */
        UNDECIDED,
        /** The position was trimmed, so the outcome can no longer be determined. */
        TRIMMED
    }

    /** Where a consumer starts if its cursor does not exist. */
    public enum Start {
        /** At the first record that has not been trimmed. */
        BEGINNING,
        /** At the next record that is written. */
        END
    }

    final Handle client;
    /** The name in UTF-8. */
    final byte[] log;
    private final String name;

    Log(Handle client, String name) {
        this.client = client;
        this.name = name;
        log = name.getBytes(UTF_8);
    }

    /** Returns the name. */
    public String name() {
        return name;
    }

    /** Prepares a takeover, which creates the log if necessary, and fences its previous writer. */
    public TakeOver takeOver() {
        return new TakeOver(this, false, Options.NONE);
    }

    /**
     * Prepares a takeover that first waits until no writer has an announcement, and retries while servers are
     * unavailable. It cannot have the condition {@link TakeOver#after}. Once it has seen the log, it throws
     * {@link InkfastException.LogDeleted} if that is deleted.
     */
    public TakeOver campaign(byte[] announcement) {
        return new TakeOver(this, true, Options.NONE).announce(announcement);
    }

    /**
     * Reads all confirmed records that have not been trimmed. After a writer's crash, it may end with
     * {@link InkfastException.Incomplete} until a takeover.
     */
    public LogIterator<LogRecord> read() {
        return records(Options.NONE);
    }

    /** Reads the confirmed records from a position on. */
    public LogIterator<LogRecord> read(long from) {
        return records(Options.NONE.with("from", from));
    }

    /** Reads the confirmed records from a position up to an exclusive end. */
    public LogIterator<LogRecord> read(long from, long to) {
        return records(Options.NONE.with("from", from).with("to", to));
    }

    /** Reads the confirmed records that have not been trimmed, up to an exclusive end. */
    public LogIterator<LogRecord> readBefore(long to) {
        return records(Options.NONE.with("to", to));
    }

    /** Reads from a position on, and waits for more records, across takeovers, until the log is sealed. */
    public LogIterator<LogRecord> tail(long from) {
        return records(Options.NONE.with("from", from).with("follow", true));
    }

    /** Like {@link #tail}, from the end that the log has when the iterator is first used. */
    public LogIterator<LogRecord> tailNew() {
        return records(Options.NONE.with("only_new", true));
    }

    private LogIterator<LogRecord> records(Options options) {
        long reader = client.number(id -> options.pass(it -> Native.inkfast_read(id, log, log.length, it)), "reader");
        return new LogIterator<>(new Handle(reader, client), LogRecord::new);
    }

    /** Returns the log's current writer, and then each change. */
    public LogIterator<Leader> leaders() {
        long reader = client.number(id -> Native.inkfast_leaders(id, log, log.length), "reader");
        return new LogIterator<>(new Handle(reader, client), Leader::new);
    }

    /** Follows the log from a cursor on, which is created if necessary. */
    public LogConsumer consumer(String cursor, Start start) {
        byte[] key = Objects.requireNonNull(cursor, "cursor").getBytes(UTF_8);
        Options options = Options.NONE.with("at_end", Objects.requireNonNull(start, "start") == Start.END);
        return client.call(
                id -> options.pass(it -> Native.inkfast_consumer(id, log, log.length, key, key.length, it)),
                it -> new LogConsumer(new Handle(it.number("reader"), client), it.number("position")));
    }

    /** Describes the log. */
    public LogInfo info() {
        return client.call(id -> Native.inkfast_info(id, log, log.length), Results::info);
    }

    /** Returns the first position that has not been trimmed. */
    public long first() {
        return client.number(id -> Native.inkfast_first(id, log, log.length), "first");
    }

    /** Returns the position of the next record. Throws {@link InkfastException.Incomplete} like a read. */
    public long end() {
        return client.number(id -> Native.inkfast_end(id, log, log.length), "end");
    }

    /**
     * Returns the last record that has not been trimmed, or none if there is no such record. Call it after a takeover.
     * Before, it throws {@link InkfastException.Incomplete} like a read.
     */
    public Optional<LogRecord> last() {
        return client.call(id -> Native.inkfast_last(id, log, log.length), Results::last);
    }

    /** Waits until the log exists. */
    public void awaitCreated() {
        client.run(id -> Native.inkfast_created(id, log, log.length));
    }

    /** Returns the position of the first record written at or after a time. */
    public long positionAt(Instant time) {
        long micros = Arguments.unixMicros(time);
        return client.number(id -> Native.inkfast_position_at_us(id, log, log.length, micros), "position");
    }

    /** Looks up the record that the writer with an epoch has appended at a position. */
    public Outcome outcome(long epoch, long position) {
        Arguments.natural(epoch, "epoch");
        Arguments.natural(position, "position");
        long outcome = client.number(id -> Native.inkfast_outcome(id, log, log.length, epoch, position), "outcome");
        return switch ((int) outcome) {
            case Native.OUTCOME_IN_LOG -> Outcome.IN_LOG;
            case Native.OUTCOME_NOT_IN_LOG -> Outcome.NOT_IN_LOG;
            case Native.OUTCOME_TRIMMED -> Outcome.TRIMMED;
            default -> Outcome.UNDECIDED;
        };
    }

    /**
     * Deletes the whole segments before a position, and returns the first remaining position. Keeps what a cursor or
     * the archiver of the log's policy has not passed.
     */
    public long trim(long before) {
        Arguments.natural(before, "before");
        return client.number(id -> Native.inkfast_trim(id, log, log.length, before), "first");
    }

    /** The same as {@link #trim}. */
    public long trimConsumed(long before) {
        return trim(before);
    }

    /** Like {@link #trim}, whatever the cursors and the archiver need. */
    public long trimForced(long before) {
        Arguments.natural(before, "before");
        return client.number(id -> Native.inkfast_trim_forced(id, log, log.length, before), "first");
    }

    /** Like {@link #trim}, for the segments whose records are all older than a time. */
    public long trimOlder(Instant time) {
        long micros = Arguments.unixMicros(time);
        return client.number(id -> Native.inkfast_trim_older_us(id, log, log.length, micros), "first");
    }

    /** Ends the current segment, so that it can be trimmed. Returns the start of the next. The writer continues. */
    public long roll() {
        return client.number(id -> Native.inkfast_roll(id, log, log.length), "position");
    }

    /** Ends the log permanently, and fences its writer. Returns its end. */
    public long seal() {
        return client.number(id -> Native.inkfast_seal(id, log, log.length), "end");
    }

    /** Deletes the log with its records and cursors, and fences its writer. */
    public void delete() {
        client.run(id -> Native.inkfast_delete(id, log, log.length));
    }

    /** Returns the stored options. */
    public LogOptions options() {
        return client.call(id -> Native.inkfast_get_options(id, log, log.length), LogOptions::of);
    }

    /** Changes the options for later takeovers. Those that are not set in the argument keep their stored values. */
    public void setOptions(LogOptions options) {
        Options named = options.addTo(Options.NONE);
        client.run(id -> named.pass(it -> Native.inkfast_set_options(id, log, log.length, it)));
    }

    /** Returns the retention policy. */
    public Retention retention() {
        return client.call(id -> Native.inkfast_retention(id, log, log.length), Retention::of);
    }

    /** Changes the settings of the retention policy that are set in the argument. */
    public void setRetention(Retention retention) {
        Options named = retention.toOptions();
        client.run(id -> named.pass(it -> Native.inkfast_set_retention(id, log, log.length, it)));
    }

    /** Returns the values that applications have stored with the log. */
    public LogProperties properties() {
        return client.call(id -> Native.inkfast_properties(id, log, log.length), LogProperties::of);
    }

    /**
     * Replaces the properties, and returns them as they are stored now.
     *
     * @throws InkfastException.PropertiesChanged if they have changed since the argument was read
     */
    public LogProperties setProperties(LogProperties properties) {
        Options values = properties.toOptions();
        return properties.atVersion(client.number(id -> values.pass(it ->
                Native.inkfast_set_properties(id, log, log.length, properties.logId, properties.version, it)),
                "version"));
    }

    /** Returns the cursor with a name, which need not exist. Sends no request. */
    public Cursor cursor(String cursor) {
        return new Cursor(this, Objects.requireNonNull(cursor, "cursor").getBytes(UTF_8));
    }

    /** Returns the positions of all cursors, sorted by name. */
    public Map<String, Long> cursors() {
        return client.call(id -> Native.inkfast_cursors(id, log, log.length), result -> {
            Map<String, Long> cursors = new TreeMap<>();
            List<String> names = result.texts("names");
            for (int index = 0; index < names.size(); index++) {
                cursors.put(names.get(index), result.number("positions", index));
            }
            return Collections.unmodifiableMap(cursors);
        });
    }

    @Override
    public String toString() {
        return "Log[" + name + "]";
    }
}
