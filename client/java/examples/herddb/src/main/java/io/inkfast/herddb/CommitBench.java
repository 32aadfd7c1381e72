package io.inkfast.herddb;

import herddb.cluster.BookkeeperCommitLogManager;
import herddb.cluster.ZookeeperMetadataStorageManager;
import herddb.file.FileMetadataStorageManager;
import herddb.server.ServerConfiguration;
import io.inkfast.Config;
import io.inkfast.TestCluster;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.apache.bookkeeper.stats.NullStatsLogger;

/**
 * Measures HerdDB's commits per second. Each thread inserts one row per commit. Either commit log has three bookies in
 * one other process, three replicas, and an ack quorum of two after fsync.
 */
final class CommitBench {
    private static final int TIMEOUT_SECONDS = 120;

    private final int threads;
    private final long nanos;
    private final Path directory;
    private final AtomicLong nextId = new AtomicLong();

    private CommitBench(int threads, long nanos, Path directory) {
        this.threads = threads;
        this.nanos = nanos;
        this.directory = directory;
    }

    public static void main(String[] arguments) throws IOException {
        if (arguments.length != 3 || !List.of("inkfast", "bookkeeper").contains(arguments[0])) {
            System.err.println("usage: CommitBench inkfast|bookkeeper THREADS SECONDS");
            System.exit(2);
        }
        Logger.getLogger("").setLevel(Level.WARNING);
        var bench = new CommitBench(Integer.parseInt(arguments[1]),
                TimeUnit.SECONDS.toNanos(Long.parseLong(arguments[2])), Files.createTempDirectory("herddb-bench"));
        int status = 0;
        try {
            double rate = arguments[0].equals("inkfast") ? bench.onInkfast() : bench.onBookKeeper();
            System.out.printf(Locale.ROOT, "commits/s %.0f%n", rate);
        } catch (Exception error) {
            error.printStackTrace();
            status = 1;
        }
        try (Stream<Path> paths = Files.walk(bench.directory)) {
            paths.sorted(Comparator.reverseOrder()).forEach(path -> path.toFile().delete());
        }
        // After a failure, HerdDB's threads may still run.
        System.exit(status);
    }

    private double onInkfast() throws Exception {
        try (TestCluster cluster = TestCluster.start()) {
            var metadata = new FileMetadataStorageManager(directory.resolve("metadata"));
            var commitLog = new InkfastCommitLogManager(Config.fromFile(cluster.configFile()));
            return measure(new Database(metadata, commitLog, directory));
        }
    }

    private double onBookKeeper() throws Exception {
        Process cluster = new ProcessBuilder(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "--add-opens=java.base/java.io=ALL-UNNAMED",
                        "--add-opens=java.base/java.nio=ALL-UNNAMED",
                        "--add-opens=java.base/jdk.internal.misc=ALL-UNNAMED",
                        "-Dio.netty.tryReflectionSetAccessible=true",
                        "-Djava.net.preferIPv4Stack=true",
                        "-cp", System.getProperty("java.class.path"),
                        BookKeeperCluster.class.getName(), directory.resolve("bookkeeper").toString())
                .redirectError(ProcessBuilder.Redirect.INHERIT)
                .start();
        try {
            String ready = CompletableFuture.supplyAsync(() -> cluster.inputReader().lines()
                            .filter(line -> line.startsWith("ready "))
                            .findFirst().orElseThrow(() -> new IllegalStateException("BookKeeper did not start")))
                    .get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
            var metadata = new ZookeeperMetadataStorageManager(ready.split(" ")[1], 40_000, "/herddb");
            var commitLog =
                    new BookkeeperCommitLogManager(metadata, new ServerConfiguration(), NullStatsLogger.INSTANCE);
            commitLog.setEnsemble(3);
            commitLog.setWriteQuorumSize(3);
            commitLog.setAckQuorumSize(2);
            // As in HerdDB's server. The default of the manager itself starts a new ledger for each entry.
            commitLog.setMaxLedgerSizeBytes(ServerConfiguration.PROPERTY_BOOKKEEPER_LEDGERS_MAX_SIZE_DEFAULT);
            return measure(new Database(metadata, commitLog, directory));
        } finally {
            cluster.destroyForcibly().waitFor(TIMEOUT_SECONDS, TimeUnit.SECONDS);
        }
    }

    /** Warms up for as long as it then measures. */
    private double measure(Database database) throws Exception {
        ExecutorService pool = Executors.newFixedThreadPool(threads);
        try (database) {
            commitsPerSecond(database, pool);
            return commitsPerSecond(database, pool);
        } finally {
            pool.shutdownNow();
        }
    }

    private double commitsPerSecond(Database database, ExecutorService pool) throws Exception {
        long first = nextId.get();
        long start = System.nanoTime();
        Callable<Void> insert = () -> {
            while (System.nanoTime() - start < nanos) {
                database.insert(nextId.getAndIncrement());
            }
            return null;
        };
        long timeout = nanos + TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS);
        for (Future<Void> task : pool.invokeAll(Collections.nCopies(threads, insert), timeout, TimeUnit.NANOSECONDS)) {
            task.get();
        }
        return (nextId.get() - first) * 1e9 / (System.nanoTime() - start);
    }
}
