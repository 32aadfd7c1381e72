package io.inkfast.pulsar;

import static io.inkfast.pulsar.Fixtures.raiseIdsAsAdvised;
import static io.inkfast.pulsar.Fixtures.step;
import static org.awaitility.Awaitility.await;
import static org.testng.Assert.assertEquals;
import static org.testng.Assert.assertTrue;

import io.inkfast.TestCluster;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.bookkeeper.client.api.ReadHandle;
import org.apache.bookkeeper.mledger.LedgerOffloader;
import org.apache.pulsar.broker.PulsarService;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.common.naming.NamespaceName;
import org.apache.pulsar.common.policies.data.ClusterData;
import org.apache.pulsar.common.policies.data.OffloadPoliciesImpl;
import org.apache.pulsar.common.policies.data.RetentionPolicies;
import org.apache.pulsar.common.policies.data.TenantInfo;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;
import org.testng.annotations.Test;

/** A real broker in this process, before and after the loss of its Inkfast cluster. */
@Test(timeOut = 240_000)
public final class LostClusterBrokerTest {
    private static final String REPLACE = "replace-cluster --accept-loss";
    private static final String STORE = "memory:lost-cluster";
    private static final String NAMESPACE = "shop/eu";
    private static final String POLICIES = NAMESPACE + "/__change_events";
    /** This topic has offloaded ledgers, which only its own policy retains. */
    private static final String ORDERS = NAMESPACE + "/orders";
    /** This topic has a schema and a backlog, and is compacted. */
    private static final String PRICES = NAMESPACE + "/prices";

    /** Stands in for tiered storage, and remembers only which ledgers it has. */
    private static final class Offloader implements LedgerOffloader {
        final Set<Long> ledgers = ConcurrentHashMap.newKeySet();

        @Override
        public String getOffloadDriverName() {
            return "test";
        }

        @Override
        public CompletableFuture<Void> offload(ReadHandle ledger, UUID attempt, Map<String, String> metadata) {
            ledgers.add(ledger.getId());
            return CompletableFuture.completedFuture(null);
        }

        @Override
        public CompletableFuture<ReadHandle> readOffloaded(long ledger, UUID attempt, Map<String, String> metadata) {
            return CompletableFuture.failedFuture(new UnsupportedOperationException("the test keeps no entries"));
        }

        @Override
        public CompletableFuture<Void> deleteOffloaded(long ledger, UUID attempt, Map<String, String> metadata) {
            ledgers.remove(ledger);
            return CompletableFuture.completedFuture(null);
        }

        @Override
        public OffloadPoliciesImpl getOffloadPolicies() {
            return new OffloadPoliciesImpl();
        }

        @Override
        public void close() {}
    }

    private final Offloader offloader = new Offloader();

    public void topicsLoadAndOffloadedLedgersStay() throws Exception {
        try (MetadataStoreExtended store = Fixtures.openStore(STORE); TestCluster fresh = TestCluster.start(1)) {
            try (TestCluster lost = TestCluster.start(1); PulsarService broker = startBroker(lost)) {
                fill(broker);
            }
            Set<Long> offloaded = Set.copyOf(offloader.ledgers);
            raiseIdsAsAdvised(fresh, () -> step(conf(fresh), store, REPLACE));
            step(conf(fresh), store, REPLACE);

            try (PulsarService broker = startBroker(fresh)) {
                PulsarAdmin admin = broker.getAdminClient();
                admin.schemas().createSchema(PRICES, Schema.STRING.getSchemaInfo());
                send(broker, PRICES, "after");
                try (Consumer<String> consumer = broker.getClient().newConsumer(Schema.STRING).topic(PRICES)
                        .subscriptionName("billing").readCompacted(true).subscribe()) {
                    assertEquals(consumer.receive().getValue(), "after");
                }

                send(broker, ORDERS, "after");
                admin.topics().trimTopic(ORDERS);
                assertEquals(offloadedLedgers(admin), offloaded);
                assertEquals(offloader.ledgers, offloaded);
            }
        }
    }

