import io.inkfast.Client;
import io.inkfast.InkfastException;
import io.inkfast.Log;
import io.inkfast.TestCluster;
import java.util.ArrayList;
import java.util.List;

/** Runs {@link ReplicatedService} through failovers. The argument is a new directory for an archive. */
public final class ReplicatedServiceTest {
    private ReplicatedServiceTest() {}

    public static void main(String[] arguments) throws Exception {
        ReplicatedService.main(new String[0]);
        try (TestCluster cluster = TestCluster.start();
                Client client = cluster.connect()) {
            aSnapshotKeepsRequestIdsAndALaggingStandbyForgetsDeletedCounters(client.log("snapshot"));
            aGapStopsTheServiceUntilItIsAccepted(client.log("gap"), cluster, arguments[0]);
        }
    }

    private static void aSnapshotKeepsRequestIdsAndALaggingStandbyForgetsDeletedCounters(Log log) {
        var lagging = new ReplicatedService.Replica();
        var first = ReplicatedService.elect(log, "first", new ReplicatedService.Replica());
        first.add("a", 1, "deleted", 1).join();
        lagging.follow(log, first.writer::read, () -> false);
        first.delete("a", 2, "deleted").join();
        first.add("b", 1, "kept", 5).join();
        first.add("a", 3, "kept", 1).join();
        first.snapshot();
        ReplicatedService.check(log.info().first() == 4, "the snapshot has replaced the requests");
        first.writer.abort();

        try (var second = ReplicatedService.elect(log, "second", lagging)) {
            ReplicatedService.check(second.add("b", 1, "kept", 5).join() == 5, "a repeated request gets its response");
            ReplicatedService.check(second.add("a", 1, "kept", 1).isCompletedExceptionally(), "an older request fails");
            ReplicatedService.check(second.get("kept") == 6, "a repeated request has no effect");
            ReplicatedService.check(second.get("deleted") == 0, "a deleted counter does not return");
        }
    }

    private static void aGapStopsTheServiceUntilItIsAccepted(Log log, TestCluster cluster, String archive)
            throws Exception {
        var replica = new ReplicatedService.Replica();
        try (var first = ReplicatedService.elect(log, "first", replica)) {
            first.add("a", 1, "visits", 1).join();
        }
        inkfast(cluster, "archive", "init", archive);
        inkfast(cluster, "archive", "copy", archive, log.name());
        inkfast(cluster, "log", "delete", log.name(), "--yes");
        try {
            ReplicatedService.elect(log, "first", replica);
            ReplicatedService.check(false, "an instance does not replace its deleted log");
        } catch (InkfastException.NotFound error) {
            inkfast(cluster, "archive", "restore", archive, log.name());
        }
        try {
            ReplicatedService.elect(log, "refused", new ReplicatedService.Replica());
            ReplicatedService.check(false, "a gap stops the service");
        } catch (InkfastException.Lost lost) {
            try (var second = ReplicatedService.elect(log, "second", new ReplicatedService.Replica(lost.to()))) {
                second.add("a", 2, "visits", 1).join();
            }
        }
        try (var third = ReplicatedService.elect(log, "third", new ReplicatedService.Replica())) {
            ReplicatedService.check(third.get("visits") == 2, "the next instance has the whole state");
        }
    }

    private static void inkfast(TestCluster cluster, String... arguments) throws Exception {
        String config = cluster.configFile().toString();
        var command = new ArrayList<>(List.of(System.getenv("INKFAST_COMMAND"), "--config", config));
        command.addAll(List.of(arguments));
        ReplicatedService.check(new ProcessBuilder(command).inheritIO().start().waitFor() == 0, command + " succeeds");
    }
}
