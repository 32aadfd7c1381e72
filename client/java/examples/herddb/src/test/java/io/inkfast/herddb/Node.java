package io.inkfast.herddb;

import herddb.file.FileMetadataStorageManager;
import io.inkfast.Config;
import java.nio.file.Path;
import java.time.Duration;

/**
 * A database process. Arguments: the client.toml, the metadata and data directories, the first id to insert, and
 * whether to take a checkpoint.
 *
 * <p>It prints "row ID" for each recovered row. Then it keeps inserting, and prints "committed ID" or "failed ID".
 */
final class Node {
    /** The number of inserts before the checkpoint. */
    static final int CHECKPOINT_AFTER = 50;

    private Node() {}

    public static void main(String[] arguments) throws Exception {
        ProcessHandle.current().parent().orElseThrow().onExit().thenRun(() -> Runtime.getRuntime().halt(1));
        Config config = Config.fromFile(Path.of(arguments[0]));
        for (Config.Deadline deadline : Config.Deadline.values()) {
            config = config.withDeadline(deadline, Duration.ofMinutes(1));
        }
        var metadata = new FileMetadataStorageManager(Path.of(arguments[1]));
        var database = new Database(metadata, new InkfastCommitLogManager(config), Path.of(arguments[2]));
        database.ids().forEach(id -> System.out.println("row " + id));
        long first = Long.parseLong(arguments[3]);
        for (long id = first; ; id++) {
            try {
                if (id % 2 == 0) {
                    database.insert(id);
                } else {
                    database.insertInTransaction(id);
                }
                System.out.println("committed " + id);
            } catch (RuntimeException error) {
                System.out.println(error + "\nfailed " + id);
                // Backoff.
                Thread.sleep(20);
            }
            if (id == first + CHECKPOINT_AFTER && Boolean.parseBoolean(arguments[4])) {
                database.checkpoint();
            }
        }
    }
}
