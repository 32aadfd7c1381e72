import io.netty.buffer.ByteBuf;
import io.netty.buffer.Unpooled;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import org.HdrHistogram.ConcurrentHistogram;
import org.HdrHistogram.Histogram;
import org.apache.bookkeeper.client.BKException;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.conf.ClientConfiguration;

/**
 * Runs a load for each line of its input, in one JVM that stays warm. The argument is the URI of the metadata service.
 *
 * <p>A line is {@code BYTES WINDOW LEDGERS SECONDS}. The response has the entries per second, and their p99 latency in
 * microseconds.
 */
public final class BookKeeperLoad {
    /** Each load runs for this long before it is measured. */
    private static final int WARM_UP_SECONDS = 2;

    private final List<LedgerHandle> ledgers;
    private final ByteBuf entry;
    private final long end;
    /** Counts the slots of the window that are still in use. */
    private final CountDownLatch window;

    private final Histogram latencies = new ConcurrentHistogram(600_000_000L, 3);
    private final AtomicInteger turn = new AtomicInteger();
    private volatile int failure = BKException.Code.OK;

    private BookKeeperLoad(List<LedgerHandle> ledgers, ByteBuf entry, int window, int seconds) {
        this.ledgers = ledgers;
        this.entry = entry;
        this.window = new CountDownLatch(window);
        this.end = System.nanoTime() + seconds * 1_000_000_000L;
    }

    public static void main(String[] arguments) throws Exception {
        // The client's threads would keep the JVM running after an exception.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        // BookKeeper logs to standard output, which carries the responses.
        var responses = System.out;
        System.setOut(System.err);
        var configuration = new ClientConfiguration();
        configuration.setMetadataServiceUri(arguments[0]);
        configuration.setUseV2WireProtocol(true).setThrottleValue(0).setAddEntryTimeout(30);
        var client = new BookKeeper(configuration);
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            var request = new Scanner(line);
            ByteBuf entry = Unpooled.directBuffer().writeZero(request.nextInt());
            int window = request.nextInt();
            var ledgers = new ArrayList<LedgerHandle>();
            for (int count = request.nextInt(); count > 0; count--) {
                ledgers.add(create(client));
            }
            new BookKeeperLoad(ledgers, entry, window, WARM_UP_SECONDS).run();
            String result = new BookKeeperLoad(ledgers, entry, window, request.nextInt()).run();
            for (LedgerHandle ledger : ledgers) {
                ledger.close();
                client.deleteLedger(ledger.getId());
            }
            responses.println(result);
        }
        System.exit(0);
    }

    /** Creates a ledger with an ack quorum of two. At first, it waits for the bookies to register. */
    private static LedgerHandle create(BookKeeper client) throws Exception {
        for (int attempt = 1; ; attempt++) {
            try {
                return client.createLedger(3, 3, 2, BookKeeper.DigestType.CRC32C, new byte[0]);
            } catch (BKException.BKNotEnoughBookiesException error) {
                if (attempt == 600) {
                    throw error;
                }
                Thread.sleep(100);
            }
        }
    }

    private String run() throws Exception {
        long start = System.nanoTime();
        for (long slots = window.getCount(); slots > 0; slots--) {
            append(System.nanoTime());
        }
        window.await();
        if (failure != BKException.Code.OK) {
            throw BKException.create(failure);
        }
        return latencies.getTotalCount() * 1e9 / (System.nanoTime() - start) + " " + latencies.getValueAtPercentile(99);
    }

    /** Appends an entry, and another one whenever the previous one is confirmed, until the time is over. */
    private void append(long start) {
        LedgerHandle next = ledgers.get(turn.getAndIncrement() % ledgers.size());
        next.asyncAddEntry(entry.retainedDuplicate(), (code, ledger, id, context) -> onAdded(code, start), null);
    }

    private void onAdded(int code, long start) {
        long now = System.nanoTime();
        latencies.recordValue((now - start) / 1000);
        if (code != BKException.Code.OK) {
            failure = code;
        }
        if (now < end && failure == BKException.Code.OK) {
            append(now);
        } else {
            window.countDown();
        }
    }
}
