package io.inkfast.herddb;

import herddb.log.CommitLog;
import herddb.log.CommitLogManager;
import io.inkfast.Client;
import io.inkfast.Config;
import io.inkfast.Log;
import io.inkfast.LogWriter;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** Stores the commit log of each HerdDB tablespace in an Inkfast log. Pass it to the constructor of DBManager. */
public final class InkfastCommitLogManager extends CommitLogManager {
    private final Client client;
    /** The epoch of this process's last writer, by the name of the log. */
    private final Map<String, Long> epochs = new ConcurrentHashMap<>();

    /** Connects to a cluster. */
    public InkfastCommitLogManager(Config config) {
        client = Client.connect(config);
    }

    @Override
    public CommitLog createCommitLog(String tableSpaceUuid, String tableSpaceName, String nodeId) {
        return new InkfastCommitLog(client.log("herddb-" + tableSpaceUuid), this::takeOver);
    }

    /**
     * HerdDB reboots a tablespace whose log has failed. That may replace a writer after an outage, but must not take
     * the log back from a process that has fenced this one.
     */
    private LogWriter takeOver(Log log) {
        Long epoch = epochs.get(log.name());
        LogWriter writer = epoch == null ? log.takeOver().run() : log.takeOver().after(epoch).run();
        epochs.put(log.name(), writer.epoch());
        return writer;
    }

    @Override
    public void close() {
        client.close();
    }
}
