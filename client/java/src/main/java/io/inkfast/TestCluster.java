package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.io.Writer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Comparator;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;

/**
 * A local cluster for tests: a process of {@code inkfast start cluster} with a temporary directory, on loopback ports
 * that the system picks. The command is the file that INKFAST_COMMAND names, or else the one in the jar with the
 * classifier {@code server}, or else {@code inkfast} on the PATH. The cluster ends with the JVM, even if that is
 * killed.
 *
 * <p>Bookies are counted from 0. A method that cannot do its work throws {@link UncheckedIOException}.
 */
public final class TestCluster implements AutoCloseable {
    private static final long TIMEOUT_NANOS = TimeUnit.SECONDS.toNanos(60);

    final Process process;
    private final Writer commands;
    private final BufferedReader responses;
    /** The response to the last command, whose caller may have been interrupted. */
    private CompletableFuture<String> response = CompletableFuture.completedFuture("");
    /** Null until the cluster is ready. */
    private volatile Path configFile;

    private TestCluster(Process process) {
        this.process = process;
        commands = process.outputWriter(UTF_8);
        responses = process.inputReader(UTF_8);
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
            Path log = Files.createTempFile("inkfast-cluster", ".log");
            try {
                return spawn(log, bookies).awaitReady(log);
            } finally {
                Files.delete(log);
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error.getMessage(), error);
        }
    }

    private static TestCluster spawn(Path log, int bookies) throws IOException {
        String named = System.getenv("INKFAST_COMMAND");
        if (named != null && !named.isEmpty()) {
            return spawn(named, log, bookies);
        }
        Path unpacked;
        try {
            unpacked = Packed.unpack("inkfast");
        } catch (FileNotFoundException absent) {
            return spawn("inkfast", log, bookies);
        }
        try {
            Files.setPosixFilePermissions(unpacked, PosixFilePermissions.fromString("r-x------"));
            return spawn(unpacked.toString(), log, bookies);
        } finally {
            Files.delete(unpacked);
        }
    }

    private static TestCluster spawn(String command, Path log, int bookies) throws IOException {
        try {
            var arguments = List.of(command, "start", "cluster", "--controlled", "--bookies", String.valueOf(bookies));
            return new TestCluster(new ProcessBuilder(arguments).redirectError(log.toFile()).start());
        } catch (IOException error) {
            throw new IOException("cannot run " + command + ": depend on the classifier `server` of this artifact, "
                    + "add inkfast to the PATH, or set INKFAST_COMMAND", error);
        }
    }

    private TestCluster awaitReady(Path log) throws IOException {
        try {
            configFile = Path.of(ask("config"));
            return this;
        } catch (UncheckedIOException error) {
            throw new IOException("the test cluster did not become ready; its log:\n" + Files.readString(log), error);
        } finally {
            if (configFile == null) {
                // The cluster deletes its directory unless it is killed.
                process.destroy();
            }
        }
    }

    /** Returns the path of the cluster's {@code client.toml}, for {@link Config#fromFile} or INKFAST_CONFIG. */
    public Path configFile() {
        return configFile;
    }

    /** Connects a new client, which the caller must close. */
    public Client connect() {
        return Client.connect(Config.fromFile(configFile()));
    }

    /** Returns the index of the bookie with an id, such as one of a ledger's {@link LedgerMetadata#fragments}. */
    public int bookieIndex(String id) {
        return Integer.parseInt(ask("index " + UUID.fromString(id)));
    }

    /** Starts another bookie, and returns its index. */
    public int addBookie() {
        return Integer.parseInt(ask("add"));
    }

    /** Gracefully stops a bookie. */
    public void stopBookie(int index) {
        ask("stop " + index);
    }

    /** Kills a bookie, like SIGKILL. */
    public void killBookie(int index) {
        ask("kill " + index);
    }

    /** Restarts a bookie that was stopped or killed, with its data and address. */
    public void startBookie(int index) {
        ask("start " + index);
    }

    /** Pauses a bookie, like SIGSTOP. */
    public void pauseBookie(int index) {
        ask("pause " + index);
    }

    /** Resumes a paused bookie. */
    public void resumeBookie(int index) {
        ask("resume " + index);
    }

    private String ask(String command) {
        CompletableFuture<String> own;
        synchronized (this) {
            own = response = response.thenApplyAsync(previous -> exchange(command), Threads.POOL);
        }
        String line = Threads.await(own, TIMEOUT_NANOS) ? own.join() : "error the test cluster does not respond";
        if (line.startsWith("error ")) {
            String why = line.substring("error ".length());
            throw new UncheckedIOException(why, new IOException(why));
        }
        return line.substring("ok".length()).strip();
    }

    private String exchange(String command) {
        String stopped = "error the test cluster has stopped";
        try {
            commands.append(command).append('\n').flush();
            return responses.lines().filter(line -> line.matches("(ok|error)( .*)?")).findFirst().orElse(stopped);
        } catch (IOException | UncheckedIOException closed) {
            return stopped;
        }
    }

    /** Kills the cluster and deletes its data. */
    @Override
    public synchronized void close() {
        // Not interruptible, since a test that was interrupted must still clean up.
        process.destroyForcibly().onExit().orTimeout(TIMEOUT_NANOS, TimeUnit.NANOSECONDS).join();
        Path directory = configFile.getParent();
        if (!Files.exists(directory)) {
            return;
        }
        try (Stream<Path> paths = Files.walk(directory)) {
            for (Path path : paths.sorted(Comparator.reverseOrder()).toList()) {
                Files.delete(path);
            }
        } catch (IOException error) {
            throw new UncheckedIOException("cannot delete the test cluster's directory " + directory, error);
        }
    }
}
