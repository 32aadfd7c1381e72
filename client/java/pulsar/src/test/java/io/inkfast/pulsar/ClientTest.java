package io.inkfast.pulsar;

import static org.testng.Assert.assertEquals;
import static org.testng.Assert.assertFalse;
import static org.testng.Assert.assertTrue;
import static org.testng.Assert.expectThrows;

import io.inkfast.Client;
import io.inkfast.Config;
import io.inkfast.InkfastException;
import io.inkfast.LedgerOptions;
import io.inkfast.LedgerState;
import io.inkfast.LedgerWriter;
import io.inkfast.TestCluster;
import io.netty.buffer.ByteBuf;
import io.netty.buffer.ByteBufUtil;
import io.netty.buffer.Unpooled;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.UnaryOperator;
import org.apache.bookkeeper.client.BKException;
import org.apache.bookkeeper.client.BKException.Code;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.BookKeeper.DigestType;
import org.apache.bookkeeper.client.InkfastBookKeeper;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.client.api.LedgerEntries;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.testng.annotations.AfterMethod;
import org.testng.annotations.BeforeMethod;
import org.testng.annotations.Test;

/** The subclasses of BookKeeper's client, on a real cluster. */
@Test(timeOut = 120_000)
public final class ClientTest {
    private static final byte[] ENTRY = {1, 2, 3};
    private static final byte[] PASSWORD = {};

    private TestCluster cluster;
    private Client plain;
    /** The claim of each Pulsar cluster, by a name. */
    private final Map<String, StoredClaim> claims = new HashMap<>();
    private final List<BookKeeper> clients = new ArrayList<>();

    @BeforeMethod
    void start() {
        cluster = TestCluster.start();
        plain = cluster.connect();
    }

    @AfterMethod
    void stop() throws Exception {
        for (BookKeeper client : clients) {
            client.close();
        }
        clients.clear();
        claims.clear();
        plain.close();
        cluster.close();
    }

    private BookKeeper connect(String pulsar, UnaryOperator<Config> configure) {
        Client client = Client.connect(configure.apply(Config.fromFile(cluster.configFile())));
        StoredClaim claim = claims.computeIfAbsent(pulsar, name -> Fixtures.claimOfNewPulsar(client));
        clients.add(new InkfastBookKeeper(new OwnLedgers(client, claim, false), 1));
        return clients.get(clients.size() - 1);
    }

    private static LedgerHandle create(BookKeeper client) throws Exception {
        return client.createLedger(3, 3, 3, DigestType.CRC32C, PASSWORD);
    }

    public void aFailedAppendIsReportedAfterTheLedgerIsClosedWithoutIt() throws Exception {
        LedgerHandle handle = create(connect("own", it -> it.withDeadline(Config.Deadline.QUORUM, Duration.ofSeconds(2))));
        handle.addEntry(ENTRY);
        cluster.pauseBookie(0);
        var atFailure = new CompletableFuture<List<Object>>();
        handle.asyncAddEntry(ENTRY, (code, it, id, context) -> atFailure.complete(
                List.of(code, plain.openLedger(it.getId()).metadata().lastEntry(), it.getLength())), null);
        assertEquals(atFailure.get(), List.of(Code.NotEnoughBookiesException, OptionalLong.of(0), 3L));
        assertEquals(handle.getLastAddConfirmed(), 0);
        expectThrows(BKException.class, () -> handle.addEntry(ENTRY));
        handle.close();
    }

    public void aRecoveredLedgerIsReportedAsFenced() throws Exception {
        LedgerHandle handle = create(connect("own", it -> it));
        handle.addEntry(ENTRY);
        assertEquals(connect("own", it -> it).openLedger(handle.getId(), DigestType.MAC, PASSWORD).getLength(), 3);
        assertEquals(expectThrows(BKException.class, () -> handle.addEntry(ENTRY)).getCode(), Code.LedgerFencedException);
    }

