package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

final class InterruptTest extends ClusterFixture {
    private static void assertInterruptible(Executable wait) throws Exception {
        Task<Boolean> task = Task.blocked(() -> {
            assertThrows(UncheckedInterruptedException.class, wait);
            return Thread.interrupted();
        });
        task.thread.interrupt();
        assertTrue(get(task), "the interrupt status is set");
    }

    @Test
    void everyRequestIsInterruptible() throws Exception {
        LogWriter writer = log.takeOver().run();
        writer.append(RECORD).await();
        LogConsumer consumer = log.consumer("consumer", Log.Start.BEGINNING);
        consumer.next();
        Log other = client.log(log.name() + "-other");
        Cursor cursor = other.cursor("cursor");
        stall();
        List<Executable> requests = List.of(
                () -> Client.connect(config()).listLogs(),
                client::listLogs,
                other.takeOver()::run,
                other::info,
                other::end,
                () -> other.positionAt(Instant.now()),
                () -> other.outcome(1, 0),
                () -> other.trim(0),
                other::seal,
                other::delete,
                other::options,
                () -> other.setOptions(LogOptions.defaults()),
                other::retention,
                () -> other.setRetention(Retention.unlimited()),
                other::cursors,
                cursor::get,
                () -> cursor.set(0, 0),
                cursor::delete,
                () -> other.consumer("cursor", Log.Start.END),
                other.read()::hasNext,
                consumer::commit,
                consumer::lag,
                writer::ensureLinearizable);
        for (Executable request : requests) {
            assertInterruptible(request);
        }
    }

    @Test
    void aCloseThatTimesOutAbortsTheWriter() throws Exception {
        try (Client impatient = Client.connect(config().withDeadline(Config.Deadline.CLOSE, Duration.ofMillis(200)))) {
            LogWriter writer = impatient.log(log.name()).takeOver().run();
            stall();
            writer.append(RECORD);
            assertThrows(InkfastException.TimedOut.class, writer::close);
            assertThrows(InkfastException.Closed.class, writer::status);
            resume();
        }
    }

    @Test
    void interruptedWaitsLeaveTheWriterUsable() throws Exception {
        try (Client small = Client.connect(config().withUnconfirmedBytes(1 << 20))) {
            LogWriter writer = small.log(log.name()).takeOver().run();
            byte[] record = new byte[64 << 10];
            stall();
            List<Append> appends = new ArrayList<>();
            var full = assertThrows(InkfastException.BudgetFull.class, () -> {
                while (appends.size() < 100) {
                    appends.add(writer.tryAppend(record));
                }
            });
            assertTrue(full.isRetryable());
            Append first = appends.get(0);
            assertInterruptible(() -> writer.append(record));
            assertInterruptible(first::await);
            assertInterruptible(writer::flush);
            assertThrows(TimeoutException.class, () -> first.confirmed().get(1, TimeUnit.MILLISECONDS));
            Task<Append> waiting = Task.blocked(() -> writer.append(record));

            resume();
            assertEquals(appends.size(), get(get(waiting).confirmed()), "the interrupted append has no position");
            assertEquals(0, get(first.confirmed()));
            assertEquals(appends.size() + 1, writer.flush());
        }
    }

    @Test
    void anInterruptedCloseAbortsTheWriter() throws Exception {
        LogWriter writer = log.takeOver().run();
        stall();
        Append append = writer.append(RECORD);
        assertInterruptible(writer::close);
        assertTrue(writer.isClosed());
        assertFails(InkfastException.UnknownOutcome.class, append.confirmed());
    }

    @Test
    void waitsForOtherClientsAreInterruptible() throws Exception {
        assertInterruptible(log::awaitCreated);
        LogWriter leader = log.campaign(bytes("first")).run();
        assertInterruptible(log.campaign(bytes("second"))::run);
        LogIterator<Leader> leaders = log.leaders();
        assertEquals(leader.epoch(), leaders.next().epoch().orElseThrow());
        LogIterator<LogRecord> tail = log.tail(0);
        assertInterruptible(tail::hasNext);
        assertInterruptible(tail::next);
        assertInterruptible(() -> tail.poll(TIMEOUT));
        assertInterruptible(log.consumer("consumer", Log.Start.END)::next);

        leader.append(RECORD);
        assertEquals(0, tail.poll(TIMEOUT).orElseThrow().position());
    }

    @Test
    void anInterruptedThreadCanCloseAClient() throws Exception {
        Task<?> waiting = Task.blocked(() -> {
            log.awaitCreated();
            return null;
        });
        Thread.currentThread().interrupt();
        client.close();
        assertTrue(Thread.interrupted());
        assertFails(InkfastException.Closed.class, waiting);
    }

    @Test
    void interruptsAndTimeoutsNeitherLoseNorRepeatRecords() throws Exception {
        List<String> written = IntStream.range(0, count(100, 5000)).mapToObj(String::valueOf).toList();
        LogWriter writer = log.takeOver().run();
        LogIterator<LogRecord> tail = log.tail(0);
        Task<List<String>> reader = Task.start(() -> {
            List<String> read = new ArrayList<>();
            while (!tail.hasEnded()) {
                try {
                    tail.poll(Duration.ofNanos(read.size() % 3 * 200_000)).ifPresent(it -> read.add(text(it)));
                } catch (UncheckedInterruptedException interrupt) {
                    Thread.interrupted();
                }
            }
            return read;
        });
        for (String record : written) {
            writer.append(bytes(record)).await();
            reader.thread.interrupt();
        }
        writer.seal();
        assertEquals(written, get(reader));
        assertFalse(tail.hasNext());
    }
}
