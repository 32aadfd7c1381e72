package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger;
import java.lang.System.Logger.Level;
import java.nio.ByteBuffer;

/** Forwards the native library's log messages to the logger "io.inkfast". */
final class Events implements Runnable {
    static final Logger LOGGER = System.getLogger("io.inkfast");

    private final long reader;
    private final long subscription;

    Events() {
        try (Call opened = new Call(Native.inkfast_events(Native.LEVEL_INFO))) {
            opened.check();
            reader = opened.number("reader");
            subscription = opened.number("subscription");
        }
    }

    @Override
    public void run() {
        try {
            for (long size; (size = awaitItems()) > 0; ) {
                for (ByteBuffer items = Item.take(reader, size); items.hasRemaining(); ) {
                    Item event = Item.next(items);
                    LOGGER.log(level(event.position()), new String(event.bytes(), UTF_8));
                }
            }
        } finally {
            Native.inkfast_free(reader);
        }
    }

    /** Lets {@link #run} return after the messages so far. */
    void stop() {
        Native.inkfast_free(subscription);
    }

    private long awaitItems() {
        try (Call ready = new Call(Native.inkfast_ready(reader))) {
            Native.inkfast_wait(ready.id(), -1);
            ready.check();
            return ready.number("size");
        }
    }

    private static Level level(long level) {
        return level == Native.LEVEL_ERROR ? Level.ERROR : level == Native.LEVEL_WARN ? Level.WARNING : Level.INFO;
    }
}
