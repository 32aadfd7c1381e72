package io.inkfast;

import java.time.Instant;
import java.util.List;

/** A confirmed record of a log. */
public final class LogRecord {
    private final Item item;

    LogRecord(Item item) {
        this.item = item;
    }

    /** Returns the position in the log, counted from 0. */
    public long position() {
        return item.position();
    }

    /** Returns the epoch of the record's writer. */
    public long epoch() {
        return item.epoch();
    }

    /** Returns when the record was written, by the writer's clock. Times never decrease within a log. */
    public Instant time() {
        return Instant.ofEpochMilli(item.time());
    }

    /** Returns the payload. Each call returns the same array. */
    public byte[] bytes() {
        return item.bytes();
    }

    /**
     * Returns the commands that {@link LogWriter#appendCommands} or Rust's {@code BatchWriter} packed into the record.
     *
     * @throws InkfastException.Invalid if the record is not exactly such a batch
     */
    public List<byte[]> commands() {
        List<byte[]> commands = Batch.decode(bytes());
        if (commands.isEmpty()) {
            throw new InkfastException.Invalid("record " + position() + " is not a batch of commands");
        }
        return commands;
    }

    @Override
    public String toString() {
        return "LogRecord[position=" + position() + ", epoch=" + epoch() + ", " + bytes().length + " bytes]";
    }
}
