import static java.nio.charset.StandardCharsets.UTF_8;

import io.inkfast.Append;
import io.inkfast.Client;
import io.inkfast.InkfastException;
import io.inkfast.Log;
import io.inkfast.LogIterator;
import io.inkfast.LogRecord;
import io.inkfast.LogWriter;
import io.inkfast.TestCluster;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.LongFunction;
import java.util.stream.IntStream;

/**
 * Durable counters: a replicated service on a log. An instance is the leader, and can be called concurrently.
 * client/docs/replicated-service.md has the rules that it follows.
 */
public final class ReplicatedService implements AutoCloseable {
    /** How many keys a snapshot writes before it releases the lock. */
    private static final int SNAPSHOT_CHUNK = 100;
    /** A snapshot ends by setting this key to the position at which it began. */
    private static final String SNAPSHOT_KEY = "snapshot";
    /** How often a standby without new records looks at its campaign. */
    private static final Duration POLL = Duration.ofMillis(20);

    /** Sets a key of the state, or deletes it if the value is null. */
    record Change(String key, Long value) {
        static Change decode(byte[] command) {
            String[] parts = new String(command, UTF_8).split("=", 2);
            return new Change(parts[1], parts[0].isEmpty() ? null : Long.valueOf(parts[0]));
        }

        byte[] encode() {
            return ((value == null ? "" : value) + "=" + key).getBytes(UTF_8);
        }

        void applyTo(Map<String, Long> state) {
            state.compute(key, (same, old) -> value);
        }
    }

    /** The state that the records before a position give. */
    static final class Replica {
        /** The counters, and the number and the response of each client's last request. */
        private final Map<String, Long> state = new HashMap<>();
        /** An operator has accepted the gaps that end at this position or before. */
        private final long acceptedGap;

        private long position;
        /** The position at which the replay began. */
        private long start;
        /** Whether this instance knows that the log has existed. If so, it never creates the log. */
        boolean hasSeenLog;

        Replica() {
            this(0);
        }

        Replica(long acceptedGap) {
            this.acceptedGap = acceptedGap;
        }

        /** Applies the records from the position on, until they end or the condition holds. */
        void follow(Log log, LongFunction<LogIterator<LogRecord>> read, BooleanSupplier isDone) {
            skipTrimmed(log);
            while (true) {
                try (LogIterator<LogRecord> records = read.apply(position)) {
                    while (!records.hasEnded() && !isDone.getAsBoolean()) {
                        applyNext(records);
                    }
                    return;
                } catch (InkfastException.Trimmed | InkfastException.Lost error) {
                    // With an archive, trimmed records are lost only if it lacks them.
                    if (skipTrimmed(log)) {
                        continue;
                    }
                    if (!(error instanceof InkfastException.Lost lost) || lost.to() > acceptedGap) {
                        throw error;
                    }
                    position = lost.to();
                }
            }
        }

        /** Starts again at the log's first position if the next record was trimmed. Returns whether it was. */
        private boolean skipTrimmed(Log log) {
            while (true) {
                try {
                    long first = log.first();
                    hasSeenLog = true;
                    boolean isTrimmed = position < first;
                    if (isTrimmed) {
                        // The trimmed records may have deleted keys. The remaining ones hold the whole state.
                        restartAt(first);
                    }
                    return isTrimmed;
                } catch (InkfastException.Unavailable error) {
                    System.err.println("retrying a read: " + error.getMessage());
                    LockSupport.parkNanos(POLL.toNanos());
                }
            }
        }

        private void applyNext(LogIterator<LogRecord> records) {
            try {
                records.poll(POLL).ifPresent(record -> {
                    record.commands().forEach(command -> Change.decode(command).applyTo(state));
                    position = record.position() + 1;
                });
            } catch (InkfastException.Unavailable error) {
                System.err.println("retrying a read: " + error.getMessage());
            }
        }

        private void restartAt(long first) {
            state.clear();
            position = first;
            start = first;
        }
    }

    final LogWriter writer;
    /** It includes changes that are not confirmed yet, so it is discarded with the writer. Guarded by its monitor. */
    private final Map<String, Long> state;

    private ReplicatedService(LogWriter writer, Map<String, Long> state) {
        this.writer = writer;
        this.state = new HashMap<>(state);
    }

    /** Follows the log as a warm standby, until this instance is the leader. */
    static ReplicatedService elect(Log log, String address, Replica replica) {
        if (!replica.hasSeenLog) {
            createIfMissing(log);
        }
        CompletableFuture<LogWriter> campaign = log.campaign(address.getBytes(UTF_8)).onlyExisting().runAsync();
        try {
            replica.follow(log, log::tail, campaign::isDone);
            LogWriter writer = campaign.join();
            if (replica.position > writer.start()) {
                throw new IllegalStateException(
                        "log " + log.name() + " was deleted, and another program has created one with its name");
            }
            replica.follow(log, writer::read, () -> false);
            ReplicatedService leader = new ReplicatedService(writer, replica.state);
            if (replica.acceptedGap > 0) {
                if (replica.state.getOrDefault(SNAPSHOT_KEY, 0L) < replica.start) {
                    throw new IllegalStateException(
                            "the log has no complete snapshot: restore it from an earlier position");
                }
                // Its trim deletes the gap, unless a cursor has not passed that yet.
                leader.snapshot();
            }
            return leader;
        } catch (RuntimeException error) {
            // Another instance can then lead.
            campaign.cancel(false);
            campaign.thenAccept(LogWriter::abort);
            throw error;
        }
    }

