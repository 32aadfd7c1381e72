package org.apache.bookkeeper.client;

import static org.testng.Assert.assertEquals;
import static org.testng.Assert.expectThrows;

import io.inkfast.InkfastException;
import io.netty.buffer.ByteBuf;
import io.netty.buffer.Unpooled;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.bookkeeper.client.BKException.Code;
import org.apache.bookkeeper.client.api.LedgerEntries;
import org.apache.bookkeeper.client.impl.LedgerEntriesImpl;
import org.apache.bookkeeper.client.impl.LedgerEntryImpl;
import org.testng.annotations.Test;

/** How the client reports the outcome of an operation. No cluster is needed for that. */
@Test(timeOut = 60_000)
public final class CallTest {
    /** A client whose creations fail with one error. */
    private static final class Failing extends InkfastBookKeeper {
        private final Throwable error;

        Failing(Throwable error) {
            super(null, 1);
            this.error = error;
        }

        @Override
        CompletableFuture<LedgerHandle> startCreation(InkfastBuilders.Create request) {
            return CompletableFuture.<LedgerHandle>failedFuture(error).thenApply(handle -> handle);
        }

        @Override
        public void close() {
            getMainWorkerPool().shutdown();
        }
    }

    private static int codeOfCreation(Throwable error) {
        try (Failing client = new Failing(error)) {
            return expectThrows(BKException.class, () -> client.createLedger(BookKeeper.DigestType.CRC32C, new byte[0]))
                    .getCode();
        }
    }

    public void aCreationNeverReportsATimeout() {
        assertEquals(codeOfCreation(new InkfastException.TimedOut("no response")), Code.MetaStoreException);
        assertEquals(codeOfCreation(BKException.create(Code.TimeoutException)), Code.MetaStoreException);
        assertEquals(codeOfCreation(BKException.create(Code.NotEnoughBookiesException)), Code.NotEnoughBookiesException);
    }

    public void aCancelledReadReleasesItsEntries() {
        try (Failing client = new Failing(null)) {
            CompletableFuture<LedgerEntries> read = new CompletableFuture<>();
            client.call(Runnable::run, () -> read).cancel(false);
            ByteBuf buffer = Unpooled.directBuffer(1).writeByte(1);
            read.complete(LedgerEntriesImpl.create(List.of(LedgerEntryImpl.create(1, 0, 1, buffer))));
            assertEquals(buffer.refCnt(), 0);
        }
    }
}
