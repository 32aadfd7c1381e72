package io.inkfast;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.abort;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/** Gives each test a client and a new log on a shared cluster. The timeout is for the counts of INKFAST_LONG=1. */
@Timeout(value = 15, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class ClusterFixture {
    static final Duration TIMEOUT = Duration.ofSeconds(60);
    static final byte[] RECORD = bytes("record");
    private static final boolean HAS_COMMAND = hasCommand();

    /** It ends with the JVM. */
    private static TestCluster cluster;
    private static boolean isStalled;

    Client client;
    Log log;

    private static boolean hasCommand() {
        boolean isFound = System.getenv("INKFAST_COMMAND") != null
                || Stream.of(System.getenv("PATH").split(File.pathSeparator))
                        .anyMatch(directory -> Files.isExecutable(Path.of(directory, "inkfast")));
        if (!isFound) {
            System.err.println("Skipping the tests that need a cluster: the inkfast command was not found. "
                    + "Add it to the PATH, or set INKFAST_COMMAND.");
        }
        return isFound;
    }

    @BeforeEach
    final void connect() {
        if (!HAS_COMMAND) {
            abort("the inkfast command was not found");
        }
        if (cluster == null) {
            cluster = TestCluster.start();
        }
        client = Client.connect(config());
        log = client.log("log-" + UUID.randomUUID());
    }

    @AfterEach
    final void disconnect() throws Exception {
        if (isStalled) {
            resume();
        }
        if (client != null) {
            client.close();
        }
    }

    static Path configFile() {
        return cluster.configFile();
    }

    /** Has deadlines that a loaded machine does not exceed. */
    static Config config() {
        Config config = Config.fromFile(configFile());
        for (Config.Deadline deadline : Config.Deadline.values()) {
            config = config.withDeadline(deadline, TIMEOUT);
        }
        return config;
    }

    /** Suspends the cluster, so that nothing is confirmed. */
    static void stall() throws Exception {
        isStalled = true;
        Path threads = Path.of("/proc", String.valueOf(signal("STOP")), "task");
        eventually("the cluster is suspended", () -> threadFiles(threads, "stat").stream()
                .allMatch(stat -> stat.contains(") T ")));
    }

    static void resume() throws Exception {
        signal("CONT");
        isStalled = false;
    }

    private static long signal(String signal) throws Exception {
        long pid = cluster.process.pid();
        Process kill = new ProcessBuilder("sh", "-c", "kill -" + signal + " " + pid).start();
        assertEquals(0, get(kill.onExit()).exitValue());
        return pid;
    }

    /** Reads a file of each thread of a process. */
    static List<String> threadFiles(Path threads, String name) throws IOException {
        List<String> texts = new ArrayList<>();
        try (Stream<Path> all = Files.list(threads)) {
            for (Path thread : all.toList()) {
                try {
                    texts.add(Files.readString(thread.resolve(name)));
                } catch (IOException exited) {
                    // A thread that has exited does not count.
                }
            }
        }
        return texts;
    }

    /** Returns the second count if INKFAST_LONG is 1. */
    static int count(int brief, int full) {
        return "1".equals(System.getenv("INKFAST_LONG")) ? full : brief;
    }

    static byte[] bytes(String text) {
        return text.getBytes(UTF_8);
    }

    static String text(LogRecord record) {
        return new String(record.bytes(), UTF_8);
    }

    static List<String> texts(LogIterator<LogRecord> records) {
        try (records) {
            List<String> texts = new ArrayList<>();
            records.forEach(record -> texts.add(text(record)));
            return texts;
        }
    }

    static <T> T get(Future<T> future) throws Exception {
        return future.get(TIMEOUT.toSeconds(), TimeUnit.SECONDS);
    }

    static <E extends Throwable> E assertFails(Class<E> type, Future<?> future) {
        return assertInstanceOf(type, assertThrows(ExecutionException.class, () -> get(future)).getCause());
    }

    /** Polls a condition for which there is no event. */
    static void eventually(String expectation, Callable<Boolean> condition) throws Exception {
        long start = System.nanoTime();
        while (!condition.call()) {
            assertTrue(System.nanoTime() - start < TIMEOUT.toNanos(), "timed out before " + expectation);
            Thread.sleep(2);
        }
    }

    /** A task on its own thread. */
    static final class Task<T> extends FutureTask<T> {
        final Thread thread = Threads.daemon("test", this);

        private Task(Callable<T> work) {
            super(work);
        }

        static <T> Task<T> start(Callable<T> work) {
            Task<T> task = new Task<>(work);
            task.thread.start();
            return task;
        }

        /** Starts a task that must block, and waits until it does. */
        static <T> Task<T> blocked(Callable<T> work) throws Exception {
            Task<T> task = start(work);
            eventually("the task blocks", () -> {
                if (task.isDone()) {
                    throw new AssertionError("the task did not block, and returned " + task.get());
                }
                Thread.State state = task.thread.getState();
                return state == Thread.State.WAITING || state == Thread.State.TIMED_WAITING;
            });
            return task;
        }
    }
}
