package io.inkfast.pulsar;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import org.apache.bookkeeper.common.component.LifecycleComponent;
import org.apache.bookkeeper.conf.ServerConfiguration;
import org.apache.bookkeeper.meta.MetadataDrivers;
import org.apache.bookkeeper.server.Main;
import org.apache.bookkeeper.server.conf.BookieConfiguration;
import org.apache.commons.io.FileUtils;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;
import org.apache.pulsar.metadata.bookkeeper.AbstractMetadataDriver;
import org.apache.pulsar.metadata.bookkeeper.PulsarMetadataBookieDriver;

/** A BookKeeper cluster with one bookie in this process, which keeps its metadata in Pulsar's store. */
final class OneBookie implements AutoCloseable {
    private final Path directory = Files.createTempDirectory("bookie");
    private final LifecycleComponent bookie;

    OneBookie(MetadataStoreExtended store) throws Exception {
        MetadataDrivers.registerBookieDriver(AbstractMetadataDriver.METADATA_STORE_SCHEME, PulsarMetadataBookieDriver.class);
        store.put("/ledgers/INSTANCEID", new byte[] {'1'}, Optional.empty()).get();
        ServerConfiguration conf = new ServerConfiguration().setBookiePort(freePort()).setAllowLoopback(true)
                .setBookieId("bookie").setListeningInterface("lo").setAdvertisedAddress("127.0.0.1")
                .setJournalDirName(directory.toString()).setLedgerDirNames(new String[] {directory.toString()})
                .setJournalRemovePagesFromCache(false).setDiskUsageThreshold(0.999f).setDiskUsageWarnThreshold(0.99f);
        conf.setMetadataServiceUri("metadata-store:memory:local");
        conf.setProperty(AbstractMetadataDriver.METADATA_STORE_INSTANCE, store);
        bookie = Main.buildBookieServer(new BookieConfiguration(conf));
        bookie.start();
    }

    private static int freePort() throws IOException {
        try (ServerSocket probe = new ServerSocket(0, 0, InetAddress.getLoopbackAddress())) {
            return probe.getLocalPort();
        }
    }

    /** Stops the bookie, and leaves the metadata. It can be repeated. */
    @Override
    public void close() throws IOException {
        bookie.close();
        FileUtils.deleteDirectory(directory.toFile());
    }
}
