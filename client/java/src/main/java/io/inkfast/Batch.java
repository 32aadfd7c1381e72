package io.inkfast;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;

/** The format of {@code batch.proto}: each command has a tag, its length as a varint, and its bytes. */
final class Batch {
    /** Field 1, length-delimited. */
    private static final int TAG = 0x0a;
    /** The longest varint for a length within a record. */
    private static final int LENGTH_BYTES_MAX = 4;

    private Batch() {}

    static byte[] encode(List<byte[]> commands) {
        if (commands.isEmpty()) {
            throw new IllegalArgumentException("a batch needs at least one command");
        }
        var batch = new ByteArrayOutputStream();
        for (byte[] command : commands) {
            batch.write(TAG);
            int length = command.length;
            for (; length >= 0x80; length >>>= 7) {
                batch.write(length | 0x80);
            }
            batch.write(length);
            batch.writeBytes(command);
        }
        return batch.toByteArray();
    }

    /** Returns no commands unless the bytes are exactly what {@link #encode} produces. */
    static List<byte[]> decode(byte[] bytes) {
        List<byte[]> commands = new ArrayList<>();
        for (ByteBuffer batch = ByteBuffer.wrap(bytes); batch.hasRemaining(); ) {
            int length = batch.get() == TAG ? length(batch) : -1;
            if (length < 0 || length > batch.remaining()) {
                return List.of();
            }
            byte[] command = new byte[length];
            batch.get(command);
            commands.add(command);
        }
        return List.copyOf(commands);
    }

    /** Returns -1 if the varint is truncated or longer than necessary. */
    private static int length(ByteBuffer batch) {
        int length = 0;
        for (int index = 0; index < LENGTH_BYTES_MAX && batch.hasRemaining(); index++) {
            byte part = batch.get();
            length |= (part & 0x7f) << 7 * index;
            if (part >= 0) {
                return part == 0 && index > 0 ? -1 : length;
            }
        }
        return -1;
    }
}
