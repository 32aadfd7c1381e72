package io.inkfast.pulsar;

import static io.inkfast.pulsar.Fixtures.PASSWORD;
import static io.inkfast.pulsar.Fixtures.assertFailsWith;
import static io.inkfast.pulsar.Fixtures.assertRefused;
import static io.inkfast.pulsar.Fixtures.raiseIdsAsAdvised;
import static io.inkfast.pulsar.Fixtures.read;
import static io.inkfast.pulsar.Fixtures.write;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.testng.Assert.assertEquals;
import static org.testng.Assert.assertTrue;
import static org.testng.Assert.expectThrows;

import io.inkfast.TestCluster;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import org.apache.bookkeeper.client.BKException.Code;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.BookKeeper.DigestType;
import org.apache.bookkeeper.client.BookKeeperAdmin;
import org.apache.bookkeeper.client.InkfastBookKeeper;
import org.apache.bookkeeper.client.LedgerChecker;
import org.apache.bookkeeper.client.LedgerFragment;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.mledger.ManagedLedger;
import org.apache.bookkeeper.mledger.ManagedLedgerConfig;
import org.apache.bookkeeper.mledger.ManagedLedgerException;
import org.apache.bookkeeper.mledger.ManagedLedgerFactory;
import org.apache.bookkeeper.mledger.impl.ManagedLedgerFactoryImpl;
import org.apache.pulsar.broker.BookKeeperClientFactoryImpl;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;
import org.testng.annotations.AfterMethod;
import org.testng.annotations.BeforeMethod;
import org.testng.annotations.Test;

/** The steps of a move and the brokers' clients, with a real bookie of BookKeeper. tests/pulsar/move.py has real brokers. */
@Test(timeOut = 180_000)
public final class MoveTest {
    private static final int MISSING = Code.NoSuchLedgerExistsOnMetadataServerException;

    private final List<AutoCloseable> opened = new ArrayList<>();
    private TestCluster inkfast;
    private OneBookie bookKeeper;
    private MetadataStoreExtended store;
    private ServiceConfiguration conf;
    /** The client of a broker without the jar. */
    private BookKeeper stock;

    @BeforeMethod
    void start() throws Exception {
        inkfast = closeLater(TestCluster.start(1));
        store = closeLater(Fixtures.newStore());
        bookKeeper = closeLater(new OneBookie(store));
        conf = Fixtures.conf(inkfast);
        stock = closeLater(startStockBroker());
    }

    @AfterMethod(alwaysRun = true)
    void stop() throws Exception {
        while (!opened.isEmpty()) {
            opened.removeLast().close();
        }
    }

    private <T extends AutoCloseable> T closeLater(T resource) {
        opened.add(resource);
        return resource;
    }

    private BookKeeper startStockBroker() {
        return new BookKeeperClientFactoryImpl().create(conf, store, null, Optional.empty(), null).join();
    }

    private BookKeeper startBroker() {
        return closeLater(Fixtures.startBroker(conf, store));
    }

    private String step(String line) throws Exception {
        return Fixtures.step(conf, store, line);
    }

    /** Returns the bound. */
    private long begin() throws Exception {
        raiseIdsAsAdvised(inkfast, () -> step("begin-move"));
        step("begin-move");
        // A repetition chooses a new bound.
        step("begin-move");
        return StoredClaim.find(new Metadata(store)).orElseThrow().initial().bookKeeperEnd();
    }

    public void aRunningBrokerFollowsTheStepsAndCanGoBackUntilTheFirstLedger() throws Exception {
        long before = write(stock, "before");
        assertRefused("first run the step `begin-move`", this::startBroker);
        assertRefused("`begin-move` first", () -> step("switch"));
        long bound = begin();
        BookKeeper broker = startBroker();
        assertEquals(read(broker, before), "before");
        assertRefused("`switch` first", () -> step("finish-move --accept-loss"));

        step("switch");
        step("go-back");
        long prepared = write(broker, "prepared");
        assertEquals(read(stock, prepared), "prepared");

        step("switch");
        long switched = write(broker, "switched");
        assertTrue(switched > bound);
        assertRefused("cannot go back", () -> step("go-back"));
        assertRefused("in Inkfast already", () -> step("begin-move"));

        broker.deleteLedger(before);
        assertFailsWith(MISSING, () -> read(broker, before));
        assertTrue(step("status").contains("left in BookKeeper: 1\n"));
        assertRefused("stop these bookies", () -> step("finish-move"));
        bookKeeper.close();
        assertRefused("still has ledgers", () -> step("finish-move"));
        broker.deleteLedger(prepared);
        assertTrue(step("status").contains("can be switched off"));
        step("finish-move");

        assertEquals(read(startBroker(), switched), "switched");
        assertTrue(write(broker, "complete") > switched);
        assertFailsWith(MISSING, () -> read(broker, prepared));
        assertRefused("MetaStoreException", this::startStockBroker);
    }

    public void anOldLedgerIsRecoveredAlsoForAHandleThatFollowsItsReplicas() throws Exception {
        LedgerHandle abandoned = stock.createLedger(1, 1, DigestType.CRC32C, PASSWORD);
        abandoned.addEntry(new byte[1]);
        begin();
        var opened = new CompletableFuture<LedgerHandle>();
        ((InkfastBookKeeper) startBroker()).asyncOpenLedger(
                abandoned.getId(), DigestType.CRC32C, PASSWORD, (code, handle, context) -> opened.complete(handle), null, true);
        assertTrue(opened.get().isClosed());
        assertEquals(opened.get().readLastEntry().getEntryId(), 0);
    }

