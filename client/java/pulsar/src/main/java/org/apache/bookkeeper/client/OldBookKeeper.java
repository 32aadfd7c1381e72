package org.apache.bookkeeper.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.inkfast.pulsar.Claim;
import io.inkfast.pulsar.ClaimException;
import java.io.IOException;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import java.util.function.LongPredicate;
import java.util.stream.Gatherers;
import java.util.stream.Stream;
import org.apache.bookkeeper.client.BKException.Code;
import org.apache.bookkeeper.client.api.DigestType;
import org.apache.bookkeeper.client.api.LedgerMetadata;
import org.apache.bookkeeper.discover.RegistrationClient;
import org.apache.bookkeeper.meta.LedgerManager;
import org.apache.bookkeeper.net.BookieId;
import org.apache.bookkeeper.versioning.Version;

/**
 * The BookKeeper cluster that Pulsar moves away from.
 *
 * <p>During the move, each ledger in Inkfast has a <em>placeholder</em> here: an empty, closed ledger with the same id, and a
 * password that no broker has. A broker without the jar then gets an error for that ledger. Without the placeholder, it
 * would take the ledger for missing, forget it, and continue the topic with a lower id. Locking such a broker out would
 * also stop BookKeeper's auto-recovery and tools, which the old ledgers still need.
 *
 * <p>The placeholder at the bound is the <em>mark</em>. It tells this cluster from another or a wiped one, in which
 * every ledger would seem to be missing. A placeholder consists only of metadata, and so needs no running bookie. But
 * BookKeeper's auditor expects an ensemble, so each copies that of the mark, which the auditor keeps up to date.
 */
public final class OldBookKeeper implements AutoCloseable {
    private static final byte[] PASSWORD = "the ledger is in Inkfast".getBytes(UTF_8);
    private static final String CLAIM_KEY = "pulsar/inkfast-claim";
    private static final long TIMEOUT_SECONDS = 60;
    /** A listing reads the metadata of this many ledgers at once. */
    private static final int READS_MAX = 500;

    final BookKeeper client;

    /** Takes over BookKeeper's real client. */
    public OldBookKeeper(BookKeeper client) {
        this.client = client;
    }

    /** Creates and deletes an empty ledger, and returns its id. All earlier ledgers have lower ones. It blocks. */
    public long issueId() throws BKException, InterruptedException {
        LedgerHandle probe = client.createLedger(1, 1, BookKeeper.DigestType.CRC32C, PASSWORD);
        probe.close();
        client.deleteLedger(probe.getId());
        return probe.getId();
    }

    /** Stores the mark of a claim. */
    public CompletableFuture<?> mark(Claim claim) {
        return runningBookies()
                .thenCompose(bookies -> addPlaceholder(claim.bookKeeperEnd(), claim, List.of(BookieId.parse(bookies.getFirst()))))
                .thenCompose(added -> requireMarked(claim));
    }

    /** Returns the claim's mark. The future fails with a {@link ClaimException} if this cluster lacks it. */
    public CompletableFuture<LedgerMetadata> requireMarked(Claim claim) {
        return find(claim.bookKeeperEnd()).thenApply(mark -> {
            if (mark.filter(it -> isPlaceholder(it.getCustomMetadata(), claim)).isEmpty()) {
                throw new ClaimException("this BookKeeper cluster lacks the ledger " + claim.bookKeeperEnd() + ", which marks "
                        + "the one that Pulsar moves away from: correct bookkeeperMetadataServiceUri");
            }
            return mark.get();
        });
    }

    CompletableFuture<?> addPlaceholder(long id, Claim claim) {
        return requireMarked(claim).thenCompose(mark -> addPlaceholder(id, claim, mark.getEnsembleAt(0)));
    }

    private CompletableFuture<?> addPlaceholder(long id, Claim claim, List<BookieId> ensemble) {
        LedgerMetadata placeholder = LedgerMetadataBuilder.create().withId(id)
                .withEnsembleSize(1).withWriteQuorumSize(1).withAckQuorumSize(1).newEnsembleEntry(0, ensemble)
                .withClosedState().withLastEntryId(LedgerHandle.INVALID_ENTRY_ID).withLength(0)
                .withDigestType(DigestType.CRC32C).withPassword(PASSWORD)
                .withCustomMetadata(Map.of(CLAIM_KEY, claim.id().getBytes(UTF_8))).build();
        return withDeadline(client.getLedgerManager().createLedgerMetadata(id, placeholder));
    }

