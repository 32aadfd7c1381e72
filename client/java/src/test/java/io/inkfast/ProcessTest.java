package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.lang.ref.Reference;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The exit of the JVM, and its threads and descriptors. */
final class ProcessTest extends ClusterFixture {
    /** Exits with appends, a tail and a campaign under way. */
    static final class Exiting {
        private Exiting() {}

        public static void main(String[] arguments) throws Exception {
            Config config = Config.fromFile(Path.of(arguments[0])).withDeadline(Config.Deadline.METASTORE, TIMEOUT);
            Log log = Client.connect(config).log(arguments[1]);
            LogWriter writer = log.campaign(RECORD).run();
            LogIterator<LogRecord> tail = log.tail(0);
            Task.start(log.campaign(RECORD)::run);
            Task.start(() -> {
                while (true) {
                    Stream.generate(() -> writer.append(RECORD)).limit(100).toList().get(0).await();
                }
            });
            tail.next();
            Task.start(() -> texts(tail));
            if (Boolean.parseBoolean(arguments[2])) {
                System.exit(0);
            }
        }
    }

    private record Usage(long threads, long descriptors) {
        static Usage now() throws IOException {
            // Only the binding's count: the JVM starts and stops its own threads at any time.
            long threads = threadFiles(Path.of("/proc/self/task"), "comm").stream()
                    .filter(name -> name.startsWith("inkfast")).count();
            try (Stream<Path> descriptors = Files.list(Path.of("/proc/self/fd"))) {
                return new Usage(threads, descriptors.count());
            }
        }

        boolean isReached() throws IOException {
            Usage now = now();
            return now.threads <= threads && now.descriptors <= descriptors;
        }
    }

    @Test
    void theJvmExitsWithCallsUnderWay(@TempDir Path directory) throws Exception {
        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        Path output = directory.resolve("output");
        for (int round = 0; round < count(4, 100); round++) {
            Process process = new ProcessBuilder(java, "-cp", System.getProperty("java.class.path"),
                            Exiting.class.getName(), configFile().toString(), log.name() + round, "" + (round % 2 == 0))
                    .directory(directory.toFile()).redirectErrorStream(true).redirectOutput(output.toFile()).start();
            try {
                assertEquals(0, get(process.onExit()).exitValue(), Files.readString(output));
            } finally {
                process.destroyForcibly();
            }
        }
    }

    @Test
    void closedClientsLeaveNoThreadOrDescriptor() throws Exception {
        log.takeOver().run().close();
        Usage before = Usage.now();
        // These stay reachable, so that the garbage collector cannot hide a leak.
        List<Object> stale = new ArrayList<>();
        for (int round = 0; round < count(20, 1000); round++) {
            try (Client other = Client.connect(config())) {
                LogIterator<LogRecord> tail = other.log(log.name()).tail(0);
                tail.poll(Duration.ZERO);
                LogWriter writer = other.log(log.name() + "-" + round).takeOver().run();
                stale.addAll(List.of(other, tail, writer, writer.append(RECORD), writer.closed()));
            }
            Config missing = Config.fromFile(configFile().resolveSibling("missing.toml"));
            assertThrows(InkfastException.Invalid.class, () -> Client.connect(missing));
        }
        eventually("the usage is " + before + " again", before::isReached);
        Reference.reachabilityFence(stale);
    }

    @Test
    void unreachableObjectsAreFreedAfterTheirAppends() throws Exception {
        log.takeOver().run().close();
        Usage before = Usage.now();
        for (int round = 0; round < 10; round++) {
            Client.connect(config()).log(log.name()).tail(0).poll(Duration.ZERO);
        }
        var confirmed = appendToStalledCluster();
        System.gc();
        resume();
        assertEquals(0, get(confirmed));
        eventually("the usage is " + before + " again", () -> {
            System.gc();
            return before.isReached();
        });
    }

    private Future<Long> appendToStalledCluster() throws Exception {
        LogWriter writer = Client.connect(config()).log(log.name()).takeOver().run();
        stall();
        return writer.append(RECORD).confirmed();
    }
}
