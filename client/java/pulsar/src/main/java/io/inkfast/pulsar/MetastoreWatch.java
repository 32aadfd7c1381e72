package io.inkfast.pulsar;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Knows whether Inkfast's metastore responds. While it does not, Pulsar postpones rollovers and trims, as during an outage
 * of its own metadata store. Appends and reads need only the bookies, so the topics continue.
 */
final class MetastoreWatch implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(MetastoreWatch.class);
    /** A topic that begins a rollover between an outage and its detection waits for the metastore. So both are short. */
    private static final Duration INTERVAL = Duration.ofMillis(500);
    private static final Duration PATIENCE = Duration.ofSeconds(1);

    private final Supplier<CompletableFuture<Boolean>> probe;
    private final Thread thread = Thread.ofPlatform().name("inkfast-metastore-watch").daemon().unstarted(this::run);
    private volatile boolean isAvailable = true;

    /** Starts to watch. The future of a probe must complete, with false if the metastore has not responded. */
    MetastoreWatch(Supplier<CompletableFuture<Boolean>> probe) {
        this.probe = probe;
        thread.start();
    }

    boolean isAvailable() {
        return isAvailable;
    }

    private void run() {
        try {
            while (true) {
                CompletableFuture<Boolean> response = probe.get();
                try {
                    note(response.get(PATIENCE.toMillis(), TimeUnit.MILLISECONDS));
                } catch (TimeoutException late) {
                    note(false);
                    note(response.get());
                }
                Thread.sleep(INTERVAL);
            }
        } catch (InterruptedException closed) {
            // The broker shuts down.
        } catch (ExecutionException | RuntimeException error) {
            isAvailable = true;
            LOG.error("Cannot watch Inkfast's metastore any longer, so its outages will stop rollovers", error);
        }
    }

    private void note(boolean hasResponded) {
        if (hasResponded == isAvailable) {
            return;
        }
        isAvailable = hasResponded;
        if (hasResponded) {
            LOG.info("Inkfast's metastore responds again");
        } else {
            LOG.warn("Inkfast's metastore does not respond, so the broker postpones rollovers and trims");
        }
    }

    @Override
    public void close() {
        thread.interrupt();
    }
}
