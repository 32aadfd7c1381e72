package io.inkfast.pulsar;

import io.inkfast.Client;
import io.netty.channel.EventLoopGroup;
import java.lang.reflect.Field;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.EnsemblePlacementPolicy;
import org.apache.bookkeeper.client.InkfastBookKeeper;
import org.apache.bookkeeper.client.MovingBookKeeper;
import org.apache.bookkeeper.client.OldBookKeeper;
import org.apache.bookkeeper.stats.NullStatsLogger;
import org.apache.bookkeeper.stats.StatsLogger;
import org.apache.pulsar.broker.BookKeeperClientFactory;
import org.apache.pulsar.broker.BookKeeperClientFactoryImpl;
import org.apache.pulsar.broker.PulsarService;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;

/** Connects the broker's clients. It blocks, because the broker creates them while it starts. */
final class ClientFactory implements BookKeeperClientFactory {
    /** Makes a broker use this factory, which no setting can name. */
    static void install(PulsarService broker) {
        try {
            Field factory = PulsarService.class.getDeclaredField("bkClientFactory");
            factory.setAccessible(true);
            factory.set(broker, new ClientFactory());
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("this release of Pulsar cannot store its ledgers in Inkfast", error);
        }
    }

    @Override
    public CompletableFuture<BookKeeper> create(ServiceConfiguration conf, MetadataStoreExtended store,
            EventLoopGroup loops, Optional<Class<? extends EnsemblePlacementPolicy>> policy,
            Map<String, Object> properties) {
        return create(conf, store, loops, policy, properties, NullStatsLogger.INSTANCE);
    }

    @Override
    public CompletableFuture<BookKeeper> create(ServiceConfiguration conf, MetadataStoreExtended store,
            EventLoopGroup loops, Optional<Class<? extends EnsemblePlacementPolicy>> policy,
            Map<String, Object> properties, StatsLogger stats) {
        if (policy.isPresent()) {
            return CompletableFuture.failedFuture(new UnsupportedOperationException("Inkfast has no placement policies "
                    + "of BookKeeper: run `pulsar-admin namespaces delete-bookie-affinity-group` for the namespace"));
        }
        try {
            return CompletableFuture.completedFuture(connect(conf, store, loops, stats));
        } catch (RuntimeException error) {
            return CompletableFuture.failedFuture(error);
        }
    }

    /** Returns a client for the stores that the claim names. Only BookKeeper uses the event loops, which may be null. */
    static BookKeeper connect(ServiceConfiguration conf, MetadataStoreExtended store, EventLoopGroup loops, StatsLogger stats) {
        Client client = Client.connect(Settings.clientConfig(conf));
        try {
            Metadata metadata = new Metadata(store);
            boolean isMoving = StoredClaim.find(metadata).filter(it -> it.initial().phase() != Claim.Phase.COMPLETE).isPresent();
            if (!isMoving) {
                Settings.checkWithoutBookKeeper(conf);
            }
            StoredClaim stored = StoredClaim.establish(store, client.clusterId(), Settings.namespace(conf));
            Claim claim = stored.initial();
            Settings.checkPermissions(client, claim.namespace());
            // A claim of release 0.1.8 has no checksum. But if it names a new cluster, that has none of Pulsar's ledgers.
            if (claim.reservedEnd() == Claim.UNKNOWN && StoredClaim.listsLedgers(metadata)
                    && !OwnLedgers.existIn(client, claim)) {
                throw Claim.edited();
            }

            OwnLedgers ledgers = new OwnLedgers(client, stored, Settings.survivesRackLoss(conf));
            if (claim.phase() == Claim.Phase.COMPLETE) {
                return new InkfastBookKeeper(ledgers, conf.getBookkeeperClientNumWorkerThreads());
            }
            OldBookKeeper old = connectOld(conf, store, loops, stats);
            try {
                Metadata.await(old.requireMarked(claim));
            } catch (RuntimeException error) {
                old.close();
                throw error;
            }
            return new MovingBookKeeper(ledgers, old);
        } catch (RuntimeException error) {
            client.close();
            throw error;
        }
    }

    /** Connects to BookKeeper, as a broker without the jar does. */
    static OldBookKeeper connectOld(ServiceConfiguration conf, MetadataStoreExtended store, EventLoopGroup loops,
            StatsLogger stats) {
        return new OldBookKeeper(
                Metadata.await(new BookKeeperClientFactoryImpl().create(conf, store, loops, Optional.empty(), null, stats)));
    }

    @Override
    public void close() {
        // Whoever has created a client closes it.
    }
}
