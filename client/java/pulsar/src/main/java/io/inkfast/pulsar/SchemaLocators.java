package io.inkfast.pulsar;

import static io.inkfast.pulsar.Metadata.await;

import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.UnknownFieldSet;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import org.apache.bookkeeper.client.BKException;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.BookKeeper.DigestType;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.mledger.impl.LedgerMetadataUtils;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.metadata.api.GetResult;

/**
 * Takes Pulsar's schemas from BookKeeper to Inkfast, because they never expire.
 *
 * <p>Each version of a schema is the only entry of a ledger, and a locator in Pulsar's metadata lists these ledgers. The
 * locator is edited by its field numbers, because Pulsar 4 and 5 have different classes for it.
 */
record SchemaLocators(ServiceConfiguration conf, Metadata metadata, Claim claim) {
    private static final String FOLDER = "/schemas";
    /** A locator has the latest version in one field, and all versions in another. */
    private static final int LATEST = 1;
    private static final int ALL = 2;
    /** These are fields of a version. */
    private static final int NUMBER = 1;
    private static final int POSITION = 2;
    /** This is a field of a position. */
    private static final int LEDGER = 1;

    /** Returns the ledgers in BookKeeper that a schema needs. */
    Set<Long> ledgersInBookKeeper() throws InvalidProtocolBufferException {
        Set<Long> ledgers = new TreeSet<>();
        for (String path : paths()) {
            Optional<GetResult> stored = await(metadata.read(path));
            if (stored.isPresent()) {
                ledgers.addAll(ledgersInBookKeeper(UnknownFieldSet.parseFrom(stored.get().getValue())));
            }
        }
        return ledgers;
    }

    /** Returns the paths of the locators, and of their folders, whose empty values have no versions. */
    List<String> paths() {
        return metadata.descendants(FOLDER);
    }

    private Set<Long> ledgersInBookKeeper(UnknownFieldSet locator) throws InvalidProtocolBufferException {
        Set<Long> ledgers = new TreeSet<>();
        for (int field : List.of(LATEST, ALL)) {
            for (UnknownFieldSet version : messages(locator, field)) {
                long ledger = number(messages(version, POSITION).getFirst(), LEDGER);
                if (claim.home(ledger) == Claim.Home.BOOKKEEPER) {
                    ledgers.add(ledger);
                }
            }
        }
        return ledgers;
    }

    /**
     * Copies the versions of one schema that are in BookKeeper, and returns their number. The old ledgers stay: a broker
     * may just be reading one, and would delete the whole schema if it did not find it.
     */
    int copy(String path, BookKeeper client) throws InvalidProtocolBufferException, BKException, InterruptedException {
        Optional<GetResult> stored = await(metadata.read(path));
        if (stored.isEmpty()) {
            return 0;
        }
        UnknownFieldSet locator = UnknownFieldSet.parseFrom(stored.get().getValue());
        Set<Long> originals = ledgersInBookKeeper(locator);
        if (originals.isEmpty()) {
            return 0;
        }
        // Pulsar would look for the earlier versions in a list inside the entry, which names the old ledgers.
        if (number(messages(locator, ALL).getFirst(), NUMBER) != 0) {
            throw new ClaimException("its locator lacks the first versions: delete the schema, and upload it again");
        }

        Map<Long, Long> copies = new HashMap<>();
        for (long original : originals) {
            copies.put(original, copyLedger(client, original, path.substring(FOLDER.length() + 1)));
        }
        // A schema that was deleted and created again during the copy may have the same version.
        boolean isSame = await(metadata.read(path))
                .filter(now -> Arrays.equals(now.getValue(), stored.get().getValue())).isPresent();
        byte[] edited = withLedgers(locator, copies).toByteArray();
        if (!isSame || !await(metadata.writeIf(path, edited, stored.get().getStat().getVersion()))) {
            // The copies stay, because a write that was repeated after a lost connection also ends here.
            throw new ClaimException("the schema has changed meanwhile: repeat the step");
        }
        return copies.size();
    }

    /** Returns the id of the copy, whose entries have the same ids. */
    private long copyLedger(BookKeeper client, long id, String schema) throws BKException, InterruptedException {
        byte[] password = {};
        try (LedgerHandle original = client.openLedger(id, DigestType.CRC32C, password);
                LedgerHandle copy = client.createLedger(conf.getManagedLedgerDefaultEnsembleSize(),
                        conf.getManagedLedgerDefaultWriteQuorum(), conf.getManagedLedgerDefaultAckQuorum(),
                        DigestType.CRC32C, password, LedgerMetadataUtils.buildMetadataForSchema(schema))) {
            for (long entry = 0; entry <= original.getLastAddConfirmed(); entry++) {
                copy.addEntry(original.readEntries(entry, entry).nextElement().getEntry());
            }
            return copy.getId();
        }
    }

    private static UnknownFieldSet withLedgers(UnknownFieldSet locator, Map<Long, Long> copies)
            throws InvalidProtocolBufferException {
        UnknownFieldSet.Builder edited = locator.toBuilder();
        for (int field : List.of(LATEST, ALL)) {
            edited.clearField(field);
            for (UnknownFieldSet version : messages(locator, field)) {
                UnknownFieldSet position = messages(version, POSITION).getFirst();
                long ledger = number(position, LEDGER);
                var newLedger = UnknownFieldSet.Field.newBuilder().addVarint(copies.getOrDefault(ledger, ledger)).build();
                ByteString newPosition = position.toBuilder().addField(LEDGER, newLedger).build().toByteString();
                edited.mergeLengthDelimitedField(field, version.toBuilder().clearField(POSITION)
                        .mergeLengthDelimitedField(POSITION, newPosition).build().toByteString());
            }
        }
        return edited.build();
    }

    private static List<UnknownFieldSet> messages(UnknownFieldSet parent, int field) throws InvalidProtocolBufferException {
        List<UnknownFieldSet> messages = new ArrayList<>();
        for (ByteString bytes : parent.getField(field).getLengthDelimitedList()) {
            messages.add(UnknownFieldSet.parseFrom(bytes));
        }
        return messages;
    }

    private static long number(UnknownFieldSet message, int field) {
        return message.getField(field).getVarintList().getFirst();
    }
}