    public void aRepetitionCompletesAnInterruptedLastStep() throws Exception {
        begin();
        step("switch");
        StoredClaim.find(new Metadata(store)).orElseThrow().update(claim -> claim.withPhase(Claim.Phase.COMPLETE)).get();
        step("finish-move");
        assertRefused("MetaStoreException", this::startStockBroker);

        // With this setting, the lock would not stop a broker that loses its jar.
        conf.setBookkeeperMetadataServiceUri("metadata-store:memory:other");
        assertRefused("remove bookkeeperMetadataServiceUri", this::startBroker);
    }

    public void theLastStepAlsoLocksASeparateStoreOfBookKeeper() throws Exception {
        String url = "memory:" + UUID.randomUUID();
        OneBookie separate = closeLater(new OneBookie(closeLater(Fixtures.openStore(url))));
        conf.setBookkeeperMetadataServiceUri("metadata-store:" + url);
        begin();
        step("switch");
        separate.close();
        step("finish-move");
        assertRefused("MetaStoreException", this::startStockBroker);
        step("finish-move");

        // A repetition with a wrong setting must not lock a cluster that others use.
        String otherUrl = "memory:" + UUID.randomUUID();
        closeLater(new OneBookie(closeLater(Fixtures.openStore(otherUrl))));
        conf.setBookkeeperMetadataServiceUri("metadata-store:" + otherUrl);
        assertRefused("correct bookkeeperMetadataServiceUri", () -> step("finish-move"));
        startStockBroker().close();
    }

    public void aSeparateStoreIsFoundWhereItsDriverLooks() {
        assertEquals(BookKeeperStore.of("zk+hierarchical://a:2181;b:2181/bk/ledgers"),
                new BookKeeperStore("zk:a:2181,b:2181", "/bk/ledgers"));
        assertEquals(BookKeeperStore.of("metadata-store:zk:a:2181;b:2181/bk?batchingEnabled=false"),
                new BookKeeperStore("zk:a:2181,b:2181/bk", "/ledgers"));
        assertRefused("shut that store down", () -> BookKeeperStore.of("etcd://a:2379/ledgers"));
    }

    public void aBrokerWithoutTheJarCannotLoadATopicThatHasReachedInkfast() throws Exception {
        begin();
        step("switch");
        ManagedLedgerConfig config = new ManagedLedgerConfig().setEnsembleSize(1).setWriteQuorumSize(1).setAckQuorumSize(1);
        ManagedLedgerFactory withJar = new ManagedLedgerFactoryImpl(store, startBroker());
        ManagedLedgerFactory withoutJar = new ManagedLedgerFactoryImpl(store, stock);
        closeLater(withJar::shutdown);
        closeLater(withoutJar::shutdown);
        ManagedLedger topic = withJar.open("orders", config);
        long ledger = topic.addEntry("first".getBytes(UTF_8)).getLedgerId();
        topic.close();

        expectThrows(ManagedLedgerException.class, () -> withoutJar.open("orders", config));
        assertEquals(withJar.getManagedLedgerInfo("orders").ledgers.getFirst().ledgerId, ledger);

        // BookKeeper's auditor finds nothing to repair in a placeholder.
        var missingFragments = new CompletableFuture<Set<LedgerFragment>>();
        new LedgerChecker(stock).checkLedger(new BookKeeperAdmin(stock).openLedgerNoRecovery(ledger),
                (code, fragments) -> missingFragments.complete(fragments));
        assertEquals(missingFragments.get(), Set.of());
    }

    public void anUnreachableOrAnotherBookKeeperHasNoMissingLedgers() throws Exception {
        long bound = begin();
        BookKeeper broker = startBroker();
        long closed = write(broker, "closed");
        LedgerHandle open = broker.createLedger(1, 1, DigestType.CRC32C, PASSWORD);
        open.addEntry(new byte[1]);
        bookKeeper.close();
        assertFailsWith(Code.BookieHandleNotAvailableException, () -> read(broker, closed));
        assertFailsWith(Code.BookieHandleNotAvailableException, () -> read(broker, open.getId()));

        // This is how a wiped cluster looks, or another one.
        stock.deleteLedger(closed);
        stock.deleteLedger(bound);
        assertFailsWith(Code.MetaStoreException, () -> read(broker, closed));
        assertRefused("correct bookkeeperMetadataServiceUri", this::startBroker);
        assertRefused("correct bookkeeperMetadataServiceUri", () -> step("status"));
    }

    public void aMoveIsRefusedWhileItWouldLeaveSomethingBehind() throws Exception {
        conf.setBookkeeperClientEnforceMinNumRacksPerWriteQuorum(true);
        assertRefused("inkfastSurviveRackLoss", () -> step("begin-move"));
        conf.setBookkeeperClientEnforceMinNumRacksPerWriteQuorum(false);
        String policies = "/admin/local-policies/public/default";
        store.put(policies, "{\"bookieAffinityGroup\":{}}".getBytes(UTF_8), Optional.empty()).get();
        assertRefused("delete-bookie-affinity-group", () -> step("begin-move"));
        store.put(policies, "{\"bookieAffinityGroup\":null}".getBytes(UTF_8), Optional.empty()).get();

        begin();
        store.put("/loadbalance/brokers/b1:8080", new byte[0], Optional.empty()).get();
        assertRefused("with the jar first: b1:8080", () -> step("switch"));
    }
}
