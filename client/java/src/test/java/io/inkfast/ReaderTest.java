package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Optional;
import java.util.Random;
import org.junit.jupiter.api.Test;

final class ReaderTest extends ClusterFixture {
    private LogWriter write(int count) {
        LogWriter writer = log.takeOver().run();
        for (int index = 0; index < count; index++) {
            writer.append(bytes("r" + index));
        }
        writer.flush();
        return writer;
    }

    @Test
    void recordsKeepTheirFields() {
        byte[] large = new byte[1 << 20];
        new Random(1).nextBytes(large);
        LogWriter writer = write(0);
        writer.append(new byte[0]);
        writer.append(large);
        writer.close();
        try (LogIterator<LogRecord> records = log.read()) {
            assertArrayEquals(new byte[0], records.next().bytes());
            LogRecord record = records.next();
            assertArrayEquals(large, record.bytes());
            assertEquals(List.of(1L, writer.epoch()), List.of(record.position(), record.epoch()));
            assertEquals(0, Duration.between(record.time(), Instant.now()).toHours());
            LogRecord last = log.last().orElseThrow();
            assertEquals(List.of(record.epoch(), record.time()), List.of(last.epoch(), last.time()));
            assertThrows(NoSuchElementException.class, records::next);
            assertEquals(Optional.empty(), records.poll(TIMEOUT));
            assertTrue(records.hasEnded());
        }
    }

    @Test
    void aTailOfNewRecordsSkipsTheOldOnes() throws Exception {
        LogWriter writer = write(3);
        LogIterator<LogRecord> tail = log.tailNew();
        assertEquals(Optional.empty(), tail.poll(Duration.ZERO));
        assertFalse(tail.hasEnded());
        Task<LogRecord> first = Task.start(tail::next);
        eventually("a new record arrives", () -> writer.append(bytes("new")).await() > 0 && first.isDone());
        assertEquals("new", text(get(first)));
    }

    @Test
    void aConsumerCommitsOnlyWhatItHasReturned() {
        write(10).close();
        try (LogConsumer consumer = log.consumer("billing", Log.Start.BEGINNING)) {
            consumer.next();
            consumer.next();
            assertTrue(consumer.hasNext());
            consumer.commit();
            assertEquals(Map.of("billing", 2L), log.cursors());
            assertEquals(8, consumer.lag());
            assertEquals(8, consumer.recordsBehind());
            consumer.seek(9);
            consumer.seek(5);
            assertEquals("r5", text(consumer.next()));
            consumer.commitAt(3);
        }
        assertEquals("r3", text(log.consumer("billing", Log.Start.END).next()));
    }

    @Test
    void aWaitingConsumerCanCommitAndSeek() throws Exception {
        write(3).close();
        LogConsumer consumer = log.consumer("billing", Log.Start.END);
        Task<LogRecord> next = Task.blocked(consumer::next);
        consumer.commitAt(2);
        consumer.seek(1);
        assertEquals("r1", text(get(next)));
        assertEquals(2, consumer.position());
    }

    @Test
    void closingEndsAWait() throws Exception {
        write(0);
        LogIterator<LogRecord> tail = log.tail(0);
        Task<LogRecord> first = Task.blocked(tail::next);
        Task<LogRecord> second = Task.blocked(log.tail(0)::next);
        tail.close();
        assertFails(InkfastException.Closed.class, first);
        client.close();
        assertFails(InkfastException.Closed.class, second);
    }

    @Test
    void closingRacesWithReading() throws Exception {
        write(1000).close();
        for (int round = 0; round < count(20, 1000); round++) {
            LogIterator<LogRecord> tail = log.tail(0);
            Task<?> reader = Task.start(() -> {
                for (int position = 0; ; position++) {
                    assertEquals("r" + position, text(tail.next()));
                }
            });
            // In every other round, a request delays the close, so that the race has a different timing.
            if (round % 2 == 0) {
                log.end();
            }
            tail.close();
            assertFails(InkfastException.Closed.class, reader);
        }
    }
}
