package io.inkfast.pulsar;

import static org.testng.Assert.assertEquals;
import static org.testng.Assert.assertThrows;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.stream.LongStream;
import org.testng.annotations.BeforeMethod;
import org.testng.annotations.Test;

/** An entry is its id plus 1,000 times that of its ledger. */
public class ReadAheadTest {
    private static final long CONFIRMED_END = 150;

    private final List<String> fetched = new ArrayList<>();
    private ReadAhead<Long> readAhead;
    private long now;
    private long fetchNanos;
    private int entryBytes;
    private long lostEntry;

    @BeforeMethod
    public void reset() {
        fetched.clear();
        fetchNanos = TimeUnit.SECONDS.toNanos(2);
        entryBytes = 100;
        lostEntry = -1;
        readAhead = new ReadAhead<>(entry -> entryBytes, () -> now);
    }

    private static List<Long> entries(long ledger, long first, long end) {
        return LongStream.range(first, end).mapToObj(id -> 1000 * ledger + id).toList();
    }

    private void read(long ledger, long first, long end) {
        List<Long> read = readAhead.read(ledger, first, end, CONFIRMED_END, (from, to) -> {
            fetched.add(from + "-" + to);
            now += fetchNanos;
            boolean isLost = from <= lostEntry && lostEntry < to;
            return isLost
                    ? CompletableFuture.failedFuture(new IllegalStateException("lost"))
                    : CompletableFuture.completedFuture(entries(ledger, from, to));
        }).join();
        assertEquals(read, entries(ledger, first, end));
    }

    private void readEach(long... ids) {
        LongStream.of(ids).forEach(id -> read(1, id, id + 1));
    }

    @Test
    public void readsBetweenSmallHolesShareWindowsOfConfirmedEntries() {
        fetchNanos = 0;
        readEach(LongStream.range(5, 32).map(it -> 2 * it).toArray());
        assertEquals(fetched, List.of("10-11", "12-112", "112-150"));
        readEach(LongStream.range(32, 75).map(it -> 2 * it).toArray());
        read(2, 140, 141);
        assertEquals(fetched, List.of("10-11", "12-112", "112-150", "140-141"));
    }

    @Test
    public void aReadAcrossTheEndOfAWindowLiesInTheNextOne() {
        fetchNanos = 0;
        LongStream.range(0, 18).forEach(step -> read(1, 8 * step, 8 * step + 7));
        assertEquals(fetched, List.of("0-7", "8-108", "102-150"));
    }

    @Test
    public void aSecondSubscriptionLeavesTheWindowAlone() {
        fetchNanos = 0;
        readEach(20, 22);
        fetched.clear();
        readEach(10, 24);
        assertEquals(fetched, List.of("10-11"));
    }

    @Test
    public void otherReadsFetchOnlyTheirOwnEntries() {
        readEach(10, 11, 60, 58);
        read(1, 60, 100);
        entryBytes = 20_000;
        readEach(0, 2);
        assertEquals(fetched, List.of("10-11", "11-12", "60-61", "58-59", "60-100", "0-1", "2-3"));
    }

    @Test
    public void aLostEntryFailsOnlyItsOwnRead() {
        lostEntry = 16;
        readEach(10, 12, 14);
        assertThrows(CompletionException.class, () -> readEach(16));
        assertEquals(fetched, List.of("10-11", "12-112", "12-13", "14-15", "16-17"));
    }

    @Test
    public void aWindowIsNotKeptIfItIsOldOrLargeOrManyLedgersFollow() {
        readEach(10, 12);
        now += TimeUnit.SECONDS.toNanos(2);
        entryBytes = 20_000;
        readEach(14, 16);
        assertEquals(fetched, List.of("10-11", "12-112", "14-114", "16-17"));

        entryBytes = 100;
        readEach(18, 20);
        LongStream.range(2, 258).forEach(ledger -> read(ledger, 0, 1));
        fetched.clear();
        readEach(22);
        assertEquals(fetched, List.of("22-23"));
    }
}
