package io.inkfast.pulsar;

import static io.inkfast.pulsar.Fixtures.assertFailsWith;
import static io.inkfast.pulsar.Fixtures.assertRefused;
import static io.inkfast.pulsar.Fixtures.conf;
import static io.inkfast.pulsar.Fixtures.raiseIdsAsAdvised;
import static io.inkfast.pulsar.Fixtures.read;
import static io.inkfast.pulsar.Fixtures.startBroker;
import static io.inkfast.pulsar.Fixtures.step;
import static io.inkfast.pulsar.Fixtures.write;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.testng.Assert.assertEquals;
import static org.testng.Assert.assertTrue;
import static org.testng.Assert.expectThrows;

import io.inkfast.Client;
import io.inkfast.LedgerOptions;
import io.inkfast.TestCluster;
import java.io.IOException;
import java.util.List;
import java.util.Optional;
import org.apache.bookkeeper.client.BKException.Code;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;
import org.testng.annotations.AfterMethod;
import org.testng.annotations.BeforeMethod;
import org.testng.annotations.Test;

/** Pulsar's metadata outlasts its Inkfast cluster. */
@Test(timeOut = 120_000)
public final class LostClusterTest {
    private static final String REPLACE = "replace-cluster --accept-loss";
    private static final int MISSING = Code.NoSuchLedgerExistsOnMetadataServerException;

    private TestCluster lost;
    private TestCluster fresh;
    private MetadataStoreExtended store;
    private BookKeeper oldBroker;
    private long payroll;

    @BeforeMethod
    void start() throws Exception {
        lost = TestCluster.start(1);
        fresh = TestCluster.start(1);
        store = Fixtures.newStore();
        oldBroker = startBroker(conf(lost), store);
        payroll = write(oldBroker, "payroll");
        put("/managed-ledgers/public/default/persistent/payroll", "its ledgers");
    }

    @AfterMethod
    void stop() throws Exception {
        oldBroker.close();
        store.close();
        fresh.close();
        lost.close();
    }

    private void put(String path, String value) throws Exception {
        store.put(path, value.getBytes(UTF_8), Optional.empty()).get();
    }

    private List<String> claimLines() throws Exception {
        return new String(store.get(Claim.PATH).get().orElseThrow().getValue(), UTF_8).lines().toList();
    }

    private void editClusterOfClaim() throws Exception {
        try (Client client = fresh.connect()) {
            put(Claim.PATH, String.join("\n", claimLines()).replace(claimLines().get(1), client.clusterId()));
        }
    }

    public void theLedgersOfTheLostClusterAreMissingWhateverTheNewOneHas() throws Exception {
        try (Client client = fresh.connect()) {
            // These have the lost ledgers' ids, and no custom metadata that would show them to be foreign.
            for (long id = 0; id <= payroll; id++) {
                client.createLedger(LedgerOptions.defaults().withReplication(1, 1, 1).withNamespace("pulsar")).close();
            }
            assertRefused("replace-cluster", () -> startBroker(conf(fresh), store));
            assertRefused("has ledgers of this Pulsar cluster", () -> step(conf(lost), store, REPLACE));
            raiseIdsAsAdvised(fresh, () -> step(conf(fresh), store, REPLACE));
            put("/loadbalance/brokers/b1:8080", "");
            assertRefused("stop these brokers first: b1:8080", () -> step(conf(fresh), store, REPLACE));
            store.delete("/loadbalance/brokers/b1:8080", Optional.empty()).get();
            step(conf(fresh), store, REPLACE);

            try (BookKeeper broker = startBroker(conf(fresh), store)) {
                assertFailsWith(MISSING, () -> read(broker, payroll));
                assertFailsWith(MISSING, () -> broker.deleteLedger(payroll));
                assertEquals(client.openLedger(payroll).id(), payroll);
                long orders = write(broker, "orders");
                assertTrue(orders > payroll);

                // A broker that was frozen meanwhile, and still reaches the old cluster, neither forgets nor creates.
                assertFailsWith(Code.MetaStoreException, () -> read(oldBroker, orders));
                assertFailsWith(Code.MetaStoreException, () -> write(oldBroker, "late"));
                assertRefused("leads to the cluster", () -> startBroker(conf(lost), store));
            }
        }
    }

