package org.apache.bookkeeper.client;

import io.inkfast.Client;
import io.inkfast.Config;
import io.inkfast.TestCluster;
import io.inkfast.pulsar.Fixtures;
import io.inkfast.pulsar.OwnLedgers;
import io.inkfast.pulsar.StoredClaim;
import java.time.Duration;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import org.apache.bookkeeper.conf.ClientConfiguration;
import org.apache.bookkeeper.test.BookKeeperClusterTestCase;
import org.apache.zookeeper.ZooKeeper;
import org.mockito.Mockito;

/** Takes the place of the client in the managed ledger's tests. */
public class BookKeeperTestClient extends InkfastBookKeeper {
    /** All clients of a cluster belong to one Pulsar cluster. */
    private static final Map<TestCluster, StoredClaim> CLAIMS = Collections.synchronizedMap(new WeakHashMap<>());

    /** Connects to the cluster of the test that runs now. */
    public BookKeeperTestClient(ClientConfiguration ignored) {
        this(BookKeeperClusterTestCase.cluster());
    }

    BookKeeperTestClient(TestCluster cluster) {
        super(connect(cluster), 2);
    }

    private static OwnLedgers connect(TestCluster cluster) {
        // The tests expect a write without enough bookies to fail soon.
        Client client = Client.connect(
                Config.fromFile(cluster.configFile()).withDeadline(Config.Deadline.QUORUM, Duration.ofSeconds(5)));
        return new OwnLedgers(client, CLAIMS.computeIfAbsent(cluster, it -> Fixtures.claimOfNewPulsar(client)), false);
    }

    @Override
    public ClientConfiguration getConf() {
        return super.getConf();
    }

    /** Returns an object that a test can close. */
    public ZooKeeper getZkHandle() {
        return Mockito.mock(ZooKeeper.class);
    }
}
