package io.inkfast.pulsar;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.metadata.api.GetResult;
import org.apache.pulsar.metadata.api.MetadataStore;
import org.apache.pulsar.metadata.api.MetadataStoreException;

/** Pulsar's metadata store, with deadlines and without its caches. */
record Metadata(MetadataStore store) {
    /** The version that a node has before it exists. */
    static final long ABSENT = -1;
    private static final long TIMEOUT_SECONDS = 60;

    /** Reads a node, with all changes that were made before the call. A ZooKeeper server may otherwise lag. */
    CompletableFuture<Optional<GetResult>> read(String path) {
        return withDeadline(store.sync(path).thenCompose(synced -> store.get(path)));
    }

    /** Writes a node if it has this version, and returns whether it had. */
    CompletableFuture<Boolean> writeIf(String path, byte[] value, long version) {
        return withDeadline(store.put(path, value, Optional.of(version))).handle((stat, error) -> {
            if (error == null) {
                return true;
            }
            Throwable cause = error instanceof CompletionException ? error.getCause() : error;
            if (cause instanceof MetadataStoreException.BadVersionException) {
                return false;
            }
            throw new CompletionException(cause);
        });
    }

    List<String> children(String path) {
        return await(store.sync(path).thenCompose(synced -> store.getChildrenFromStore(path)));
    }

    /** Returns the paths of all nodes below a folder. */
    List<String> descendants(String folder) {
        List<String> paths = new ArrayList<>();
        for (String child : children(folder)) {
            paths.add(folder + "/" + child);
            paths.addAll(descendants(folder + "/" + child));
        }
        return paths;
    }

    /** Returns the nodes below a folder that have data, such as topics, without the nodes below these, such as cursors. */
    List<String> highestWithData(String folder) {
        List<String> paths = new ArrayList<>();
        for (String child : children(folder)) {
            String path = folder + "/" + child;
            if (await(read(path)).filter(node -> node.getValue().length > 0).isPresent()) {
                paths.add(path);
            } else {
                paths.addAll(highestWithData(path));
            }
        }
        return paths;
    }

    static <T> T await(CompletableFuture<T> future) {
        return withDeadline(future).join();
    }

    static <T> CompletableFuture<T> withDeadline(CompletableFuture<T> future) {
        return future.copy().orTimeout(TIMEOUT_SECONDS, TimeUnit.SECONDS);
    }
}
