package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;

/** What the golden scripts do not reach: configuration, metrics, events and the remaining fields. */
final class ClientTest extends ClusterFixture {
    @Test
    void connectsWithoutAConfigurationFile() throws Exception {
        log.takeOver().run().close();
        var address = Pattern.compile("127\\.0\\.0\\.1:\\d+").matcher(Files.readString(configFile()));
        assertTrue(address.find());
        List<String> metastore = List.of(address.group());
        Path certs = configFile().getParent();
        Config pem = Config.fromPem(metastore, Files.readAllBytes(certs.resolve("ca.pem")),
                Files.readAllBytes(certs.resolve("client.pem")), Files.readAllBytes(certs.resolve("client.key")));
        Config limited = pem.withBacklogBytes(1 << 26).withReadBytes(1 << 20);
        for (Config config : List.of(Config.fromCerts(metastore, certs), limited)) {
            try (Client other = Client.connect(config.withDeadline(Config.Deadline.METASTORE, TIMEOUT))) {
                assertTrue(other.listLogs().contains(log.name()));
            }
        }
    }

    @Test
    void metricsAreRecorded() {
        try (Client other = Client.connect(config().withMetrics(true))) {
            other.log(log.name()).takeOver().run().append(RECORD).await();
            assertTrue(other.metrics().contains("# TYPE inkfast_"), other.metrics());
        }
    }

    @Test
    void eventsReachTheSystemLogger() throws Exception {
        Logger logger = Logger.getLogger("io.inkfast");
        var level = new CompletableFuture<Level>();
        logger.setFilter(event -> {
            if (event.getMessage().contains("log rolled") && event.getMessage().contains(log.name())) {
                level.complete(event.getLevel());
            }
            return false;
        });
        try (LogWriter writer = log.takeOver().withOptions(LogOptions.defaults().withSegmentBytes(4096)).run()) {
            eventually("a new segment is logged", () -> writer.append(new byte[4096]).await() > 0 && level.isDone());
            assertEquals(Level.INFO, get(level));
        } finally {
            logger.setFilter(null);
        }
    }

    @Test
    void storedSettingsAndDescriptionsKeepTheirFields() {
        LogOptions options = LogOptions.defaults()
                .withReplication(3, 2, 1).withSegmentBytes(12_345).withSegmentAge(Duration.ofMinutes(7));
        LogWriter writer = log.takeOver().withOptions(options).announce(RECORD).withLease(TIMEOUT).run();
        assertEquals(options.toString(), log.options().toString());
        log.setOptions(options.withStrictRacks(true));
        assertTrue(log.options().strictRacks());
        log.setOptions(options.withReplication(3, 3, 2).withSurviveRackLoss(true).withGroup("ssd"));
        assertTrue(log.options().surviveRackLoss());
        assertEquals("ssd", log.options().group().orElseThrow());
        Retention retention = Retention.unlimited().withAge(Duration.ofDays(1)).withIgnoredCursors(true);
        log.setRetention(retention);
        assertEquals(retention.toString(), log.retention().toString());

        writer.append(RECORD).await();
        WriterStatus status = writer.status();
        assertEquals(3, status.bookies().size());
        assertTrue(status.latency().toNanos() > 0 && status.bookieFailures() >= 0 && status.missingBookies() >= 0);
        LogInfo info = log.info();
        assertEquals(List.of(writer.epoch(), 0L), List.of(info.epoch(), info.deletedSegments()));
        assertEquals(0, Duration.between(info.segmentCreatedAt(), Instant.now()).toHours());
    }
}
