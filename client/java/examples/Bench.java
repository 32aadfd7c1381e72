import io.inkfast.Append;
import io.inkfast.Client;
import io.inkfast.Log;
import io.inkfast.LogIterator;
import io.inkfast.LogRecord;
import io.inkfast.LogWriter;
import java.util.Arrays;
import java.util.Locale;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.function.Supplier;
import java.util.stream.LongStream;
import java.util.stream.Stream;

/**
 * Measures appends and reads on the cluster of INKFAST_CONFIG. Arguments: RECORD_BYTES WINDOW SECONDS [threads]. With
 * the last one, each record in flight is that of a thread, which waits for its confirmation.
 */
public final class Bench {
    /** How long the warm-up for the JIT compiler takes. */
    private static final double WARM_UP_SECONDS = 6;

    private record Result(double appendsPerSecond, double medianMillis, double readsPerSecond) {}

    private Bench() {}

    public static void main(String[] arguments) {
        boolean hasThreads = arguments.length == 4 && arguments[3].equals("threads");
        if (arguments.length != 3 && !hasThreads) {
            System.err.println("usage: Bench RECORD_BYTES WINDOW SECONDS [threads]");
            System.exit(2);
        }
        byte[] record = new byte[Integer.parseInt(arguments[0])];
        new Random().nextBytes(record);
        int window = Integer.parseInt(arguments[1]);
        double seconds = Double.parseDouble(arguments[2]);
        try (Client client = Client.fromEnv()) {
            Log warmUp = client.log("bench-" + UUID.randomUUID());
            Log log = client.log("bench-" + UUID.randomUUID());
            measure(warmUp, record, window, WARM_UP_SECONDS, hasThreads);
            Result result = measure(log, record, window, seconds, hasThreads);
            System.out.printf(Locale.ROOT, "entries/s %.0f%np50_ms %.3f%nread/s %.0f%n",
                    result.appendsPerSecond(), result.medianMillis(), result.readsPerSecond());
            warmUp.delete();
            log.delete();
        }
    }

    private static Result measure(Log log, byte[] record, int window, double seconds, boolean hasThreads) {
        LongStream.Builder latencies = LongStream.builder();
        double appendSeconds;
        try (LogWriter writer = log.takeOver().run()) {
            long start = System.nanoTime();
            long nanos = (long) (seconds * 1e9);
            if (hasThreads) {
                appendFromThreads(writer, record, window, start + nanos).forEach(latencies);
            } else {
                append(writer, record, window, nanos, latencies);
            }
            appendSeconds = secondsSince(start);
        }
        long[] sorted = latencies.build().toArray();
        Arrays.sort(sorted);

        long start = System.nanoTime();
        long bytes = 0;
        long count = 0;
        try (LogIterator<LogRecord> records = log.read()) {
            for (LogRecord read : records) {
                bytes += read.bytes().length;
                count++;
            }
        }
        double readSeconds = secondsSince(start);
        if (count != sorted.length || bytes != count * record.length) {
            throw new AssertionError("read " + count + " of " + sorted.length + " records, " + bytes + " bytes");
        }
        return new Result(count / appendSeconds, sorted[sorted.length / 2] / 1e6, count / readSeconds);
    }

    /** Keeps a window of appends in flight for some time, and collects the latency of each. */
    private static void append(LogWriter writer, byte[] record, int window, long nanos, LongStream.Builder latencies) {
        Append[] appends = new Append[window];
        long[] sentAt = new long[window];
        long start = System.nanoTime();
        int inFlight = 0;
        for (int slot = 0; ; slot = (slot + 1) % window) {
            if (appends[slot] != null) {
                appends[slot].await();
                appends[slot] = null;
                inFlight--;
                latencies.add(System.nanoTime() - sentAt[slot]);
            }
            sentAt[slot] = System.nanoTime();
            if (sentAt[slot] - start < nanos) {
                appends[slot] = writer.append(record);
                inFlight++;
            } else if (inFlight == 0) {
                return;
            }
        }
    }

    /** Runs threads that each append one record at a time, and returns the latencies of all. */
    private static LongStream appendFromThreads(LogWriter writer, byte[] record, int threads, long end) {
        Supplier<LongStream> handleRequests = () -> {
            LongStream.Builder latencies = LongStream.builder();
            for (long sent = System.nanoTime(); sent - end < 0; sent = System.nanoTime()) {
                writer.append(record).await();
                latencies.add(System.nanoTime() - sent);
            }
            return latencies.build();
        };
        Executor newThread = handler -> new Thread(handler).start();
        var handlers = Stream.generate(() -> CompletableFuture.supplyAsync(handleRequests, newThread)).limit(threads);
        return handlers.toList().stream().flatMapToLong(CompletableFuture::join);
    }

    private static double secondsSince(long start) {
        return (System.nanoTime() - start) / 1e9;
    }
}
