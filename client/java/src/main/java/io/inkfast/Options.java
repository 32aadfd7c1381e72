package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.function.LongUnaryOperator;

/** An immutable set of named options for a native function. */
final class Options {
    static final Options NONE = new Options(Map.of());

    /** Each value is a Long or a byte array. */
    private final Map<String, Object> values;

    private Options(Map<String, Object> values) {
        this.values = values;
    }

    static Options of(Map<String, byte[]> values) {
        return new Options(Map.copyOf(values));
    }

    Options with(String name, long number) {
        return put(name, Arguments.natural(number, name));
    }

    Options with(String name, boolean flag) {
        return with(name, flag ? 1 : 0);
    }

    Options with(String name, Duration duration) {
        return with(name, Arguments.millis(duration, name));
    }

    Options with(String name, byte[] bytes) {
        return put(name, Objects.requireNonNull(bytes, name).clone());
    }

    Options with(String name, String text) {
        return put(name, Objects.requireNonNull(text, name).getBytes(UTF_8));
    }

    Options withAll(Options others) {
        var all = new HashMap<>(values);
        all.putAll(others.values);
        return new Options(all);
    }

    Options without(String name) {
        var rest = new HashMap<>(values);
        rest.remove(name);
        return new Options(rest);
    }

    private Options put(String name, Object value) {
        var all = new HashMap<>(values);
        all.put(name, value);
        return new Options(all);
    }

    /** Passes the options as a handle to a function, and returns its result. */
    long pass(LongUnaryOperator function) {
        long options = Native.inkfast_options_new();
        try {
            values.forEach((name, value) -> {
                // JNA would encode a string in the charset of the platform.
                byte[] key = (name + "\0").getBytes(UTF_8);
                int code = value instanceof byte[] bytes
                        ? Native.inkfast_options_bytes(options, key, bytes, bytes.length)
                        : Native.inkfast_options_number(options, key, (Long) value);
                if (code != Native.OK) {
                    throw InkfastException.ofCode(code);
                }
            });
            return function.applyAsLong(options);
        } finally {
            Native.inkfast_free(options);
        }
    }
}
