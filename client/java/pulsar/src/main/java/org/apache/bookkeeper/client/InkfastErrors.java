package org.apache.bookkeeper.client;

import io.inkfast.InkfastException;
import io.inkfast.pulsar.ClaimException;
import io.inkfast.pulsar.ForeignLedgerException;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.bookkeeper.client.BKException.Code;
import org.apache.pulsar.metadata.api.MetadataStoreException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Translates errors into BookKeeper's codes.
 *
 * <p>Pulsar takes the codes for a missing ledger or entry as proof: it forgets the ledger, or may skip the entry. So no
 * error that may pass gets one of them.
 */
final class InkfastErrors {
    private static final Logger LOG = LoggerFactory.getLogger(InkfastBookKeeper.class);
    private static final long WARNING_INTERVAL_NANOS = TimeUnit.SECONDS.toNanos(1);
    /** When each code last caused a warning. */
    private static final Map<Integer, Long> WARNED_AT = new HashMap<>();

    /** Receives a code, and a result that is null after an error. */
    interface Callback<T> {
        void complete(int code, T result);
    }

    private InkfastErrors() {}

    /** Converts an error, and logs its message, for which BookKeeper's exceptions have no room. */
    static BKException convert(Throwable wrapped, boolean isClientClosed) {
        Throwable error = cause(wrapped);
        if (error instanceof BKException converted) {
            return converted;
        }
        int code = isClientClosed ? Code.ClientClosedException : code(error);
        if (code == Code.UnexpectedConditionException) {
            LOG.error("An operation on Inkfast has failed", error);
        } else if (code != Code.ClientClosedException && !(error instanceof InkfastException.NotFound)) {
            warn(code, error);
        }
        BKException converted = BKException.create(code);
        converted.addSuppressed(error);
        return converted;
    }

    /** Logs at most one warning per code and second, because Pulsar repeats its operations often during an outage. */
    static synchronized void warn(int code, Throwable error) {
        long now = System.nanoTime();
        Long previous = WARNED_AT.get(code);
        if (previous == null || now - previous >= WARNING_INTERVAL_NANOS) {
            WARNED_AT.put(code, now);
            LOG.warn("An operation on Inkfast has failed: {}", error.getMessage());
        }
    }

    static Throwable cause(Throwable error) {
        return error instanceof CompletionException && error.getCause() != null ? cause(error.getCause()) : error;
    }

    private static int code(Throwable error) {
        if (error instanceof InkfastException.Fenced) {
            return Code.LedgerFencedException;
        } else if (error instanceof InkfastException.BeyondEnd || error instanceof InkfastException.EntriesLost) {
            return Code.NoSuchEntryException;
        } else if (error instanceof InkfastException.NotFound) {
            return Code.NoSuchLedgerExistsOnMetadataServerException;
        } else if (error instanceof InkfastException.NotConfirmed) {
            return Code.ReadException;
        } else if (error instanceof InkfastException.TimedOut) {
            return Code.TimeoutException;
        } else if (error instanceof InkfastException.Unavailable || error instanceof InkfastException.WriterEnded) {
            return Code.NotEnoughBookiesException;
        } else if (error instanceof InkfastException.Closed) {
            return Code.LedgerClosedException;
        } else if (error instanceof InkfastException.Denied || error instanceof ForeignLedgerException) {
            return Code.UnauthorizedAccessException;
        } else if (error instanceof ClaimException || error instanceof MetadataStoreException
                || error instanceof TimeoutException) {
            // These come from the claim in Pulsar's metadata store.
            return Code.MetaStoreException;
        } else if (error instanceof InkfastException.Internal) {
            return Code.UnexpectedConditionException;
        } else if (error instanceof InkfastException.Invalid || error instanceof IllegalArgumentException) {
            return Code.IncorrectParameterException;
        }
        return Code.UnexpectedConditionException;
    }

    /**
     * Passes on the error of a creation. Pulsar 4.0.7 reports its own deadline for a creation with the code of a timeout,
     * and would process a late result with that code a second time.
     */
    static <T> CompletableFuture<T> withoutTimeout(Throwable wrapped) {
        Throwable error = cause(wrapped);
        int code = error instanceof BKException converted ? converted.getCode() : code(error);
        if (code != Code.TimeoutException) {
            return CompletableFuture.failedFuture(error);
        }
        warn(Code.MetaStoreException, error);
        return failed(Code.MetaStoreException);
    }

    static <T> CompletableFuture<T> failed(int code) {
        return CompletableFuture.failedFuture(BKException.create(code));
    }

    /**
     * Passes the outcome of {@link InkfastBookKeeper#call} to a callback. That never runs inside the call that has
     * started the operation, whose caller may hold a lock.
     */
    static <T> void report(Executor thread, CompletableFuture<T> result, Callback<T> callback) {
        result.whenCompleteAsync((value, error) ->
                complete(callback, error == null ? Code.OK : convert(error, false).getCode(), value), thread);
    }

    /** Runs a callback, whose exception must not keep later ones from running. */
    static <T> void complete(Callback<T> callback, int code, T result) {
        try {
            callback.complete(code, result);
        } catch (RuntimeException | Error thrown) {
            LOG.error("A callback has failed", thrown);
        }
    }
}
