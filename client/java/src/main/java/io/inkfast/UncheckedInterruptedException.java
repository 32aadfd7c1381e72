package io.inkfast;

/**
 * The thread was interrupted in a blocking method. Its interrupt status is still set.
 *
 * <p>An interrupted append has appended nothing, and an interrupted read loses no record. Any other call may have
 * taken effect.
 */
public final class UncheckedInterruptedException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private UncheckedInterruptedException(InterruptedException cause) {
        super("the thread was interrupted while it waited for Inkfast", cause);
    }

    /** Restores the interrupt status of the current thread, and returns the exception to throw. */
    static UncheckedInterruptedException restoring(InterruptedException cause) {
        Thread.currentThread().interrupt();
        return new UncheckedInterruptedException(cause);
    }
}
