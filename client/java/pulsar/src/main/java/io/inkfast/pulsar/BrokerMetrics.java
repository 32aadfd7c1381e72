package io.inkfast.pulsar;

import java.io.IOException;
import java.io.Writer;
import java.util.function.Supplier;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.mledger.ManagedLedgerFactory;
import org.apache.bookkeeper.stats.NullStatsProvider;
import org.apache.bookkeeper.stats.StatsLogger;
import org.apache.bookkeeper.stats.StatsProvider;
import org.apache.commons.configuration2.Configuration;
import org.apache.pulsar.broker.storage.BookkeeperManagedLedgerStorageClass;

/** Pulsar's storage class, whose part of the broker's {@code /metrics} also has the metrics of Inkfast's clients. */
record BrokerMetrics(BookkeeperManagedLedgerStorageClass stock, Supplier<String> metrics)
        implements BookkeeperManagedLedgerStorageClass, StatsProvider {
    @Override
    public void writeAllMetrics(Writer writer) throws IOException {
        // The provider for disabled statistics would throw.
        if (!(stock.getStatsProvider() instanceof NullStatsProvider)) {
            stock.getStatsProvider().writeAllMetrics(writer);
        }
        writer.write(metrics.get());
    }

    @Override
    public StatsProvider getStatsProvider() {
        return this;
    }

    @Override
    public String getName() {
        return stock.getName();
    }

    @Override
    public ManagedLedgerFactory getManagedLedgerFactory() {
        return stock.getManagedLedgerFactory();
    }

    @Override
    public BookKeeper getBookKeeperClient() {
        return stock.getBookKeeperClient();
    }

    @Override
    public StatsLogger getStatsLogger(String scope) {
        return stock.getStatsProvider().getStatsLogger(scope);
    }

    @Override
    public void start(Configuration conf) {
        // Pulsar starts and stops its own provider directly.
    }

    @Override
    public void stop() {
        // See `start`.
    }
}