    private void fill(PulsarService broker) throws Exception {
        PulsarAdmin admin = broker.getAdminClient();
        admin.clusters().createCluster("test", ClusterData.builder().serviceUrl(broker.getWebServiceAddress()).build());
        admin.tenants().createTenant("shop", TenantInfo.builder().allowedClusters(Set.of("test")).build());
        admin.namespaces().createNamespace(NAMESPACE, Set.of("test"));

        admin.topics().createNonPartitionedTopic(ORDERS);
        admin.topicPolicies().setRetention(ORDERS, new RetentionPolicies(-1, -1));
        awaitTrue(() -> admin.topicPolicies().getRetention(ORDERS) != null);
        admin.topics().unload(ORDERS);
        admin.topics().triggerOffload(ORDERS, send(broker, ORDERS, "1", "2", "3", "4", "5"));
        awaitTrue(() -> offloadedLedgers(admin).size() == 2);

        admin.topics().createSubscription(PRICES, "billing", MessageId.earliest);
        send(broker, PRICES, "1", "2", "3");
        for (String topic : List.of(POLICIES, PRICES)) {
            admin.topics().triggerCompaction(topic);
            awaitTrue(() -> admin.topics().getInternalStats(topic).compactedLedger.ledgerId >= 0);
        }
        // Pulsar itself forgets only the last ledger of a topic, so these policies fill earlier ones too.
        for (int consumers = 10; consumers < 14; consumers++) {
            admin.topicPolicies().setMaxConsumers(PRICES, consumers);
        }
        assertTrue(admin.topics().getInternalStats(POLICIES).ledgers.size() > 1);
    }

    private static void awaitTrue(Callable<Boolean> condition) {
        await().atMost(Duration.ofSeconds(60)).until(condition);
    }

    /** Returns the id of the last message. */
    private static MessageId send(PulsarService broker, String topic, String... values) throws Exception {
        try (Producer<String> producer =
                broker.getClient().newProducer(Schema.STRING).topic(topic).enableBatching(false).create()) {
            MessageId last = null;
            for (String value : values) {
                last = producer.newMessage().key(value).value(value).send();
            }
            return last;
        }
    }

    private static Set<Long> offloadedLedgers(PulsarAdmin admin) throws Exception {
        return Set.copyOf(admin.topics().getInternalStats(ORDERS).ledgers.stream()
                .filter(ledger -> ledger.offloaded).map(ledger -> ledger.ledgerId).toList());
    }

    private PulsarService startBroker(TestCluster cluster) throws Exception {
        PulsarService broker = new PulsarService(conf(cluster)) {
            @Override
            public LedgerOffloader getManagedLedgerOffloader(NamespaceName namespace, OffloadPoliciesImpl policies) {
                return offloader;
            }
        };
        broker.start();
        return broker;
    }

    /**
     * Each ledger has two entries, and the metadata is compressed. The broker skips no missing ledger, and compacts only on
     * request.
     */
    private static ServiceConfiguration conf(TestCluster cluster) throws Exception {
        return Fixtures.conf("managedLedgerStorageClassName=" + InkfastStorage.class.getName(),
                "inkfastConfig=" + cluster.configFile(), "clusterName=test",
                "metadataStoreUrl=" + STORE, "configurationMetadataStoreUrl=" + STORE + "-configuration",
                "bindAddress=127.0.0.1", "advertisedAddress=127.0.0.1", "brokerServicePort=0", "webServicePort=0",
                "managedLedgerDefaultEnsembleSize=1", "managedLedgerDefaultWriteQuorum=1", "managedLedgerDefaultAckQuorum=1",
                "managedLedgerMaxEntriesPerLedger=2", "managedLedgerMinLedgerRolloverTimeMinutes=0",
                "managedLedgerInfoCompressionType=LZ4", "managedLedgerInfoCompressionThresholdInBytes=0",
                "managedCursorInfoCompressionType=ZSTD", "managedCursorInfoCompressionThresholdInBytes=0",
                "brokerServiceCompactionMonitorIntervalInSeconds=0", "brokerShutdownTimeoutMs=0",
                "loadBalancerOverrideBrokerNicSpeedGbps=1");
    }
}
