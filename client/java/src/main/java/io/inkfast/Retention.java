package io.inkfast;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Optional;
import java.util.OptionalLong;

/** A policy by which the cluster trims a log. Immutable. */
public final class Retention {
    private static final Retention UNLIMITED =
            new Retention(Optional.empty(), OptionalLong.empty(), false, Optional.empty());

    private final Optional<Duration> age;
    private final OptionalLong bytes;
    private final boolean ignoresCursors;
    private final Optional<String> archivedBy;

    private Retention(Optional<Duration> age, OptionalLong bytes, boolean ignoresCursors, Optional<String> archivedBy) {
        this.age = age;
        this.bytes = bytes;
        this.ignoresCursors = ignoresCursors;
        this.archivedBy = archivedBy;
    }

    /** Returns the policy that keeps all records. */
    public static Retention unlimited() {
        return UNLIMITED;
    }

    static Retention of(Call result) {
        return new Retention(
                result.duration("age"),
                result.optionalNumber("bytes"),
                result.flag("ignores_cursors"),
                result.bytes("archived_by").map(name -> new String(name, StandardCharsets.UTF_8)));
    }

    Options toOptions() {
        Options options = Options.NONE.with("ignores_cursors", ignoresCursors);
        options = age.isPresent() ? options.with("age", age.get()) : options;
        options = archivedBy.isPresent() ? options.with("archived_by", archivedBy.get()) : options;
        return bytes.isPresent() ? options.with("bytes", bytes.getAsLong()) : options;
    }

    /** Returns the age after which records are deleted. */
    public Optional<Duration> age() {
        return age;
    }

    /** Returns the size beyond which the oldest segments are deleted. */
    public OptionalLong bytes() {
        return bytes;
    }

    /** Returns whether records are deleted even if a cursor has not passed them. */
    public boolean ignoresCursors() {
        return ignoresCursors;
    }

    /** Returns the client that must have archived a record before it is deleted. */
    public Optional<String> archivedBy() {
        return archivedBy;
    }

    /** Sets {@link #age}. */
    public Retention withAge(Duration age) {
        return new Retention(Optional.of(Arguments.natural(age, "age")), bytes, ignoresCursors, archivedBy);
    }

    /** Sets {@link #bytes}. */
    public Retention withBytes(long bytes) {
        return new Retention(age, OptionalLong.of(Arguments.natural(bytes, "bytes")), ignoresCursors, archivedBy);
    }

    /** Sets {@link #ignoresCursors}. */
    public Retention withIgnoredCursors(boolean ignoresCursors) {
        return new Retention(age, bytes, ignoresCursors, archivedBy);
    }

    /** Sets {@link #archivedBy}. */
    public Retention withArchiver(String client) {
        return new Retention(age, bytes, ignoresCursors, Optional.of(client));
    }

    @Override
    public String toString() {
        return "Retention[age=" + age + ", bytes=" + bytes + ", ignoresCursors=" + ignoresCursors
                + archivedBy.map(client -> ", archivedBy=" + client).orElse("") + "]";
    }
}
