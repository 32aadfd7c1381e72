package io.inkfast.pulsar.programs;

import static org.testng.Assert.assertEquals;
import static org.testng.Assert.assertNull;

import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException;
import org.apache.pulsar.client.api.Reader;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.common.policies.data.RetentionPolicies;
import org.apache.pulsar.common.schema.SchemaInfo;
import org.apache.pulsar.common.schema.SchemaType;

/** Sends numbered messages to many topics while servers fail, and verifies them. The scripts in tests/pulsar control it. */
public final class Traffic extends Program {
    private static final int UNACKNOWLEDGED_MAX = 100;
    /** A topic has made progress after more messages than can have been in flight. */
    private static final int PROGRESS = 2 * UNACKNOWLEDGED_MAX;
    private static final SchemaInfo FIRST_SCHEMA = SchemaInfo.builder().name("first").type(SchemaType.INT64)
            .schema(new byte[0]).properties(Map.of("is", "first")).build();

    private final PulsarClient client;
    private final Features features;
    private final List<Topic> topics = new ArrayList<>();
    private final ScheduledExecutorService sender = Executors.newSingleThreadScheduledExecutor();
    private final List<String> namespaces = new ArrayList<>();
    private ScheduledFuture<?> sending;
    private volatile Object failure;

    /** A topic with a producer that repeats a message until it is acknowledged, and a consumer. */
    private final class Topic {
        final String name;
        final Producer<Long> producer;
        final AtomicLong sent = new AtomicLong();
        final AtomicLong acknowledged = new AtomicLong();
        final AtomicLong received = new AtomicLong();

        Topic(String name) throws Exception {
            this.name = name;
            admin.schemas().createSchema(name, FIRST_SCHEMA);
            client.newConsumer(Schema.INT64).topic(name).subscriptionName("live").messageListener(this::receive).subscribe();
            producer = client.newProducer(Schema.INT64).topic(name).producerName("numbers").enableBatching(false)
                    .sendTimeout(0, TimeUnit.SECONDS).create();
        }

        void send() {
            if (sent.get() - acknowledged.get() < UNACKNOWLEDGED_MAX) {
                producer.sendAsync(sent.getAndIncrement()).whenComplete((id, error) -> {
                    if (error != null) {
                        failure = error;
                    }
                    acknowledged.incrementAndGet();
                });
            }
        }

        /** A new owner delivers the messages again whose acknowledgement was not stored, but skips none. */
        private void receive(Consumer<Long> consumer, Message<Long> message) {
            if (message.getValue() > received.get()) {
                failure = name + " has delivered " + message.getValue() + " before " + received.get();
            }
            received.accumulateAndGet(message.getValue() + 1, Math::max);
            consumer.acknowledgeAsync(message);
        }
    }

    private Traffic(String[] urls) throws PulsarClientException {
        super(urls);
        // The client soon leaves a frozen broker.
        client = clients.keepAliveInterval(5, TimeUnit.SECONDS).connectionTimeout(5, TimeUnit.SECONDS)
                .maxBackoffInterval(2, TimeUnit.SECONDS).build();
        features = new Features(this);
    }

    public static void main(String[] urls) throws PulsarClientException {
        new Traffic(urls).serve();
    }

    @Override
    String respond(List<String> request) throws Exception {
        switch (request.get(0)) {
            case "use-features" -> features.use();
            case "verify-features" -> features.verify();
            case "add-topics" -> addTopics(
                    Integer.parseInt(request.get(1)), Integer.parseInt(request.get(2)), Integer.parseInt(request.get(3)));
            case "start" -> start();
            case "pause" -> {
                return String.valueOf(pause());
            }
            case "end-retention" -> endRetention();
            case "unload" -> unload();
            case "verify-schemas" -> verifySchemas();
            case "await-progress" -> awaitProgress();
            case "await-one-broker" ->
                    eventually("one broker is registered", () -> admin.brokers().getActiveBrokers().size() == 1);
            case "owner" -> {
                return String.valueOf(URI.create(admin.lookups().lookupTopic(topics.get(0).name)).getPort());
            }
            case "verify" -> {
                return String.valueOf(verify());
            }
            default -> throw new IllegalArgumentException("unknown request " + request);
        }
        return "";
    }

    /** Creates a namespace that retains all messages, with this many topics. */
    private void addTopics(int count, int ensemble, int ackQuorum) throws Exception {
        String namespace = createNamespace("ensemble-" + ensemble, ensemble, ackQuorum);
        namespaces.add(namespace);
        admin.namespaces().setDeduplicationStatus(namespace, true);
        admin.namespaces().setRetention(namespace, new RetentionPolicies(-1, -1));
        for (int number = 0; number < count; number++) {
            topics.add(new Topic("persistent://" + namespace + "/topic-" + number));
        }
    }

    private void start() throws Exception {
        sending = sender.scheduleWithFixedDelay(() -> topics.forEach(Topic::send), 0, 10, TimeUnit.MILLISECONDS);
        awaitProgress();
    }

    /** Returns the number of all messages so far, once each was acknowledged and received. */
    private long pause() throws Exception {
        // In the sender's thread, no round of messages is under way.
        sender.submit(() -> sending.cancel(false)).get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
        long total = 0;
        for (Topic topic : topics) {
            awaitReceipt(topic, topic.sent.get());
            total += topic.sent.get();
        }
        return total;
    }

    private void endRetention() throws Exception {
        for (String namespace : namespaces) {
            admin.namespaces().setRetention(namespace, new RetentionPolicies(0, 0));
        }
    }

    private void unload() throws Exception {
        for (String namespace : namespaces) {
            admin.namespaces().unload(namespace);
        }
        awaitProgress();
    }

    /** Pulsar would replace a lost schema by the producer's, which lacks the properties of the first one. */
    private void verifySchemas() throws Exception {
        for (Topic topic : topics) {
            assertEquals(admin.schemas().getSchemaInfo(topic.name, 0).getProperties(), FIRST_SCHEMA.getProperties());
        }
    }

    private void awaitProgress() throws Exception {
        List<Long> goals = topics.stream().map(topic -> topic.acknowledged.get() + PROGRESS).toList();
        for (int index = 0; index < topics.size(); index++) {
            awaitReceipt(topics.get(index), goals.get(index));
        }
    }

    private void awaitReceipt(Topic topic, long count) throws Exception {
        eventually(topic.name + " has delivered " + count + " messages", () -> {
            assertNull(failure);
            return topic.acknowledged.get() >= count && topic.received.get() >= count;
        });
    }

    /** Pauses, reads each topic from its beginning, and returns the number of all messages. */
    private long verify() throws Exception {
        long total = pause();
        for (Topic topic : topics) {
            long count = 0;
            try (Reader<Long> reader =
                    client.newReader(Schema.INT64).topic(topic.name).startMessageId(MessageId.earliest).create()) {
                while (reader.hasMessageAvailable()) {
                    assertEquals(reader.readNext(TIMEOUT_SECONDS, TimeUnit.SECONDS).getValue(), count++, topic.name);
                }
            }
            assertEquals(count, topic.sent.get(), topic.name);
        }
        return total;
    }
}