    public void aFullBudgetBlocksNoThreadAndKeepsTheOrder() throws Exception {
        LedgerHandle handle = create(connect("own", it -> it.withUnconfirmedBytes(2 << 20)));
        cluster.pauseBookie(0);
        List<ByteBuf> buffers = new ArrayList<>();
        List<CompletableFuture<Long>> appends = new ArrayList<>();
        for (int index = 0; index < 100; index++) {
            buffers.add(Unpooled.buffer().writeByte(index).writeZero(100_000));
            appends.add(handle.appendAsync(buffers.get(index)));
        }
        assertFalse(appends.get(0).isDone());
        cluster.resumeBookie(0);
        for (int index = 0; index < 100; index++) {
            assertEquals(appends.get(index).get(), index);
            assertEquals(handle.readEntries(index, index).nextElement().getEntry()[0], index);
            assertEquals(buffers.get(index).refCnt(), 0);
        }
    }

    public void aCloseFailsTheAppendsThatWait() throws Exception {
        LedgerHandle handle = create(connect("own", it -> it.withUnconfirmedBytes(2 << 20)));
        cluster.pauseBookie(0);
        List<CompletableFuture<Long>> appends = new ArrayList<>();
        for (int index = 0; index < 10; index++) {
            appends.add(handle.appendAsync(new byte[500_000]));
        }
        handle.close();
        assertTrue(appends.stream().allMatch(CompletableFuture::isCompletedExceptionally));
        assertEquals(List.of(handle.isClosed(), handle.getLength(), handle.getLastAddConfirmed()), List.of(true, 0L, -1L));
    }

    /** Pulsar would repeat the entry in the next ledger, and a later recovery might keep the original too. */
    public void aCloseWithAnAppendInFlightOutlastsAnOutageOfTheMetastore() throws Exception {
        Duration deadline = Duration.ofSeconds(1);
        LedgerHandle handle = create(connect("own", it -> it.withDeadline(Config.Deadline.CLOSE, deadline)));
        Config patient = Config.fromFile(cluster.configFile()).withDeadline(Config.Deadline.METASTORE, deadline.multipliedBy(3));
        try (Client witness = Client.connect(patient)) {
            CompletableFuture<Void> close;
            signalCluster("-STOP");
            try {
                handle.appendAsync(ENTRY);
                close = handle.closeAsync();
                expectThrows(InkfastException.class, witness::listLogs);
                assertFalse(close.isDone());
            } finally {
                signalCluster("-CONT");
            }
            close.get();
        }
    }

    /** The cluster is the only child of this process. */
    private static void signalCluster(String signal) throws Exception {
        ProcessHandle process = ProcessHandle.current().children().findFirst().orElseThrow();
        assertEquals(new ProcessBuilder("sh", "-c", "kill " + signal + " " + process.pid()).start().waitFor(), 0);
    }

    public void theLedgerOfAnotherIsNotReadFencedOrDeleted() throws Exception {
        BookKeeper client = connect("own", it -> it);
        LedgerWriter ofProgram = plain.createLedger(
                LedgerOptions.defaults().withNamespace("pulsar").withCustomMetadata(Map.of("shard", ENTRY)));
        LedgerWriter elsewhere = plain.createLedger(LedgerOptions.defaults().withCustomMetadata(
                plain.openLedger(create(client).getId()).metadata().customMetadata()));
        LedgerHandle ofOtherPulsar = create(connect("other", it -> it));
        for (long id : List.of(ofProgram.id(), elsewhere.id(), ofOtherPulsar.getId())) {
            for (BKException refusal : List.of(
                    expectThrows(BKException.class, () -> client.openLedgerNoRecovery(id, DigestType.MAC, PASSWORD)),
                    expectThrows(BKException.class, () -> client.openLedger(id, DigestType.MAC, PASSWORD)),
                    expectThrows(BKException.class, () -> client.deleteLedger(id)))) {
                assertEquals(refusal.getCode(), Code.UnauthorizedAccessException);
            }
            assertEquals(plain.openLedger(id).metadata().state(), LedgerState.OPEN);
        }
    }

