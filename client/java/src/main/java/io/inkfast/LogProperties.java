package io.inkfast;

import java.util.Collections;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;

/**
 * The properties of a log as {@link Log#properties} has read them, with changes for {@link Log#setProperties}.
 * Immutable. They have at most 16 KiB, including the names, and ACLs do not keep them secret.
 */
public final class LogProperties {
    final long logId;
    final long version;
    private final SortedMap<String, byte[]> values;

    private LogProperties(long logId, long version, SortedMap<String, byte[]> values) {
        this.logId = logId;
        this.version = version;
        this.values = values;
    }

    static LogProperties of(Call result) {
        return new LogProperties(result.number("log_id"), result.number("version"), result.map("names", "values"));
    }

    /** Returns the names, sorted. */
    public Set<String> names() {
        return Collections.unmodifiableSet(values.keySet());
    }

    /** Returns a copy of a value. */
    public Optional<byte[]> get(String name) {
        return Optional.ofNullable(values.get(name)).map(byte[]::clone);
    }

    /** Adds or replaces a value. */
    public LogProperties with(String name, byte[] value) {
        var changed = new TreeMap<>(values);
        changed.put(Objects.requireNonNull(name, "name"), Objects.requireNonNull(value, "value").clone());
        return new LogProperties(logId, version, changed);
    }

    /** Removes a value, if it exists. */
    public LogProperties without(String name) {
        var changed = new TreeMap<>(values);
        changed.remove(name);
        return new LogProperties(logId, version, changed);
    }

    LogProperties atVersion(long stored) {
        return new LogProperties(logId, stored, values);
    }

    Options toOptions() {
        if (values.keySet().stream().anyMatch(name -> name.indexOf(0) >= 0)) {
            throw new IllegalArgumentException("the name of a property must not contain a NUL");
        }
        return Options.of(values);
    }

    @Override
    public String toString() {
        return "LogProperties" + values.keySet();
    }
}
