package io.inkfast;

import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import java.util.concurrent.TimeUnit;

/** Checks the arguments that the unsigned types of the native library cannot represent. */
final class Arguments {
    private Arguments() {}

    static long natural(long number, String name) {
        if (number < 0) {
            throw new IllegalArgumentException(name + " must not be negative: " + number);
        }
        return number;
    }

    static Duration natural(Duration duration, String name) {
        if (Objects.requireNonNull(duration, name).isNegative()) {
            throw new IllegalArgumentException(name + " must not be negative: " + duration);
        }
        return duration;
    }

    /** Converts a duration, and saturates instead of overflowing. */
    static long millis(Duration duration, String name) {
        return TimeUnit.MILLISECONDS.convert(natural(duration, name));
    }

    /** Converts a point in time to microseconds of Unix time, and saturates instead of overflowing. */
    static long unixMicros(Instant time) {
        return TimeUnit.MICROSECONDS.convert(natural(Duration.between(Instant.EPOCH, time), "the Unix time"));
    }

    /** Converts a duration, and saturates instead of overflowing. */
    static long nanos(Duration duration, String name) {
        return TimeUnit.NANOSECONDS.convert(natural(duration, name));
    }
}
