package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Bad input and stale objects. */
final class MisuseTest extends ClusterFixture {
    private static void assertEachThrows(Class<? extends Throwable> type, Executable... calls) {
        assertAll(Stream.of(calls).map(call -> () -> assertThrows(type, call)));
    }

    @Test
    void badInputThrowsAndLeavesTheWriterUsable() {
        LogWriter writer = log.takeOver().run();
        LogConsumer consumer = log.consumer("consumer", Log.Start.END);
        Duration negative = Duration.ofNanos(-1);
        assertEachThrows(NullPointerException.class,
                () -> Client.connect(null),
                () -> Config.fromFile(null),
                () -> Config.fromPem(Arrays.asList((String) null), RECORD, RECORD, RECORD),
                () -> client.log(null),
                () -> log.campaign(null),
                () -> log.cursor(null),
                () -> log.consumer("consumer", null),
                () -> log.positionAt(null),
                () -> log.setOptions(null),
                () -> log.setRetention(null),
                () -> writer.append(null),
                () -> writer.appendCommands(Arrays.asList(RECORD, null)),
                () -> consumer.poll(null));
        assertEachThrows(IllegalArgumentException.class,
                () -> config().withThreads(-1),
                () -> log.takeOver().after(-1),
                () -> log.takeOver().withLease(negative),
                () -> log.read(-1),
                () -> log.read(0, -1),
                () -> log.tail(-1),
                () -> log.trim(-1),
                () -> log.outcome(-1, 0),
                () -> log.positionAt(Instant.MIN),
                () -> log.cursor("cursor").set(-1, 0),
                () -> LogOptions.defaults().withReplication(3, -1, 2),
                () -> Retention.unlimited().withAge(negative),
                () -> writer.appendCommands(List.of()),
                () -> consumer.poll(negative),
                () -> consumer.seek(-1),
                () -> consumer.commitAt(-1),
                () -> TestCluster.start(0));
        assertEachThrows(InkfastException.Invalid.class,
                () -> Client.connect(Config.fromFile(configFile().resolveSibling("missing.toml"))),
                () -> Client.connect(config().withThreads(0)),
                () -> client.log("a\0b").takeOver().run(),
                () -> log.campaign(RECORD).after(1).run());
        byte[] tooLarge = new byte[(16 << 20) + 1];
        assertEachThrows(InkfastException.TooLarge.class,
                () -> writer.append(tooLarge),
                () -> writer.tryAppend(tooLarge));

        assertEquals(0, writer.append(RECORD).await());
        assertEquals(0, consumer.poll(ChronoUnit.FOREVER.getDuration()).orElseThrow().position());
    }

    @Test
    void badInputForLedgersThrows() {
        LedgerOptions options = LedgerOptions.defaults();
        try (LedgerWriter writer = client.createLedger(); LedgerReader reader = client.openLedger(writer.id())) {
            assertEachThrows(NullPointerException.class,
                    () -> client.createLedger(null),
                    () -> client.listLedgers(null),
                    () -> options.withNamespace(null),
                    () -> options.withCustomMetadata(Collections.singletonMap("key", null)),
                    () -> writer.append(null));
            assertEachThrows(IllegalArgumentException.class,
                    () -> client.openLedger(-1),
                    () -> client.recoverLedger(-1),
                    () -> client.deleteLedger(-1),
                    () -> options.withReplication(3, -1, 2),
                    () -> options.withCustomMetadata(Map.of("a\0b", RECORD)),
                    () -> reader.read(0, -1),
                    () -> reader.tail(-1));
        }
        LedgerOptions reserved = options.withCustomMetadata(Map.of("inkfast.mine", RECORD));
        String message = assertThrows(InkfastException.Invalid.class, () -> client.createLedger(reserved)).getMessage();
        assertTrue(message.contains("inkfast."), message);
    }

    @Test
    void theObjectsOfAClosedClientThrowClosed() throws Exception {
        LogWriter writer = log.takeOver().run();
        writer.append(RECORD);
        writer.flush();
        LogConsumer consumer = log.consumer("consumer", Log.Start.BEGINNING);
        assertTrue(consumer.hasNext());
        client.close();
        client.close();
        assertEachThrows(InkfastException.Closed.class,
                client::listLogs,
                log::end,
                log::read,
                log.takeOver()::run,
                log.cursor("cursor")::get,
                () -> writer.append(RECORD),
                writer::flush,
                writer::status,
                writer::close,
                consumer::next,
                consumer::commit);
        assertTrue(writer.isClosed());
        assertInstanceOf(InkfastException.Closed.class, get(writer.closed()));
        consumer.close();
    }

    @Test
    void closedWritersAndReadersThrowClosed() {
        LogWriter closed = log.takeOver().run();
        closed.close();
        closed.close();
        LogWriter aborted = log.takeOver().run();
        aborted.abort();
        aborted.abort();
        aborted.close();
        LogIterator<LogRecord> records = log.read();
        records.close();
        records.close();
        assertEachThrows(InkfastException.Closed.class,
                () -> closed.append(RECORD),
                () -> aborted.append(RECORD),
                aborted::seal,
                records::hasNext);
    }
}
