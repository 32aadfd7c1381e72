package io.inkfast.pulsar;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.testng.Assert.assertEquals;
import static org.testng.Assert.assertTrue;
import static org.testng.Assert.expectThrows;

import io.inkfast.Client;
import io.inkfast.TestCluster;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.util.List;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.bookkeeper.client.BKException;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.BookKeeper.DigestType;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.stats.NullStatsLogger;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.common.configuration.PulsarConfigurationLoader;
import org.apache.pulsar.metadata.api.MetadataStoreConfig;
import org.apache.pulsar.metadata.api.MetadataStoreException;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;
import org.testng.Assert.ThrowingRunnable;

/** What several tests need. */
public final class Fixtures {
    static final byte[] PASSWORD = "secret".getBytes(UTF_8);

    private Fixtures() {}

    /** Returns a claim in a metadata store of its own. */
    public static StoredClaim claimOfNewPulsar(Client client) {
        return StoredClaim.establish(newStore(), client.clusterId(), "pulsar");
    }

    static MetadataStoreExtended newStore() {
        return openStore("memory:local");
    }

    /** Opens a metadata store. All stores in memory with the same name, except `local`, share their nodes. */
    static MetadataStoreExtended openStore(String url) {
        try {
            return MetadataStoreExtended.create(url, MetadataStoreConfig.builder().build());
        } catch (MetadataStoreException error) {
            throw new IllegalStateException(error);
        }
    }

    static ServiceConfiguration conf(String... lines) throws Exception {
        Properties properties = new Properties();
        for (String line : lines) {
            properties.put(line.split("=")[0], line.split("=")[1]);
        }
        return PulsarConfigurationLoader.create(properties, ServiceConfiguration.class);
    }

    static ServiceConfiguration conf(TestCluster cluster) throws Exception {
        return conf("inkfastConfig=" + cluster.configFile(), "metadataStoreUrl=memory:local");
    }

    /** Returns the client that a broker with the jar gets when it starts. */
    static BookKeeper startBroker(ServiceConfiguration conf, MetadataStoreExtended store) {
        return ClientFactory.connect(conf, store, null, NullStatsLogger.INSTANCE);
    }

    /** Runs a step of the operator's command, and returns its output. */
    static String step(ServiceConfiguration conf, MetadataStoreExtended store, String line) throws Exception {
        ByteArrayOutputStream output = new ByteArrayOutputStream();
        Admin.run(conf, store, new PrintStream(output, true, UTF_8), List.of(line.split(" ")));
        return output.toString(UTF_8);
    }

    /** Requires that a step refuses because of the cluster's ids, and runs the command that it advises. */
    static void raiseIdsAsAdvised(TestCluster cluster, ThrowingRunnable step) throws Exception {
        Matcher advice = Pattern.compile("raise-ledger-ids (\\d+)`").matcher(assertRefused("must be well above", step));
        assertTrue(advice.find());
        Process command = new ProcessBuilder(System.getenv("INKFAST_COMMAND"), "--config", cluster.configFile().toString(),
                "metastore", "raise-ledger-ids", advice.group(1)).redirectErrorStream(true).start();
        String output = new String(command.getInputStream().readAllBytes(), UTF_8);
        assertEquals(command.waitFor(), 0, output);
    }

    /** Returns the message of the refusal. */
    static String assertRefused(String reason, ThrowingRunnable action) {
        String message = expectThrows(RuntimeException.class, action).getMessage();
        assertTrue(message.contains(reason), message);
        return message;
    }

    static void assertFailsWith(int code, ThrowingRunnable operation) {
        assertEquals(expectThrows(BKException.class, operation).getCode(), code);
    }

    /** Returns the id of a new, closed ledger with one entry. */
    static long write(BookKeeper client, String entry) throws Exception {
        try (LedgerHandle handle = client.createLedger(1, 1, DigestType.CRC32C, PASSWORD)) {
            handle.addEntry(entry.getBytes(UTF_8));
            return handle.getId();
        }
    }

    static String read(BookKeeper client, long ledger) throws Exception {
        return new String(client.openLedger(ledger, DigestType.CRC32C, PASSWORD).readLastEntry().getEntry(), UTF_8);
    }
}