    public void aLedgerThatHasLostItsCustomMetadataIsStillOwn() throws Exception {
        LedgerWriter writer = plain.createLedger(LedgerOptions.defaults().withNamespace("pulsar"));
        assertTrue(connect("own", it -> it).openLedger(writer.id(), DigestType.MAC, PASSWORD).isClosed());
    }

    public void anEntryThatIsNotConfirmedYetDoesNotCountAsMissing() throws Exception {
        BookKeeper client = connect("own", it -> it);
        LedgerHandle writing = create(client);
        writing.addEntry(ENTRY);
        LedgerHandle reading = client.openLedgerNoRecovery(writing.getId(), DigestType.MAC, PASSWORD);
        assertEquals(List.of(reading.getLastAddConfirmed(), reading.getLength()), List.of(0L, 3L));
        writing.addEntry(ENTRY);
        for (LedgerHandle handle : List.of(writing, reading)) {
            assertEquals(handle.readUnconfirmedEntries(1, 1).nextElement().getEntry(), ENTRY);
            assertEquals(expectThrows(BKException.class, () -> handle.readUnconfirmedEntries(1, 2)).getCode(),
                    Code.ReadException);
        }
    }

    public void entriesThatAreReadAreInDirectMemoryUntilTheirRelease() throws Exception {
        LedgerHandle handle = create(connect("own", it -> it));
        handle.addEntry(ENTRY);
        ByteBuf buffer;
        try (LedgerEntries entries = handle.read(0, 0)) {
            buffer = entries.getEntry(0).getEntryBuffer();
            assertTrue(buffer.isDirect());
            assertEquals(ByteBufUtil.getBytes(buffer), ENTRY);
        }
        assertEquals(buffer.refCnt(), 0);
    }

    public void aLedgerThatWouldNotSurviveTheLossOfARackIsNotCreated() throws Exception {
        ServiceConfiguration conf = Fixtures.conf("inkfastConfig=" + cluster.configFile(), "inkfastSurviveRackLoss=true");
        try (BookKeeper client = Fixtures.startBroker(conf, Fixtures.newStore())) {
            expectThrows(BKException.class, () -> client.createLedger(3, 3, 1, DigestType.CRC32C, PASSWORD));
        }
        connect("own", it -> it).createLedger(3, 3, 1, DigestType.CRC32C, PASSWORD);
    }

    public void everyInheritedMethodIsListedAndTheDerivedOnesWork() throws Exception {
        assertEquals(Methods.unknown(), List.of());
        BookKeeper client = connect("own", it -> it);
        Set<String> derived = Methods.listed("derived");
        for (Method method : Methods.inherited().filter(it -> derived.contains(Methods.signature(it))).toList()) {
            LedgerHandle handle = create(client);
            handle.addEntry(ENTRY);
            boolean isOfClient = method.getDeclaringClass() == BookKeeper.class;
            var code = new CompletableFuture<Object>();
            Object[] arguments = Arrays.stream(method.getParameterTypes())
                    .map(type -> argument(type, isOfClient ? handle.getId() : 0, code)).toArray();
            Object result = method.invoke(isOfClient ? client : handle, arguments);
            if (result instanceof Future<?> future) {
                future.get();
            } else if (method.getName().startsWith("async")) {
                assertEquals(code.get(), Code.OK, method.toString());
            }
        }
    }

    /** Returns a valid argument of a type. A callback completes a future with its code. */
    private static Object argument(Class<?> type, long id, CompletableFuture<Object> code) {
        if (type.getSimpleName().endsWith("Callback")) {
            return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) -> {
                code.complete(arguments[0]);
                return null;
            });
        }
        return Map.of(int.class, 1, long.class, id, boolean.class, true, byte[].class, ENTRY, Map.class, Map.of(),
                DigestType.class, DigestType.MAC, ByteBuf.class, Unpooled.buffer(), Object.class, "context").get(type);
    }
}
