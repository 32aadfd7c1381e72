package io.inkfast.pulsar;

/** Refuses a start, a step or an operation that the {@link Claim} does not permit. The message says what to do. */
public final class ClaimException extends IllegalStateException {
    private static final long serialVersionUID = 1;

    /** Creates a refusal. */
    public ClaimException(String message) {
        super(message);
    }
}
