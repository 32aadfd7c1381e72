import static java.nio.charset.StandardCharsets.UTF_8;

import io.inkfast.Append;
import io.inkfast.Client;
import io.inkfast.InkfastException;
import io.inkfast.Log;
import io.inkfast.LogIterator;
import io.inkfast.LogRecord;
import io.inkfast.LogWriter;
import io.inkfast.TestCluster;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;

/** Durable counters: a replicated service on a log. An instance is the leader, and can be called concurrently. */
public final class ReplicatedService implements AutoCloseable {
    /** How many counters a snapshot writes before it releases the lock. */
    private static final int SNAPSHOT_CHUNK = 100;

    private final LogWriter writer;
    /** The result of all changes, including those that are not confirmed yet. Guarded by its monitor. */
    private final Map<String, Long> counters;

    private ReplicatedService(LogWriter writer, Map<String, Long> counters) {
        this.writer = writer;
        this.counters = counters;
    }

    /** Waits until this instance is the leader, and replays the log. */
    static ReplicatedService elect(Log log, String address) {
        LogWriter writer = log.campaign(address.getBytes(UTF_8)).run();
        try {
            return new ReplicatedService(writer, replay(log));
        } catch (RuntimeException error) {
            // Let another instance lead.
            writer.abort();
            throw error;
        }
    }

    private static Map<String, Long> replay(Log log) {
        while (true) {
            try (LogIterator<LogRecord> records = log.read()) {
                Map<String, Long> counters = new HashMap<>();
                for (LogRecord record : records) {
                    for (byte[] change : record.commands()) {
                        String[] parts = new String(change, UTF_8).split("=", 2);
                        counters.put(parts[1], Long.valueOf(parts[0]));
                    }
                }
                return counters;
            } catch (InkfastException.Trimmed | InkfastException.Unavailable error) {
                // If the previous leader has trimmed the log concurrently, the remaining records hold the full state.
                System.err.println("replaying the log again: " + error.getMessage());
            }
        }
    }

    /** Adds to a counter. The future has the new value once it is durable. */
    CompletableFuture<Long> add(String name, long amount) {
        synchronized (counters) {
            long value = counters.getOrDefault(name, 0L) + amount;
            // Log the result, in execution order.
            Append append = writer.appendCommands(List.of(change(name, value)));
            counters.put(name, value);
            return append.confirmed().thenApply(position -> value);
        }
    }

    /** Returns the current value of a counter, as a linearizable read. */
    long get(String name) {
        long value;
        synchronized (counters) {
            value = counters.getOrDefault(name, 0L);
        }
        writer.ensureLinearizable();
        return value;
    }

    /** Appends all counters again without blocking updates for long, and trims the earlier records. */
    void snapshot() {
        // A trim deletes only whole segments, so the snapshot starts a new one.
        long begin = writer.log().roll();
        List<String> names;
        synchronized (counters) {
            names = List.copyOf(counters.keySet());
        }
        for (int from = 0; from < names.size(); from += SNAPSHOT_CHUNK) {
            List<String> chunk = names.subList(from, Math.min(from + SNAPSHOT_CHUNK, names.size()));
            synchronized (counters) {
                writer.appendCommands(chunk.stream().map(name -> change(name, counters.get(name))).toList());
            }
        }
        writer.ensureLinearizable();
        writer.log().trim(begin);
    }

    /** Steps down. */
    @Override
    public void close() {
        writer.close();
    }

    private static byte[] change(String name, long value) {
        return (value + "=" + name).getBytes(UTF_8);
    }

    public static void main(String[] arguments) {
        try (TestCluster cluster = TestCluster.start();
                Client one = cluster.connect();
                Client two = cluster.connect()) {
            ReplicatedService first = elect(one.log("counters"), "10.0.0.1:8080");
            var standby = CompletableFuture.supplyAsync(() -> elect(two.log("counters"), "10.0.0.2:8080"));
            for (int round = 0; round < 20; round++) {
                Stream.generate(() -> first.add("visits", 1)).limit(100).toList().forEach(CompletableFuture::join);
                first.snapshot();
            }
            check(one.log("counters").info().first() > 0, "the snapshots have replaced the first records");

            // The first leader shuts down. If it crashed instead, the standby would wait for its lease to expire.
            first.close();
            try (ReplicatedService second = standby.join()) {
                check(second.add("visits", 1).join() == 2001, "the second leader has all changes");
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

    private static void check(boolean holds, String expectation) {
        if (!holds) {
            throw new AssertionError("expected that " + expectation);
        }
    }
}
