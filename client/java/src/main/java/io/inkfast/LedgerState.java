package io.inkfast;

/** The state of a ledger. It moves from open to closed, either directly or through recovery, and never back. */
public enum LedgerState {
    /** The ledger's writer may append, unless it has crashed or failed. */
    OPEN,
    /** A client has begun to recover the ledger. Its writer can no longer close it. */
    IN_RECOVERY,
    /** The ledger is immutable: its last entry never changes. */
    CLOSED;

    static LedgerState of(long state) {
        return switch ((int) state) {
            case Native.LEDGER_OPEN -> OPEN;
            case Native.LEDGER_IN_RECOVERY -> IN_RECOVERY;
            case Native.LEDGER_CLOSED -> CLOSED;
            default -> throw new InkfastException.Internal("the native library returned the ledger state " + state);
        };
    }
}
