package io.inkfast;

import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Optional;

/** Implements the results that are public as interfaces, so that later releases can add fields. */
final class Results {
    record Info(long first, long end, long epoch, String writer, Optional<byte[]> announcement,
            Instant segmentCreatedAt, long segments, long deletedSegments, long bytes, boolean isOpen,
            boolean isSealed, boolean mayBeIncomplete) implements LogInfo {}

    record Status(long end, long unconfirmedRecords, long unconfirmedBytes, Optional<Duration> oldestUnconfirmed,
            Duration latency, List<String> bookies, long missingBookies, long bookieFailures) implements WriterStatus {}

    private Results() {}

    static LogInfo info(Call result) {
        return new Info(
                result.number("first"),
                result.number("end"),
                result.number("epoch"),
                result.text("writer"),
                result.bytes("announcement"),
                Instant.ofEpochMilli(result.number("segment_created_at")),
                result.number("segments"),
                result.number("deleted_segments"),
                result.number("bytes"),
                result.flag("is_open"),
                result.flag("is_sealed"),
                result.flag("may_be_incomplete"));
    }

    static Optional<LogRecord> last(Call result) {
        return result.bytes("record").map(bytes -> new LogRecord(
                new Item(result.number("position"), result.number("epoch"), result.number("time"), bytes)));
    }

    static WriterStatus status(Call result) {
        return new Status(
                result.number("end"),
                result.number("unconfirmed_records"),
                result.number("unconfirmed_bytes"),
                result.duration("oldest_unconfirmed"),
                Duration.of(result.number("latency_us"), ChronoUnit.MICROS),
                result.texts("bookies"),
                result.number("missing_bookies"),
                result.number("bookie_failures"));
    }
}
