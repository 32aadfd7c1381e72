package io.inkfast;

import java.time.Instant;

/** A confirmed entry of a ledger. */
public final class LedgerEntry {
    private final Item item;

    LedgerEntry(Item item) {
        this.item = item;
    }

    /** Returns the id of the entry in its ledger, counted from 0. */
    public long id() {
        return item.position();
    }

    /** Returns when the entry was written, by the writer's clock. */
    public Instant time() {
        return Instant.ofEpochMilli(item.time());
    }

    /** Returns the payload. Each call returns the same array. */
    public byte[] payload() {
        return item.bytes();
    }

    @Override
    public String toString() {
        return "LedgerEntry[id=" + id() + ", " + payload().length + " bytes]";
    }
}