    /** Creates the log at the service's first start. It fences no writer. */
    private static void createIfMissing(Log log) {
        while (true) {
            try {
                log.takeOver().after(OptionalLong.empty()).run().close();
                return;
            } catch (InkfastException.Fenced error) {
                // The log exists already.
                return;
            } catch (InkfastException.Unavailable error) {
                System.err.println("retrying to create the log: " + error.getMessage());
                LockSupport.parkNanos(Duration.ofSeconds(1).toNanos());
            }
        }
    }

    /** Adds to a counter. The future has the new value once it is durable. */
    CompletableFuture<Long> add(String client, long number, String name, long amount) {
        return update(client, number, name, value -> value + amount);
    }

    CompletableFuture<?> delete(String client, long number, String name) {
        return update(client, number, name, value -> null);
    }

    /** Executes a request once. A client numbers its requests, and repeats each until it has a response. */
    private CompletableFuture<Long> update(String client, long number, String name, LongFunction<Long> compute) {
        String counter = "counter/" + name;
        String lastNumber = "number/" + client;
        String lastResponse = "response/" + client;
        synchronized (state) {
            if (number < state.getOrDefault(lastNumber, number)) {
                String why = "request " + number + " is outdated: a client that restarts needs a new id";
                return CompletableFuture.failedFuture(new IllegalArgumentException(why));
            }
            List<Change> changes = List.of(new Change(lastResponse, state.getOrDefault(lastResponse, 0L)));
            if (number > state.getOrDefault(lastNumber, Long.MIN_VALUE)) {
                Long value = compute.apply(state.getOrDefault(counter, 0L));
                changes = List.of(
                        new Change(counter, value),
                        new Change(lastNumber, number),
                        new Change(lastResponse, value == null ? 0L : value));
            }
            // A repeated request appends its response again, so it too waits until the first attempt is confirmed.
            Append append = writer.appendCommands(changes.stream().map(Change::encode).toList());
            changes.forEach(change -> change.applyTo(state));
            long response = state.get(lastResponse);
            return append.confirmed().thenApply(position -> response);
        }
    }

    /** Returns the current value of a counter, as a linearizable read. */
    long get(String name) {
        long value;
        synchronized (state) {
            value = state.getOrDefault("counter/" + name, 0L);
        }
        writer.ensureLinearizable();
        return value;
    }

    /** Appends the whole state again without blocking updates for long, and trims the earlier records. */
    void snapshot() {
        // A trim deletes only whole segments, so the snapshot starts a new one.
        long begin = writer.log().roll();
        List<String> keys;
        synchronized (state) {
            keys = List.copyOf(state.keySet());
        }
        for (int from = 0; from < keys.size(); from += SNAPSHOT_CHUNK) {
            List<String> chunk = keys.subList(from, Math.min(from + SNAPSHOT_CHUNK, keys.size()));
            synchronized (state) {
                // A key that was deleted in the meantime is written as a deletion.
                writer.appendCommands(chunk.stream().map(key -> new Change(key, state.get(key)).encode()).toList());
            }
        }
        synchronized (state) {
            state.put(SNAPSHOT_KEY, begin);
            writer.appendCommands(List.of(new Change(SNAPSHOT_KEY, begin).encode()));
        }
        writer.ensureLinearizable();
        writer.log().trim(begin);
    }

    /** Steps down. */
    @Override
    public void close() {
        writer.close();
    }

    public static void main(String[] arguments) {
        try (TestCluster cluster = TestCluster.start();
                Client one = cluster.connect();
                Client two = cluster.connect()) {
            ReplicatedService first = elect(one.log("counters"), "10.0.0.1:8080", new Replica());
            Log log = two.log("counters");
            var standby = CompletableFuture.supplyAsync(() -> elect(log, "10.0.0.2:8080", new Replica()));
            for (int number : IntStream.rangeClosed(1, 20).toArray()) {
                IntStream.range(0, 100)
                        .mapToObj(client -> first.add("client-" + client, number, "visits", 1))
                        .toList()
                        .forEach(CompletableFuture::join);
                first.snapshot();
            }

            // The first leader shuts down. If it crashed instead, the standby would wait for its lease to expire.
            first.close();
            try (ReplicatedService second = standby.join()) {
                // The new leader recognises a repeated request, and executes only the next one.
                second.add("client-0", 20, "visits", 1).join();
                check(second.add("client-0", 21, "visits", 1).join() == 2001, "each request counts once");
                System.out.println("the second leader has counted " + second.get("visits") + " visits");
            }
            try {
                first.get("visits");
                check(false, "a former leader serves nothing");
            } catch (InkfastException error) {
                System.out.println("the first leader refuses to respond: " + error.getMessage());
            }
        }
    }

    static void check(boolean holds, String expectation) {
        if (!holds) {
            throw new AssertionError("expected that " + expectation);
        }
    }
}
