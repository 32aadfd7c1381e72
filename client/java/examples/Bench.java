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
import java.util.stream.LongStream;

/** Measures appends and reads on the cluster of INKFAST_CONFIG. Arguments: RECORD_BYTES WINDOW SECONDS. */
public final class Bench {
    /** How long the warm-up for the JIT compiler takes. */
    private static final double WARM_UP_SECONDS = 6;

    private record Result(double appendsPerSecond, double medianMillis, double readsPerSecond) {}

    private Bench() {}

    public static void main(String[] arguments) {
        if (arguments.length != 3) {
            System.err.println("usage: Bench RECORD_BYTES WINDOW SECONDS");
            System.exit(2);
        }
        byte[] record = new byte[Integer.parseInt(arguments[0])];
        new Random().nextBytes(record);
        int window = Integer.parseInt(arguments[1]);
        double seconds = Double.parseDouble(arguments[2]);
        try (Client client = Client.fromEnv()) {
            Log warmUp = client.log("bench-" + UUID.randomUUID());
            Log log = client.log("bench-" + UUID.randomUUID());
            measure(warmUp, record, window, WARM_UP_SECONDS);
            Result result = measure(log, record, window, seconds);
            System.out.printf(Locale.ROOT, "entries/s %.0f%np50_ms %.3f%nread/s %.0f%n",
                    result.appendsPerSecond(), result.medianMillis(), result.readsPerSecond());
            warmUp.delete();
            log.delete();
        }
    }

    private static Result measure(Log log, byte[] record, int window, double seconds) {
        LongStream.Builder latencies = LongStream.builder();
        double appendSeconds;
        try (LogWriter writer = log.takeOver().run()) {
            long start = System.nanoTime();
            append(writer, record, window, (long) (seconds * 1e9), latencies);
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

    private static double secondsSince(long start) {
        return (System.nanoTime() - start) / 1e9;
    }
}
