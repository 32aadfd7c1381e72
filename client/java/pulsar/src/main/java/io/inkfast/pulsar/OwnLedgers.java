package io.inkfast.pulsar;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.inkfast.BookieInfo;
import io.inkfast.Client;
import io.inkfast.InkfastException;
import io.inkfast.LedgerMetadata;
import io.inkfast.LedgerOptions;
import io.inkfast.LedgerReader;
import io.inkfast.LedgerState;
import io.inkfast.LedgerWriter;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.LongFunction;
import org.apache.bookkeeper.client.BKException;

/**
 * The only way from the broker to Inkfast. It reads, fences and deletes only ledgers that are in the {@link Claim}'s
 * namespace and range, and carry nobody else's custom metadata. A cluster never reuses a ledger's id, so one check
 * suffices.
 */
public final class OwnLedgers implements AutoCloseable {
    /** The key of the claim's id in a ledger's custom metadata. */
    private static final String CLAIM_KEY = "pulsar/inkfast-claim";
    /** No cluster reaches the highest ledger id, so the metastore responds to its lookup without reading much. */
    private static final long UNUSED_ID = (1L << 53) - 1;

    private final Client client;
    private final StoredClaim stored;
    private final Claim claim;
    private final boolean survivesRackLoss;

    /** Takes over a client, which must be connected to the claim's cluster. */
    public OwnLedgers(Client client, StoredClaim stored, boolean survivesRackLoss) {
        this.client = client;
        this.stored = stored;
        this.survivesRackLoss = survivesRackLoss;
        claim = stored.initial();
        claim.requireLocation(client.clusterId(), claim.namespace());
    }

    /** Returns the claim under which these ledgers are used. */
    public StoredClaim claim() {
        return stored;
    }

    /** Returns the custom metadata that the broker has given a ledger. */
    public static Map<String, byte[]> customMetadata(LedgerMetadata metadata) {
        Map<String, byte[]> custom = new HashMap<>(metadata.customMetadata());
        custom.remove(CLAIM_KEY);
        return custom;
    }

    /** Creates a ledger in the namespace. It is deleted again unless the claim admits it, and then {@code record} succeeds. */
    public CompletableFuture<LedgerWriter> create(LedgerOptions options, LongFunction<CompletableFuture<?>> record) {
        Map<String, byte[]> custom = new HashMap<>(options.customMetadata());
        custom.put(CLAIM_KEY, claim.id().getBytes(UTF_8));
        LedgerOptions own =
                options.withNamespace(claim.namespace()).withCustomMetadata(custom).withSurviveRackLoss(survivesRackLoss);
        return client.createLedgerAsync(own).thenCompose(writer -> stored.update(current -> current.admitting(writer.id()))
                .thenCompose(admitted -> record.apply(writer.id()))
                .thenApply(recorded -> writer)
                .exceptionallyCompose(error -> discard(writer, error)));
    }

    private CompletableFuture<LedgerWriter> discard(LedgerWriter writer, Throwable reason) {
        writer.abort();
        // If the deletion fails too, only an empty ledger remains.
        return client.deleteLedgerAsync(writer.id()).handle((deleted, error) -> reason)
                .thenCompose(CompletableFuture::failedFuture);
    }

    /** Opens a ledger without fencing it. The future fails with {@link ForeignLedgerException} for another's ledger. */
    public CompletableFuture<LedgerReader> open(long id) {
        if (claim.home(id) != Claim.Home.INKFAST) {
            return reportMissing(id);
        }
        return client.openLedgerAsync(id).thenApply(reader -> {
            if (!isOwn(reader.metadata())) {
                reader.close();
                throw new ForeignLedgerException(id);
            }
            return reader;
        }).exceptionallyCompose(error -> error.getCause() instanceof InkfastException.NotFound
                ? reportMissing(id)
                : CompletableFuture.failedFuture(error));
    }

    /** Pulsar forgets a missing ledger. So this first makes sure that no other store has become responsible for it. */
    private <T> CompletableFuture<T> reportMissing(long id) {
        return stored.current().thenCompose(current -> CompletableFuture.failedFuture(current.home(id) == Claim.Home.BOOKKEEPER
                ? new ClaimException("ledger " + id + " is in BookKeeper, which this client does not use")
                : new BKException.BKNoSuchLedgerExistsOnMetadataServerException()));
    }

    private boolean isOwn(LedgerMetadata metadata) {
        // A recovery of the metastore keeps the namespace of a very new ledger, but not its custom metadata.
        return metadata.namespace().equals(claim.namespace()) && metadata.log().isEmpty()
                && (metadata.customMetadata().isEmpty() || carries(metadata, claim));
    }

    private static boolean carries(LedgerMetadata metadata, Claim claim) {
        return Arrays.equals(metadata.customMetadata().get(CLAIM_KEY), claim.id().getBytes(UTF_8));
    }

    /** Returns whether a client's cluster has a ledger that was created under a claim. It blocks. */
    static boolean existIn(Client client, Claim claim) {
        for (long id : client.listLedgers(claim.namespace())) {
            try (LedgerReader reader = client.openLedger(id)) {
                if (carries(reader.metadata(), claim)) {
                    return true;
                }
            } catch (InkfastException.NotFound deleted) {
                // Another broker has deleted the ledger since it was listed.
            }
        }
        return false;
    }

    /** Like {@link #open}, but fences the writer and closes the ledger. */
    public CompletableFuture<LedgerReader> recover(long id) {
        return open(id).thenCompose(reader -> {
            if (reader.metadata().state() == LedgerState.CLOSED) {
                return CompletableFuture.completedFuture(reader);
            }
            reader.close();
            return client.recoverLedgerAsync(id);
        });
    }

    /** Reads a ledger's metadata, and fails like {@link #open}. */
    public CompletableFuture<LedgerMetadata> metadata(long id) {
        return open(id).thenApply(reader -> {
            try (reader) {
                return reader.metadata();
            }
        });
    }

    /** Deletes a ledger, and fails like {@link #open}. */
    public CompletableFuture<Void> delete(long id) {
        return metadata(id).thenCompose(own -> client.deleteLedgerAsync(id));
    }

    /** Lists the cluster's bookies. */
    public CompletableFuture<List<BookieInfo>> bookies() {
        return client.listBookiesAsync();
    }

    /** Returns whether the metastore responds, even if with a refusal. The future does not fail. */
    public CompletableFuture<Boolean> probeMetastore() {
        return client.openLedgerAsync(UNUSED_ID).handle((reader, error) ->
                !(error instanceof InkfastException.Unavailable || error instanceof InkfastException.TimedOut));
    }

    /** Returns the metrics of all clients in the process, in Prometheus format. */
    String metrics() {
        return client.metrics();
    }

    @Override
    public void close() {
        client.close();
    }
}