    /** Removes a ledger if it is a placeholder. Another user of BookKeeper may have a real one with this id. */
    CompletableFuture<Void> removePlaceholder(long id, Claim claim) {
        return find(id).thenCompose(found -> found.filter(it -> isPlaceholder(it.getCustomMetadata(), claim)).isPresent()
                ? withDeadline(client.getLedgerManager().removeLedgerMetadata(id, Version.ANY))
                : CompletableFuture.completedFuture(null));
    }

    /** Removes all placeholders, and the mark. It blocks. */
    public void removePlaceholders(Claim claim) throws IOException {
        forEachBatch(id -> id >= claim.bookKeeperEnd(), ids -> {
            // A broker may remove a placeholder at the same time, and one that remains does no harm.
            CompletableFuture.allOf(ids.stream().map(id -> removePlaceholder(id, claim).exceptionally(error -> null))
                    .toArray(CompletableFuture<?>[]::new)).join();
        });
    }

    private static boolean isPlaceholder(Map<String, byte[]> custom, Claim claim) {
        return Arrays.equals(custom.get(CLAIM_KEY), claim.id().getBytes(UTF_8));
    }

    /** Passes the id and the custom metadata of each real ledger below an id to an action. It blocks. */
    public void forEachBelow(long end, BiConsumer<Long, Map<String, byte[]>> action) throws IOException {
        forEachBatch(id -> id < end, ids -> {
            Map<Long, CompletableFuture<Optional<LedgerMetadata>>> reads = new TreeMap<>();
            ids.forEach(id -> reads.put(id, find(id)));
            // A move that was begun twice has left its first mark.
            reads.forEach((id, read) -> read.join().map(LedgerMetadata::getCustomMetadata)
                    .filter(custom -> !custom.containsKey(CLAIM_KEY)).ifPresent(custom -> action.accept(id, custom)));
        });
    }

    private void forEachBatch(LongPredicate isWanted, Consumer<List<Long>> action) throws IOException {
        LedgerManager.LedgerRangeIterator ranges =
                client.getLedgerManager().getLedgerRanges(TimeUnit.SECONDS.toMillis(TIMEOUT_SECONDS));
        while (ranges.hasNext()) {
            ranges.next().getLedgers().stream().filter(isWanted::test).gather(Gatherers.windowFixed(READS_MAX)).forEach(action);
        }
    }

    private CompletableFuture<Optional<LedgerMetadata>> find(long id) {
        return withDeadline(client.getLedgerManager().readLedgerMetadata(id)).thenApply(it -> Optional.of(it.getValue()))
                .exceptionallyCompose(error -> isMissing(error)
                        ? CompletableFuture.completedFuture(Optional.empty())
                        : CompletableFuture.failedFuture(error));
    }

    static boolean isMissing(Throwable error) {
        return InkfastErrors.cause(error) instanceof BKException failure
                && (failure.getCode() == Code.NoSuchLedgerExistsOnMetadataServerException
                        || failure.getCode() == Code.NoSuchLedgerExistsException);
    }

    /** Lists the bookies that are registered. */
    public CompletableFuture<List<String>> runningBookies() {
        RegistrationClient registry = client.getMetadataClientDriver().getRegistrationClient();
        return registry.getWritableBookies().thenCombine(registry.getReadOnlyBookies(), (writable, readOnly) ->
                Stream.concat(writable.getValue().stream(), readOnly.getValue().stream()).map(Object::toString).toList());
    }

    private static <T> CompletableFuture<T> withDeadline(CompletableFuture<T> future) {
        return future.copy().orTimeout(TIMEOUT_SECONDS, TimeUnit.SECONDS);
    }

    @Override
    public void close() {
        try {
            client.close();
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        } catch (BKException error) {
            throw new IllegalStateException("cannot close BookKeeper's client", error);
        }
    }
}
