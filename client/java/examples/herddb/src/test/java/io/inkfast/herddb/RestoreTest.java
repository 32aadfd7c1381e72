package io.inkfast.herddb;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import herddb.file.FileMetadataStorageManager;
import herddb.log.CommitLog;
import herddb.log.LogNotAvailableException;
import herddb.log.LogSequenceNumber;
import io.inkfast.Client;
import io.inkfast.Config;
import io.inkfast.InkfastException;
import io.inkfast.TestCluster;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Deletes the commit log of a database, and restores it from an archive. */
final class RestoreTest {
    private final TestCluster cluster = TestCluster.start();
    private final Config config = Config.fromFile(cluster.configFile());
    @TempDir
    private Path directory;

    @Test
    void aRestoredDatabaseBootsOnceItsGapIsAccepted() throws Exception {
        try (cluster; Client client = cluster.connect()) {
            String archive = directory.resolve("archive").toString();
            inkfast("archive", "init", archive);
            try (Database database = boot("lost", Map.of())) {
                database.insert(1);
                inkfast("archive", "copy", archive, "*");
                database.insert(2);
            }
            String log = client.listLogs().get(0);
            client.log(log).delete();
            assertInstanceOf(InkfastException.NotFound.class, recoveryError(log));

            inkfast("archive", "restore", archive, log);
            long end = assertInstanceOf(InkfastException.Lost.class, recoveryError(log)).to();
            try (Database database = boot("new", Map.of(log, end))) {
                database.insertInTransaction(3);
            }
            // This boot replays the entries on both sides of the gap.
            try (Database database = boot("newer", Map.of(log, end))) {
                database.checkpoint();
            }
            try (Database database = boot("newer", Map.of())) {
                assertEquals(Set.of(1L, 3L), Set.copyOf(database.ids()));
            }
        }
    }

    private Database boot(String data, Map<String, Long> acceptedGaps) throws Exception {
        var metadata = new FileMetadataStorageManager(directory.resolve("metadata"));
        return new Database(metadata, new InkfastCommitLogManager(config, acceptedGaps), directory.resolve(data));
    }

    /** Returns why a recovery from a checkpoint fails. HerdDB itself would keep retrying it. */
    private Throwable recoveryError(String log) {
        var checkpoint = new LogSequenceNumber(1, 0);
        try (var manager = new InkfastCommitLogManager(config);
                CommitLog commitLog = manager.createCommitLog(log.substring("herddb-".length()), "herd", "node")) {
            var error = assertThrows(
                    LogNotAvailableException.class, () -> commitLog.recovery(checkpoint, (number, entry) -> {}, true));
            return error.getCause();
        }
    }

    private void inkfast(String... arguments) throws Exception {
        String configFile = cluster.configFile().toString();
        var command = new ArrayList<>(List.of(System.getenv("INKFAST_COMMAND"), "--config", configFile));
        command.addAll(List.of(arguments));
        Path output = directory.resolve("output");
        Process process = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(output.toFile()).start();
        assertTrue(process.waitFor(3, TimeUnit.MINUTES), command::toString);
        assertEquals(0, process.exitValue(), Files.readString(output));
    }
}