    public void anInterruptedStepStartsNoBrokerAndItsRepetitionReportsTheEarlierRetention() throws Exception {
        put("/managed-ledgers/shop/eu/persistent/__change_events", "its ledgers");
        put("/managed-ledgers/shop/us/persistent/__change_events", "its ledgers");
        raiseIdsAsAdvised(fresh, () -> step(conf(fresh), store, REPLACE));
        assertRefused("correct configurationMetadataStoreUrl", () -> step(conf(fresh), store, REPLACE));

        put("/admin/policies/shop/eu", "{\"retention_policies\":{\"retentionTimeInMinutes\":60,\"retentionSizeInMB\":5}}");
        put("/admin/policies/shop/us", "{");
        expectThrows(IOException.class, () -> step(conf(fresh), store, REPLACE));
        assertRefused("replace-cluster", () -> startBroker(conf(fresh), store));

        put("/admin/policies/shop/us", "{}");
        String output = step(conf(fresh), store, REPLACE);
        assertTrue(output.contains("shop/eu is now infinite, and was 60 minutes and 5 MB\n"), output);
        assertTrue(output.contains("shop/us is now infinite, and was the brokers' default\n"), output);
        assertTrue(output.contains("cannot parse /managed-ledgers/public/default/persistent/payroll"), output);
    }

    public void anInterruptedStepStartsNoBrokerOnEitherCluster() throws Exception {
        put("/managed-ledgers/public/default/persistent/__change_events", "its ledgers");
        raiseIdsAsAdvised(fresh, () -> step(conf(fresh), store, REPLACE));
        assertRefused("has no tenants", () -> step(conf(fresh), store, REPLACE));
        for (TestCluster cluster : List.of(lost, fresh)) {
            assertRefused("has not finished", () -> startBroker(conf(cluster), store));
        }
        put("/admin/policies/public/default", "{}");
        step(conf(fresh), store, REPLACE);
        startBroker(conf(fresh), store).close();
    }

    public void anEditedClaimStartsNoBrokerUntilTheClusterIsReplaced() throws Exception {
        editClusterOfClaim();
        assertRefused("was edited", () -> startBroker(conf(fresh), store));
        raiseIdsAsAdvised(fresh, () -> step(conf(fresh), store, REPLACE));
        step(conf(fresh), store, REPLACE);
        startBroker(conf(fresh), store).close();
    }

    public void aClaimOfTheLastReleaseNeedsNoLedgerWhileNoTopicWasLoaded() throws Exception {
        oldBroker.deleteLedger(payroll);
        put("/managed-ledgers/public/default/persistent/payroll", "");
        put(Claim.PATH, String.join("\n", claimLines().subList(0, 4)) + "\n");
        try (BookKeeper upgraded = startBroker(conf(lost), store)) {
            assertEquals(read(upgraded, write(upgraded, "orders")), "orders");
        }
    }

    public void aClaimOfTheLastReleaseIsContinuedButNotAfterAnEdit() throws Exception {
        String ofLastRelease = String.join("\n", claimLines().subList(0, 4)) + "\n";
        put(Claim.PATH, ofLastRelease);
        try (BookKeeper upgraded = startBroker(conf(lost), store)) {
            assertEquals(read(upgraded, payroll), "payroll");
            assertTrue(write(upgraded, "orders") < StoredClaim.find(new Metadata(store)).orElseThrow().initial().reservedEnd());
        }

        put(Claim.PATH, ofLastRelease);
        editClusterOfClaim();
        assertRefused("was edited", () -> startBroker(conf(fresh), store));
        assertRefused("add a number", () -> step(conf(fresh), store, REPLACE));
        raiseIdsAsAdvised(fresh, () -> step(conf(fresh), store, REPLACE + " 1000"));
        step(conf(fresh), store, REPLACE + " 1000");
        startBroker(conf(fresh), store).close();
    }
}
