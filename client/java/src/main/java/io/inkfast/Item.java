package io.inkfast;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;

/** An item of a native reader. An absent number is -1, and absent bytes are null. */
record Item(long position, long epoch, long time, byte[] bytes) {
    /** Takes up to a size of items from a reader. */
    static ByteBuffer take(long reader, long size) {
        byte[] items = new byte[Math.toIntExact(size)];
        long taken = Native.inkfast_take(reader, items, size);
        if (taken < 0) {
            throw InkfastException.ofCode((int) -taken);
        }
        return ByteBuffer.wrap(items, 0, (int) taken).order(ByteOrder.LITTLE_ENDIAN);
    }

    /** Removes the first of the items that {@link #take} has returned. */
    static Item next(ByteBuffer items) {
        long position = items.getLong();
        long epoch = items.getLong();
        long time = items.getLong();
        int length = items.getInt();
        byte[] bytes = null;
        if (length != -1) {
            bytes = new byte[length];
            items.get(bytes);
        }
        return new Item(position, epoch, time, bytes);
    }
}
