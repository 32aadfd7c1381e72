package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger;
import java.lang.System.Logger.Level;
import java.nio.ByteBuffer;

/** Forwards the native library's log messages to the logger "io.inkfast", on one daemon thread for the process. */
final class Events {
    private static boolean isStarted;

    private Events() {}

    static synchronized void start() {
        if (isStarted) {
            return;
        }
        try (Call opened = new Call(Native.inkfast_events(Native.LEVEL_INFO))) {
            opened.check();
            long reader = opened.number("reader");
            Threads.daemon("inkfast-events", () -> forward(reader)).start();
            isStarted = true;
        }
    }

    private static void forward(long reader) {
        Logger logger = System.getLogger("io.inkfast");
        for (long size; (size = awaitItems(reader)) > 0; ) {
            for (ByteBuffer items = Item.take(reader, size); items.hasRemaining(); ) {
                Item event = Item.next(items);
                logger.log(level(event.position()), new String(event.bytes(), UTF_8));
            }
        }
    }

    private static long awaitItems(long reader) {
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
