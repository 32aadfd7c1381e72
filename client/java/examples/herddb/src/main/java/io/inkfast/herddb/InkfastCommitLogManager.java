package io.inkfast.herddb;

import herddb.log.CommitLog;
import herddb.log.CommitLogManager;
import io.inkfast.Client;
import io.inkfast.Config;
import io.inkfast.Log;
import io.inkfast.LogWriter;
import io.inkfast.TakeOver;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** Stores the commit log of each HerdDB tablespace in an Inkfast log. Pass it to the constructor of DBManager. */
public final class InkfastCommitLogManager extends CommitLogManager {
    private final Client client;
    private final Map<String, Long> acceptedGaps;
    /** The epoch of this process's last writer, by the name of the log. */
    private final Map<String, Long> epochs = new ConcurrentHashMap<>();

    /** Connects to a cluster. */
    public InkfastCommitLogManager(Config config) {
        this(config, Map.of());
    }

    /**
     * Connects to a cluster after a disaster. The map has a position for the name of a log. A recovery continues
     * without the entries in the gaps that end at this position or before.
     */
    public InkfastCommitLogManager(Config config, Map<String, Long> acceptedGaps) {
        this.acceptedGaps = Map.copyOf(acceptedGaps);
        client = Client.connect(config);
    }

    @Override
    public CommitLog createCommitLog(String tableSpaceUuid, String tableSpaceName, String nodeId) {
        Log log = client.log("herddb-" + tableSpaceUuid);
        return new InkfastCommitLog(log, takeOver -> run(log, takeOver), acceptedGaps.getOrDefault(log.name(), 0L));
    }

    /**
     * HerdDB reboots a tablespace whose log has failed. That may replace a writer after an outage, but must not take
     * the log back from a process that has fenced this one.
     */
    private LogWriter run(Log log, TakeOver takeOver) {
        Long epoch = epochs.get(log.name());
        LogWriter writer = epoch == null ? takeOver.run() : takeOver.after(epoch).run();
        epochs.put(log.name(), writer.epoch());
        return writer;
    }

    @Override
    public void close() {
        client.close();
    }
}
