package org.apache.bookkeeper.client;

import io.inkfast.LedgerOptions;
import java.util.EnumSet;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.bookkeeper.client.api.CreateAdvBuilder;
import org.apache.bookkeeper.client.api.CreateBuilder;
import org.apache.bookkeeper.client.api.DeleteBuilder;
import org.apache.bookkeeper.client.api.DigestType;
import org.apache.bookkeeper.client.api.OpenBuilder;
import org.apache.bookkeeper.client.api.ReadHandle;
import org.apache.bookkeeper.client.api.WriteFlag;
import org.apache.bookkeeper.client.api.WriteHandle;

/** The builders of {@link InkfastBookKeeper}. A method without {@code @Override} exists since BookKeeper 4.18. */
final class InkfastBuilders {
    private InkfastBuilders() {}

    static final class Create implements CreateBuilder {
        private final InkfastBookKeeper client;
        private int ensemble = 3;
        private int writeQuorum = 2;
        private int ackQuorum = 2;
        private Map<String, byte[]> customMetadata = Map.of();
        private byte[] password = {};
        private DigestType digest = DigestType.CRC32;
        private Object orderingKey;

        Create(InkfastBookKeeper client) {
            this.client = client;
        }

        @Override
        public CreateBuilder withEnsembleSize(int size) {
            ensemble = size;
            return this;
        }

        @Override
        public CreateBuilder withWriteQuorumSize(int size) {
            writeQuorum = size;
            return this;
        }

        @Override
        public CreateBuilder withAckQuorumSize(int size) {
            ackQuorum = size;
            return this;
        }

        @Override
        public CreateBuilder withCustomMetadata(Map<String, byte[]> metadata) {
            customMetadata = metadata;
            return this;
        }

        public CreateBuilder withOrderingKey(Object key) {
            orderingKey = key;
            return this;
        }

        @Override
        public CreateBuilder withPassword(byte[] bytes) {
            password = bytes;
            return this;
        }

        @Override
        public CreateBuilder withDigestType(DigestType type) {
            digest = type;
            return this;
        }

        /** Ignores the flags: every entry is synced. */
        @Override
        public CreateBuilder withWriteFlags(EnumSet<WriteFlag> flags) {
            return this;
        }

        @Override
        public CreateAdvBuilder makeAdv() {
            throw new UnsupportedOperationException("Inkfast chooses the ids of ledgers and entries itself");
        }

        @Override
        public CompletableFuture<WriteHandle> execute() {
            return widen(client.create(this));
        }

        Object orderingKey() {
            return orderingKey;
        }

        LedgerOptions options() {
            return LedgerOptions.defaults().withReplication(ensemble, writeQuorum, ackQuorum).withCustomMetadata(customMetadata);
        }

        /** Creates the ledger with BookKeeper's real client. */
        CompletableFuture<LedgerHandle> executeIn(BookKeeper real) {
            CreateBuilder builder = real.newCreateLedgerOp().withEnsembleSize(ensemble).withWriteQuorumSize(writeQuorum)
                    .withAckQuorumSize(ackQuorum).withCustomMetadata(customMetadata)
                    .withPassword(password).withDigestType(digest);
            if (orderingKey != null) {
                callLaterMethod(CreateBuilder.class, builder, "withOrderingKey", Object.class, orderingKey);
            }
            return builder.execute().thenApply(LedgerHandle.class::cast);
        }
    }

    static final class Open implements OpenBuilder {
        private final InkfastBookKeeper client;
        private long id = LedgerHandle.INVALID_LEDGER_ID;
        private boolean recovers;
        private byte[] password = {};
        private DigestType digest = DigestType.CRC32;
        private boolean updatesMetadata;
        private Object orderingKey;

        Open(InkfastBookKeeper client) {
            this.client = client;
        }

        @Override
        public OpenBuilder withLedgerId(long ledger) {
            id = ledger;
            return this;
        }

        @Override
        public OpenBuilder withRecovery(boolean recovery) {
            recovers = recovery;
            return this;
        }

        /** Only BookKeeper needs this, because every reader of Inkfast follows replicas that have moved. */
        public OpenBuilder withKeepUpdateMetadata(boolean updates) {
            updatesMetadata = updates;
            return this;
        }

        public OpenBuilder withOrderingKey(Object key) {
            orderingKey = key;
            return this;
        }

        @Override
        public OpenBuilder withPassword(byte[] bytes) {
            password = bytes;
            return this;
        }

        @Override
        public OpenBuilder withDigestType(DigestType type) {
            digest = type;
            return this;
        }

        @Override
        public CompletableFuture<ReadHandle> execute() {
            return widen(client.open(this));
        }

        long id() {
            return id;
        }

        boolean recovers() {
            return recovers;
        }

        Object orderingKey() {
            return orderingKey;
        }

        /** Opens the ledger with BookKeeper's real client. */
        CompletableFuture<LedgerHandle> executeIn(BookKeeper real) {
            CompletableFuture<LedgerHandle> opened = openIn(real, recovers);
            if (!recovers || !updatesMetadata) {
                return opened;
            }
            // In every release of BookKeeper, a handle that was opened without recovery follows replicas that move.
            return opened.thenCompose(LedgerHandle::closeAsync).thenCompose(closed -> openIn(real, false));
        }

        private CompletableFuture<LedgerHandle> openIn(BookKeeper real, boolean recovery) {
            OpenBuilder builder =
                    real.newOpenLedgerOp().withLedgerId(id).withRecovery(recovery).withPassword(password).withDigestType(digest);
            if (orderingKey != null) {
                callLaterMethod(OpenBuilder.class, builder, "withOrderingKey", Object.class, orderingKey);
            }
            return builder.execute().thenApply(LedgerHandle.class::cast);
        }
    }

    static final class Delete implements DeleteBuilder {
        private final InkfastBookKeeper client;
        private long id = LedgerHandle.INVALID_LEDGER_ID;

        Delete(InkfastBookKeeper client) {
            this.client = client;
        }

        @Override
        public DeleteBuilder withLedgerId(long ledger) {
            id = ledger;
            return this;
        }

        @Override
        public CompletableFuture<Void> execute() {
            return client.delete(id);
        }
    }

    /** Passes on an option that the oldest supported release of BookKeeper lacks, and that its callers so never set. */
    private static <T> void callLaterMethod(Class<T> type, T builder, String name, Class<?> parameter, Object argument) {
        try {
            type.getMethod(name, parameter).invoke(builder, argument);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("this release of BookKeeper's client is not supported", error);
        }
    }

    /** A dependent future would wrap the error, in which Pulsar then finds no code. */
    private static <T> CompletableFuture<T> widen(CompletableFuture<? extends T> future) {
        CompletableFuture<T> widened = new CompletableFuture<>();
        future.whenComplete((value, error) -> {
            if (error == null) {
                widened.complete(value);
            } else {
                widened.completeExceptionally(error);
            }
        });
        return widened;
    }
}
