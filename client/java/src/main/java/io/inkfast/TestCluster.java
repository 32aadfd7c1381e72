package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;

/**
 * A local cluster for tests: a process of {@code inkfast start cluster} with a temporary directory, on loopback ports
 * that the system picks. The command is the file that INKFAST_COMMAND names, or else {@code inkfast} on the PATH.
 */
public final class TestCluster implements AutoCloseable {
    private static final long TIMEOUT_SECONDS = 60;

    private final Path directory;
    private final Process process;
    private final Thread exitHook = new Thread(this::stop, "inkfast-test-cluster-exit");

    private TestCluster(Path directory, Process process) {
        this.directory = directory;
        this.process = process;
    }

    /** Starts a cluster with three bookies, and waits until it is ready. */
    public static TestCluster start() {
        return start(3);
    }

    /**
     * Starts a cluster, and waits until it is ready.
     *
     * @throws UncheckedIOException if the command is not found, exits, or is not ready within a minute
     */
    public static TestCluster start(int bookies) {
        if (bookies < 1) {
            throw new IllegalArgumentException("bookies must be positive: " + bookies);
        }
        try {
            Path directory = Files.createTempDirectory("inkfast-cluster");
            var cluster = new TestCluster(directory, spawn(directory, bookies));
            try {
                Runtime.getRuntime().addShutdownHook(cluster.exitHook);
                cluster.awaitReady();
                return cluster;
            } catch (IOException | RuntimeException error) {
                cluster.close();
                throw error;
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error.getMessage(), error);
        }
    }

    private static Process spawn(Path directory, int bookies) throws IOException {
        String named = System.getenv("INKFAST_COMMAND");
        String command = named == null || named.isEmpty() ? "inkfast" : named;
        String data = directory.resolve("data").toString();
        try {
            return new ProcessBuilder(command, "start", "cluster", "--dir", data, "--bookies", String.valueOf(bookies))
                    .redirectError(directory.resolve("log").toFile())
                    .start();
        } catch (IOException error) {
            delete(directory);
            throw new IOException("cannot run " + command + ": add inkfast to the PATH, or set INKFAST_COMMAND", error);
        }
    }

    private void awaitReady() throws IOException {
        var isReady = CompletableFuture.supplyAsync(
                () -> process.inputReader(UTF_8).lines().anyMatch(line -> line.startsWith("ready")), Threads.CALLBACKS)
                .exceptionally(error -> false);
        if (!Threads.await(isReady, TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS)) || !isReady.join()) {
            String log = Files.readString(directory.resolve("log"));
            throw new IOException("the test cluster did not become ready; its log:\n" + log);
        }
    }

    /** Returns the path of the cluster's {@code client.toml}, for {@link Config#fromFile} or INKFAST_CONFIG. */
    public Path configFile() {
        return directory.resolve("data").resolve("client.toml");
    }

    /** Connects a new client, which the caller must close. */
    public Client connect() {
        return Client.connect(Config.fromFile(configFile()));
    }

    /** Kills the cluster and deletes its data. This also happens when the JVM exits normally. */
    @Override
    public void close() {
        stop();
        try {
            Runtime.getRuntime().removeShutdownHook(exitHook);
        } catch (IllegalStateException exiting) {
            // The hook runs anyway, and finds nothing to do.
        }
    }

    private synchronized void stop() {
        // Not interruptible, since a test that was interrupted must still clean up.
        process.destroyForcibly().onExit().orTimeout(TIMEOUT_SECONDS, TimeUnit.SECONDS).join();
        try {
            if (Files.exists(directory)) {
                delete(directory);
            }
        } catch (IOException error) {
            throw new UncheckedIOException("cannot delete the test cluster's directory " + directory, error);
        }
    }

    private static void delete(Path directory) throws IOException {
        try (Stream<Path> paths = Files.walk(directory)) {
            for (Path path : paths.sorted(Comparator.reverseOrder()).toList()) {
                Files.delete(path);
            }
        }
    }
}
