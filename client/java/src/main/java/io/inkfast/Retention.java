package io.inkfast;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A policy by which the cluster trims a log. Immutable.
 *
 * <p>A setting that no {@code with} or {@code without} method has set keeps its stored value.
 */
public final class Retention {
    private static final Retention UNLIMITED =
            new Retention(Optional.empty(), OptionalLong.empty(), false, Optional.empty(), Options.NONE);

    private final Optional<Duration> age;
    private final OptionalLong bytes;
    private final boolean ignoresCursors;
    private final Optional<String> archivedBy;
    /** The flags that were set, as the native function takes them. A value prevails over the flag that removes it. */
    private final Options flags;

    private Retention(
            Optional<Duration> age,
            OptionalLong bytes,
            boolean ignoresCursors,
            Optional<String> archivedBy,
            Options flags) {
        this.age = age;
        this.bytes = bytes;
        this.ignoresCursors = ignoresCursors;
        this.archivedBy = archivedBy;
        this.flags = flags;
    }

    /** Returns the policy that keeps all records. As it is, it removes the stored policy. */
    public static Retention unlimited() {
        return UNLIMITED;
    }

    static Retention of(Call result) {
        Retention allSet = UNLIMITED.withoutAge().withoutBytes().withoutArchiver()
                .withIgnoredCursors(result.flag("ignores_cursors"));
        return new Retention(
                result.duration("age"),
                result.optionalNumber("bytes"),
                allSet.ignoresCursors,
                result.bytes("archived_by").map(name -> new String(name, StandardCharsets.UTF_8)),
                allSet.flags);
    }

    Options toOptions() {
        Options options = age.isPresent() ? flags.with("age", age.get()) : flags;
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
        return new Retention(Optional.of(Arguments.natural(age, "age")), bytes, ignoresCursors, archivedBy, flags);
    }

    /** Removes {@link #age}. */
    public Retention withoutAge() {
        return new Retention(Optional.empty(), bytes, ignoresCursors, archivedBy, flags.with("no_age", true));
    }

    /** Sets {@link #bytes}. */
    public Retention withBytes(long bytes) {
        return new Retention(age, OptionalLong.of(Arguments.natural(bytes, "bytes")), ignoresCursors, archivedBy, flags);
    }

    /** Removes {@link #bytes}. */
    public Retention withoutBytes() {
        return new Retention(age, OptionalLong.empty(), ignoresCursors, archivedBy, flags.with("no_bytes", true));
    }

    /** Sets {@link #ignoresCursors}. */
    public Retention withIgnoredCursors(boolean ignoresCursors) {
        return new Retention(age, bytes, ignoresCursors, archivedBy, flags.with("ignores_cursors", ignoresCursors));
    }

    /** Sets {@link #archivedBy}. */
    public Retention withArchiver(String client) {
        return new Retention(age, bytes, ignoresCursors, Optional.of(client), flags);
    }

    /** Removes {@link #archivedBy}. */
    public Retention withoutArchiver() {
        return new Retention(age, bytes, ignoresCursors, Optional.empty(), flags.with("no_archived_by", true));
    }

    @Override
    public String toString() {
        return "Retention[age=" + age + ", bytes=" + bytes + ", ignoresCursors=" + ignoresCursors
                + archivedBy.map(client -> ", archivedBy=" + client).orElse("") + "]";
    }
}
