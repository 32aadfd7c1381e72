package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

final class WriterTest extends ClusterFixture {
    @Test
    void sixteenThreadsShareAWriter() throws Exception {
        int each = count(200, 10_000);
        Map<Long, String> confirmed = new ConcurrentHashMap<>();
        // The budget is small, so that the threads also wait for it.
        try (Client small = Client.connect(config().withUnconfirmedBytes(64 << 10));
                LogWriter writer = small.log(log.name()).takeOver().run()) {
            var tasks = IntStream.range(0, 16).mapToObj(thread -> Task.start(() -> {
                List<Append> appends = new ArrayList<>();
                for (int index = 0; index < each; index++) {
                    appends.add(writer.append(bytes(thread + ":" + index)));
                }
                for (int index = 0; index < each; index++) {
                    confirmed.put(appends.get(index).await(), thread + ":" + index);
                }
                return null;
            })).toList();
            for (Task<?> task : tasks) {
                get(task);
            }
        }
        List<String> read = texts(log.read());
        assertEquals(16 * each, read.size());
        for (int position = 0; position < read.size(); position++) {
            assertEquals(confirmed.get((long) position), read.get(position));
        }
    }

    @Test
    void groupedRecordsAreSentAlthoughNobodyWaitsForThem() throws Exception {
        try (LogWriter writer = log.takeOver().run()) {
            stall();
            Append first = writer.append(bytes("first"));
            for (int thread = 0; thread < Confirmations.MANY_WAITERS; thread++) {
                Task.blocked(first::await);
            }
            writer.append(bytes("second"));
            Append third = writer.append(bytes("third"));
            assertEquals(2, third.position());
            resume();
            eventually("the group is confirmed", third.confirmed()::isDone);
            assertEquals(List.of("first", "second", "third"), texts(writer.read(0)));
        }
    }

    @Test
    void futuresCompleteInOrder() throws Exception {
        try (LogWriter writer = log.takeOver().run()) {
            List<CompletableFuture<Boolean>> checks = new ArrayList<>();
            CompletableFuture<Long> last = CompletableFuture.completedFuture(-1L);
            for (int index = 1; index <= count(3000, 100_000); index++) {
                CompletableFuture<Long> previous = last;
                last = writer.append(RECORD).confirmed();
                checks.add(last.thenApply(position -> previous.getNow(-2L) == position - 1));
                // A flush also confirms appends, concurrently with the dispatcher.
                if (index % 500 == 0) {
                    writer.flush();
                }
            }
            for (var check : checks) {
                assertTrue(get(check));
            }
        }
    }

    @Test
    void aBlockedCallbackDelaysOnlyTheLaterFuturesOfItsWriter() throws Exception {
        LogWriter writer = log.takeOver().run();
        LogWriter other = client.log(log.name() + "-other").takeOver().run();
        var inCallback = new CompletableFuture<Long>();
        var release = new CompletableFuture<Void>();
        stall();
        writer.append(RECORD).confirmed().thenRun(() -> {
            inCallback.complete(writer.append(RECORD).await());
            release.join();
        });
        resume();
        try {
            assertEquals(1, get(inCallback));
            Append later = writer.append(RECORD);
            assertEquals(2, later.await());
            assertEquals(0, get(other.append(RECORD).confirmed()));
            assertFalse(later.confirmed().isDone());
            release.complete(null);
            assertEquals(2, get(later.confirmed()));
        } finally {
            release.complete(null);
        }
    }

    @Test
    void abortMakesOnlyUnconfirmedAppendsUnknown() throws Exception {
        LogWriter writer = log.takeOver().run();
        Append confirmed = writer.append(RECORD);
        writer.flush();
        var closed = writer.closed();
        stall();
        List<Append> appends = Stream.generate(() -> writer.append(RECORD)).limit(10).toList();
        writer.abort();
        assertEquals(0, get(confirmed.confirmed()));
        for (Append append : appends) {
            var error = assertFails(InkfastException.UnknownOutcome.class, append.confirmed());
            assertEquals(List.of(writer.epoch(), append.position()), List.of(error.epoch(), error.position()));
            assertTrue(error.mayHaveHappened());
        }
        assertInstanceOf(InkfastException.Closed.class, get(closed));
    }

    @Test
    void outcomesAreTrueWhenTheWriterEndsDuringAppends() throws Exception {
        List<BiConsumer<Client, LogWriter>> endings = List.of(
                (own, writer) -> writer.close(),
                (own, writer) -> writer.abort(),
                (own, writer) -> own.close(),
                (own, writer) -> client.log(writer.log().name()).takeOver().run().close());
        for (int round = 0; round < endings.size() * count(1, 25); round++) {
            var ending = endings.get(round % endings.size());
            try (Client own = Client.connect(config())) {
                LogWriter writer = own.log(log.name() + "-" + round).takeOver().run();
                race(writer, () -> ending.accept(own, writer));
            }
        }
    }

    private void race(LogWriter writer, Runnable ending) throws Exception {
        Map<Append, String> accepted = new ConcurrentHashMap<>();
        var underWay = new CountDownLatch(100);
        var tasks = IntStream.range(0, 4).mapToObj(thread -> Task.start(() ->
                assertThrows(InkfastException.class, () -> {
                    for (int index = 1; ; index++) {
                        Append append = writer.append(bytes(thread + ":" + index));
                        accepted.put(append, thread + ":" + index);
                        underWay.countDown();
                        if (index % 50 == 0) {
                            append.await();
                        }
                    }
                }))).toList();
        assertTrue(underWay.await(TIMEOUT.toSeconds(), TimeUnit.SECONDS));
        ending.run();
        for (Task<?> task : tasks) {
            get(task);
        }
        Log same = client.log(writer.log().name());
        same.takeOver().run().close();
        List<String> read = texts(same.read());
        for (var entry : accepted.entrySet()) {
            int position = (int) entry.getKey().position();
            Throwable error = get(entry.getKey().confirmed().handle((at, failure) -> failure));
            if (error == null) {
                assertEquals(entry.getValue(), read.get(position));
            } else if (!(error instanceof InkfastException.UnknownOutcome)) {
                assertTrue(position >= read.size(), "position " + position + " is in the log after " + error);
            }
        }
    }
}
