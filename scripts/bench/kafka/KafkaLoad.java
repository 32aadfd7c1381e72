import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import org.HdrHistogram.Histogram;
import org.HdrHistogram.Recorder;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Runs a load for each line of its input, in one JVM that stays warm. The argument is a file of client properties.
 *
 * <pre>
 * append BYTES WINDOW SECONDS LINGER_MS BATCH_BYTES FSYNC   prints the records per second, and their p99 in microseconds
 * fill BYTES RECORDS                                        writes a topic, and prints the seconds
 * read BYTES RECORDS                                        reads that topic, and prints the seconds
 * </pre>
 */
public final class KafkaLoad {
    private static final Duration TIMEOUT = Duration.ofMinutes(2);
    /** Each load runs for this long before it is measured. */
    private static final int WARM_UP_SECONDS = 1;

    private final Map<String, Object> common = new HashMap<>();

    private KafkaLoad(Properties properties) {
        properties.forEach((key, value) -> common.put((String) key, value));
    }

    public static void main(String[] arguments) throws Exception {
        var properties = new Properties();
        try (var file = Files.newBufferedReader(Path.of(arguments[0]))) {
            properties.load(file);
        }
        var load = new KafkaLoad(properties);
        load.awaitBrokers();
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            System.out.println(load.run(new Scanner(line)));
        }
    }

    private void awaitBrokers() throws Exception {
        long deadline = System.nanoTime() + TIMEOUT.toNanos();
        try (var admin = Admin.create(common)) {
            while (admin.describeCluster().nodes().get().size() < 3) {
                check(System.nanoTime() < deadline, "the brokers have not registered");
                Thread.sleep(100);
            }
        }
    }

    private String run(Scanner request) throws Exception {
        String verb = request.next();
        byte[] record = new byte[request.nextInt()];
        new Random(1).nextBytes(record);
        long start = System.nanoTime();
        switch (verb) {
            case "fill" -> fill(record, request.nextInt());
            case "read" -> read(record.length, request.nextInt());
            default -> {
                return append(record, request);
            }
        }
        return Double.toString((System.nanoTime() - start) / 1e9);
    }

    private String append(byte[] record, Scanner request) throws Exception {
        var window = new Semaphore(request.nextInt());
        int seconds = request.nextInt();
        var latencies = new Recorder(3);
        var failure = new AtomicReference<Exception>();
        String topic = UUID.randomUUID().toString();
        try (var producer = producer(request.nextInt(), request.nextInt())) {
            create(topic, request.nextBoolean() ? Map.of("flush.messages", "1") : Map.of());
            producer.send(new ProducerRecord<>(topic, record)).get();
            for (int phase : new int[] {WARM_UP_SECONDS, seconds}) {
                latencies.reset();
                long end = System.nanoTime() + phase * 1_000_000_000L;
                while (System.nanoTime() < end) {
                    window.acquire();
                    long start = System.nanoTime();
                    producer.send(new ProducerRecord<>(topic, record), (metadata, error) -> {
                        if (error != null) {
                            failure.set(error);
                        }
                        latencies.recordValue((System.nanoTime() - start) / 1000);
                        window.release();
                    });
                }
            }
            Histogram measured = latencies.getIntervalHistogram();
            producer.flush();
            if (failure.get() != null) {
                throw failure.get();
            }
            return (double) measured.getTotalCount() / seconds + " " + measured.getValueAtPercentile(99);
        } finally {
            try (var admin = Admin.create(common)) {
                admin.deleteTopics(List.of(topic)).all().get();
            }
        }
    }

    private void fill(byte[] record, int count) throws Exception {
        String topic = "read-" + record.length;
        create(topic, Map.of());
        try (var producer = producer(5, 256 << 10)) {
            for (int index = 0; index < count; index++) {
                producer.send(new ProducerRecord<>(topic, record));
            }
        }
    }

    private void read(int recordBytes, int count) {
        var config = new HashMap<>(common);
        config.putAll(Map.of("max.poll.records", 10_000, "max.partition.fetch.bytes", 4 << 20));
        // Without a short wait, closing the consumer would wait for its last, empty fetch.
        config.putAll(Map.of("receive.buffer.bytes", -1, "fetch.max.wait.ms", 1));
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partition = new TopicPartition("read-" + recordBytes, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            long deadline = System.nanoTime() + TIMEOUT.toNanos();
            for (long bytes = 0; bytes < (long) recordBytes * count; ) {
                check(System.nanoTime() < deadline, "records are missing");
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    bytes += record.value().length;
                }
            }
        }
    }

    private KafkaProducer<byte[], byte[]> producer(int lingerMs, int batchBytes) {
        var config = new HashMap<>(common);
        config.putAll(Map.of("acks", "all", "linger.ms", lingerMs, "batch.size", batchBytes));
        config.putAll(Map.of("max.request.size", 8 << 20, "buffer.memory", 128L << 20, "send.buffer.bytes", -1));
        return new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private void create(String topic, Map<String, String> settings) throws Exception {
        try (var admin = Admin.create(common)) {
            admin.createTopics(List.of(new NewTopic(topic, 1, (short) 3).configs(settings))).all().get();
        }
    }

    private static void check(boolean holds, String otherwise) {
        if (!holds) {
            throw new IllegalStateException(otherwise);
        }
    }
}
