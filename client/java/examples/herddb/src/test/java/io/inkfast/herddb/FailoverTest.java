package io.inkfast.herddb;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.inkfast.Client;
import io.inkfast.TestCluster;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Kills and pauses real database processes while they commit. They share the list of tablespaces, but no rows. */
final class FailoverTest {
    private static final long TIMEOUT_NANOS = TimeUnit.MINUTES.toNanos(3);
    private static final long IDS_PER_PROCESS = 1_000_000_000;
    private static final int COMMITS = 2 * Node.CHECKPOINT_AFTER;

    private final TestCluster cluster = TestCluster.start();
    private final List<Running> processes = new ArrayList<>();
    @TempDir
    private Path directory;

    @AfterEach
    void stop() throws InterruptedException {
        try (cluster) {
            for (Running running : processes) {
                running.process.destroyForcibly().waitFor(TIMEOUT_NANOS, TimeUnit.NANOSECONDS);
            }
        }
    }

    @Test
    void committedRowsSurviveKills() throws Exception {
        Running first = start("first", false);
        first.kill();

        // This process has no data, so all its rows come from Inkfast.
        Running second = start("second", true);
        assertContains(second.recovered, first.committed);
        second.kill();
        try (Client client = cluster.connect()) {
            assertTrue(client.log(client.listLogs().get(0)).info().first() > 0, "the checkpoint has trimmed the log");
        }

        // This one has the checkpoint, and needs the log only for the later rows.
        Running third = start("second", false);
        assertContains(third.recovered, second.recovered);
        assertContains(third.recovered, second.committed);
    }

    @Test
    void aPausedProcessCommitsNothingAfterATakeover() throws Exception {
        Running first = start("first", false);
        first.signal("STOP");
        Running second = start("second", false);
        first.signal("CONT");
        // The first process notices the failure, and HerdDB then tries to reboot the tablespace.
        first.readUntil(line -> line.startsWith("failed "));
        first.readUntil(line -> line.contains("cannot take over log"));
        first.kill();
        second.kill();
        assertContains(second.recovered, first.committed);
        assertEquals(Set.of(), second.failed);

        Running third = start("third", false);
        assertEquals(second.recovered, third.recovered.headSet(IDS_PER_PROCESS));
        assertContains(third.recovered, second.committed);
    }

    private static void assertContains(Set<Long> rows, Set<Long> expected) {
        assertEquals(List.of(), expected.stream().filter(id -> !rows.contains(id)).toList(), "missing rows");
    }

    /** Starts a process, and waits until it has recovered and committed some rows. */
    private Running start(String data, boolean takesCheckpoint) throws IOException, InterruptedException {
        Process process = new ProcessBuilder(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "-XX:TieredStopAtLevel=1",
                        "-cp", System.getProperty("java.class.path"),
                        Node.class.getName(),
                        cluster.configFile().toString(),
                        directory.resolve("metadata").toString(),
                        directory.resolve(data).toString(),
                        String.valueOf(processes.size() * IDS_PER_PROCESS),
                        String.valueOf(takesCheckpoint))
                .redirectErrorStream(true)
                .start();
        var running = new Running(process);
        processes.add(running);
        running.readUntil(line -> running.committed.size() >= COMMITS || !running.failed.isEmpty());
        assertEquals(Set.of(), running.failed, running.messages::toString);
        return running;
    }

    /** A process of {@link Node}, and what has been read of its output. */
    private static final class Running {
        final Process process;
        final TreeSet<Long> recovered = new TreeSet<>();
        final Set<Long> committed = new TreeSet<>();
        final Set<Long> failed = new TreeSet<>();
        final StringBuilder messages = new StringBuilder();
        /** An empty item is the end. */
        private final BlockingQueue<Optional<String>> lines = new LinkedBlockingQueue<>();

        Running(Process process) {
            this.process = process;
            Thread reader = new Thread(() -> {
                process.inputReader().lines().map(Optional::of).forEach(lines::add);
                lines.add(Optional.empty());
            });
            reader.setDaemon(true);
            reader.start();
        }

        void signal(String signal) throws IOException, InterruptedException {
            Process kill = new ProcessBuilder("sh", "-c", "kill -" + signal + " " + process.pid()).start();
            assertTrue(kill.waitFor(TIMEOUT_NANOS, TimeUnit.NANOSECONDS) && kill.exitValue() == 0, signal);
        }

        /** Sends SIGKILL, and reads the remaining output. */
        void kill() throws IOException, InterruptedException {
            signal("KILL");
            read(line -> false);
        }

        void readUntil(Predicate<String> isLast) throws InterruptedException {
            assertTrue(read(isLast), () -> "the process has exited:\n" + messages);
        }

        /** Returns false at the end of the output. */
        private boolean read(Predicate<String> isLast) throws InterruptedException {
            long deadline = System.nanoTime() + TIMEOUT_NANOS;
            while (true) {
                long remaining = deadline - System.nanoTime();
                Optional<String> next = remaining > 0 ? lines.poll(remaining, TimeUnit.NANOSECONDS) : null;
                assertNotNull(next, () -> "timed out:\n" + messages);
                if (next.isEmpty()) {
                    return false;
                }
                note(next.get());
                if (isLast.test(next.get())) {
                    return true;
                }
            }
        }

        private void note(String line) {
            String[] words = line.split(" ");
            switch (line.matches("\\w+ \\d+") ? words[0] : "") {
                case "row" -> recovered.add(Long.valueOf(words[1]));
                case "committed" -> committed.add(Long.valueOf(words[1]));
                case "failed" -> failed.add(Long.valueOf(words[1]));
                default -> messages.append(line).append('\n');
            }
        }
    }
}
