package io.inkfast.herddb;

import java.io.IOException;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.bookkeeper.client.BookKeeperAdmin;
import org.apache.bookkeeper.conf.ServerConfiguration;
import org.apache.bookkeeper.server.EmbeddedServer;
import org.apache.bookkeeper.server.conf.BookieConfiguration;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.ZooKeeperServer;

/**
 * Runs ZooKeeper and three bookies in one process on loopback, like Inkfast's test cluster. Its argument is a
 * directory. It prints "ready ADDRESS", and exits at the end of its input.
 */
final class BookKeeperCluster {
    private static final InetAddress LOOPBACK = InetAddress.getLoopbackAddress();

    private BookKeeperCluster() {}

    public static void main(String[] arguments) {
        try {
            System.out.println("ready " + start(Path.of(arguments[0])));
            System.in.transferTo(OutputStream.nullOutputStream());
        } catch (Exception | LinkageError error) {
            error.printStackTrace();
        } finally {
            Runtime.getRuntime().halt(0);
        }
    }

    private static String start(Path directory) throws Exception {
        var data = Files.createDirectories(directory.resolve("zookeeper")).toFile();
        ServerCnxnFactory zooKeeper = ServerCnxnFactory.createFactory(new InetSocketAddress(LOOPBACK, 0), 100);
        zooKeeper.startup(new ZooKeeperServer(data, data, 2000));
        String address = LOOPBACK.getHostAddress() + ":" + zooKeeper.getLocalPort();
        for (int index = 0; index < 3; index++) {
            ServerConfiguration bookie = configuration(address, directory.resolve("bookie-" + index));
            if (index == 0) {
                BookKeeperAdmin.initNewCluster(bookie);
            }
            EmbeddedServer.builder(new BookieConfiguration(bookie)).build().getLifecycleComponentStack().start();
        }
        return address;
    }

    private static ServerConfiguration configuration(String zooKeeper, Path directory) throws IOException {
        var bookie = new ServerConfiguration();
        bookie.setMetadataServiceUri("zk+hierarchical://" + zooKeeper + "/ledgers");
        bookie.setAllowLoopback(true);
        bookie.setListeningInterface("lo");
        bookie.setAdvertisedAddress(LOOPBACK.getHostAddress());
        try (var free = new ServerSocket(0, 1, LOOPBACK)) {
            bookie.setBookiePort(free.getLocalPort());
        }
        bookie.setJournalDirName(directory.resolve("journal").toString());
        bookie.setLedgerDirNames(new String[] {directory.resolve("ledgers").toString()});
        bookie.setJournalSyncData(true);
        // As in HerdDB's embedded bookie: do not delay an fsync to wait for more entries.
        bookie.setJournalFlushWhenQueueEmpty(true);
        return bookie;
    }
}
