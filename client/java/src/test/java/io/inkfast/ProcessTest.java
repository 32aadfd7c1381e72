package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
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
        for (int round = 0; round < count(4, 100); round++) {
            runJava(directory, Exiting.class, configFile().toString(), log.name() + round, "" + (round % 2 == 0));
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

    @Test
    void aLeaderThatOnlyWaitsForItsEndIsNotCollected() throws Exception {
        var closed = log.campaign(RECORD).run().closed();
        // This leader becomes unreachable later, so its end shows that the collector has seen both.
        Log other = client.log(log.name() + "-other");
        other.campaign(RECORD).run();
        eventually("the other leader is collected", () -> {
            System.gc();
            return other.info().announcement().isEmpty();
        });
        log.takeOver().run().close();
        assertInstanceOf(InkfastException.Fenced.class, get(closed));
    }

    /** Loads the binding in a class loader of its own, uses a client, and waits until nothing of it remains. */
    static final class Redeploying {
        private Redeploying() {}

        public static void main(String[] arguments) throws Exception {
            var loader = deploy(Path.of(arguments[0]));
            eventually("the threads have ended", () -> Usage.now().threads() == 0);
            // Threads of JNA and of the JDK linger for a minute, and refer to the loader.
            while (count(0, 1) == 1 && loader.get() != null) {
                System.gc();
                Thread.sleep(100);
            }
        }

        private static Reference<ClassLoader> deploy(Path config) throws Exception {
            URL[] code = Stream.of(Client.class, com.sun.jna.Native.class)
                    .map(it -> it.getProtectionDomain().getCodeSource().getLocation()).toArray(URL[]::new);
            try (var loader = new URLClassLoader(code, ClassLoader.getPlatformClassLoader())) {
                Class<?> configs = loader.loadClass(Config.class.getName());
                Object client = loader.loadClass(Client.class.getName()).getMethod("connect", configs)
                        .invoke(null, configs.getMethod("fromFile", Path.class).invoke(null, config));
                ((AutoCloseable) client).close();
                return new WeakReference<>(loader);
            }
        }
    }

    @Test
    void theLastClientEndsAllThreadsAndReleasesItsClassLoader(@TempDir Path directory) throws Exception {
        runJava(directory, Redeploying.class, configFile().toString());
    }

    @Test
    void aTestClusterControlsItsBookies() {
        try (TestCluster own = TestCluster.start(1); Client user = own.connect()) {
            LogOptions alone = LogOptions.defaults().withReplication(1, 1, 1);
            LogWriter writer = user.log("orders").takeOver().withOptions(alone).run();
            own.pauseBookie(0);
            Append append = writer.append(RECORD);
            assertEquals(1, writer.status().unconfirmedRecords());
            own.resumeBookie(0);
            assertEquals(0, append.await());
            own.killBookie(0);
            own.startBookie(0);
            assertEquals(1, writer.append(RECORD).await());
            assertThrows(UncheckedIOException.class, () -> own.stopBookie(1));
        }
    }

    private static void runJava(Path directory, Class<?> main, String... arguments) throws Exception {
        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        var command = new ArrayList<>(List.of(java, "-cp", System.getProperty("java.class.path"), main.getName()));
        command.addAll(List.of(arguments));
        Path output = directory.resolve("output");
        Process process = new ProcessBuilder(command)
                .directory(directory.toFile()).redirectErrorStream(true).redirectOutput(output.toFile()).start();
        try {
            assertEquals(0, process.onExit().get(3, TimeUnit.MINUTES).exitValue(), Files.readString(output));
        } finally {
            process.destroyForcibly();
        }
    }

    private Future<Long> appendToStalledCluster() throws Exception {
        LogWriter writer = Client.connect(config()).log(log.name()).takeOver().run();
        stall();
        return writer.append(RECORD).confirmed();
    }
}
