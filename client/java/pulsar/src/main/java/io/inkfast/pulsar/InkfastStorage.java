package io.inkfast.pulsar;

import io.netty.channel.EventLoopGroup;
import io.opentelemetry.api.OpenTelemetry;
import java.io.IOException;
import java.util.List;
import org.apache.bookkeeper.client.InkfastBookKeeper;
import org.apache.bookkeeper.mledger.ManagedLedgerFactoryConfig;
import org.apache.bookkeeper.mledger.impl.ManagedLedgerFactoryImpl;
import org.apache.bookkeeper.mledger.impl.ManagedLedgerFactoryImpl.BookkeeperFactoryForCustomEnsemblePlacementPolicy;
import org.apache.bookkeeper.stats.StatsLogger;
import org.apache.pulsar.broker.BookKeeperClientFactory;
import org.apache.pulsar.broker.ManagedLedgerClientFactory;
import org.apache.pulsar.broker.PulsarService;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.broker.delayed.BucketDelayedDeliveryTrackerFactory;
import org.apache.pulsar.broker.service.schema.BookkeeperSchemaStorageFactory;
import org.apache.pulsar.broker.storage.BookkeeperManagedLedgerStorageClass;
import org.apache.pulsar.broker.storage.ManagedLedgerStorageClass;
import org.apache.pulsar.common.protocol.schema.SchemaStorage;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The value of {@code managedLedgerStorageClassName} with which a broker stores its ledgers in Inkfast. Experimental.
 *
 * <p>That setting covers topics, cursors, compaction and transactions. Schemas and the buckets of delayed delivery have
 * clients of their own. The broker starts them later, so this class can still redirect their settings.
 */
public final class InkfastStorage extends ManagedLedgerClientFactory {
    private static final Logger LOG = LoggerFactory.getLogger(InkfastStorage.class);

    /** These are null until the broker has connected. */
    private OwnLedgers ledgers;
    private MetastoreWatch watch;

    @Override
    public void initialize(ServiceConfiguration conf, MetadataStoreExtended store, BookKeeperClientFactory ignored,
            EventLoopGroup loops, OpenTelemetry telemetry) throws Exception {
        BrokerLog.install();
        Settings.check(conf);
        List<String> ignoredSettings = Settings.ignored(conf);
        if (!ignoredSettings.isEmpty()) {
            LOG.warn("Inkfast ignores these settings of BookKeeper's client: {}", String.join(", ", ignoredSettings));
        }
        List<String> unknownMethods = Methods.unknown();
        if (!unknownMethods.isEmpty()) {
            LOG.warn("This release of Pulsar is not supported on Inkfast. If it calls one of these methods of "
                    + "BookKeeper's client, the call may fail: {}", String.join(", ", unknownMethods));
        }

        if (BookkeeperSchemaStorageFactory.class.getName().equals(conf.getSchemaRegistryStorageClassName())) {
            conf.setSchemaRegistryStorageClassName(Schemas.class.getName());
        }
        if (BucketDelayedDeliveryTrackerFactory.class.getName().equals(conf.getDelayedDeliveryTrackerFactoryClassName())) {
            conf.setDelayedDeliveryTrackerFactoryClassName(DelayedDelivery.class.getName());
        }
        super.initialize(conf, store, new ClientFactory(), loops, telemetry);

        Metadata metadata = new Metadata(store);
        Claim claim = StoredClaim.find(metadata).orElseThrow(Claim::edited).initial();
        if (claim.phase() == Claim.Phase.COMPLETE) {
            LOG.info("The ledgers are in the Inkfast namespace {}. This storage is experimental", claim.namespace());
        } else {
            new Brokers(metadata).announceOwn();
            LOG.info("The ledgers move to the Inkfast namespace {}. This storage is experimental", claim.namespace());
        }
    }

    @Override
    protected ManagedLedgerFactoryImpl createManagedLedgerFactory(MetadataStoreExtended store, OpenTelemetry telemetry,
            BookkeeperFactoryForCustomEnsemblePlacementPolicy clients, ManagedLedgerFactoryConfig config, StatsLogger stats)
            throws Exception {
        ledgers = ((InkfastBookKeeper) clients.get().join()).ledgers();
        watch = new MetastoreWatch(ledgers::probeMetastore);
        return new ManagedLedgerFactoryImpl(store, clients, config, stats, telemetry) {
            @Override
            public boolean isMetadataServiceAvailable() {
                return super.isMetadataServiceAvailable() && watch.isAvailable();
            }
        };
    }

    @Override
    public ManagedLedgerStorageClass getDefaultStorageClass() {
        return super.getDefaultStorageClass() instanceof BookkeeperManagedLedgerStorageClass stock
                ? new BrokerMetrics(stock, ledgers::metrics)
                : null;
    }

    @Override
    public void close() throws IOException {
        if (watch != null) {
            watch.close();
        }
        super.close();
    }

    /** Stores the schemas in Inkfast. */
    public static final class Schemas extends BookkeeperSchemaStorageFactory {
        @Override
        public SchemaStorage create(PulsarService broker) {
            ClientFactory.install(broker);
            return super.create(broker);
        }
    }

    /** Stores the buckets of delayed delivery in Inkfast. */
    public static final class DelayedDelivery extends BucketDelayedDeliveryTrackerFactory {
        @Override
        public void initialize(PulsarService broker) throws Exception {
            ClientFactory.install(broker);
            super.initialize(broker);
        }
    }
}
