package io.inkfast;

import java.util.List;
import java.util.Objects;

/** The connections to a cluster. A process usually needs only one client. */
public final class Client implements AutoCloseable {
    private final Handle handle;

    private Client(Handle handle) {
        this.handle = handle;
    }

    /** Connects with the {@code client.toml} that the environment variable INKFAST_CONFIG names. */
    public static Client fromEnv() {
        return connect(Config.fromEnv());
    }

    /**
     * Connects to a cluster.
     *
     * @throws UnsatisfiedLinkError if the native library cannot be loaded, or has another version
     */
    public static Client connect(Config config) {
        Objects.requireNonNull(config, "config");
        var background = Background.acquire();
        var dispatcher = new Dispatcher();
        try {
            long client = dispatcher.await(config.options.pass(Native::inkfast_connect), it -> it.number("client"));
            return new Client(new Handle(client, dispatcher, config.callbacks, background));
        } catch (RuntimeException error) {
            dispatcher.close();
            background.release();
            throw error;
        }
    }

    /** Returns the log with a name, which need not exist. Sends no request. */
    public Log log(String name) {
        return new Log(handle, Objects.requireNonNull(name, "name"));
    }

    /** Returns the names of the logs. */
    public List<String> listLogs() {
        return handle.call(Native::inkfast_list_logs, result -> result.texts("names"));
    }

    /** Returns the metrics of all clients that {@linkplain Config#withMetrics enable} them, in Prometheus format. */
    public String metrics() {
        return handle.call(Native::inkfast_metrics, result -> result.text("text"));
    }

    /**
     * Closes all connections. Close the writers first, or they are {@linkplain LogWriter#abort aborted}. Readers and
     * other calls fail with {@link InkfastException.Closed}. An interrupt ends the wait, but not the closing. The
     * threads of the binding end with the last client.
     */
    @Override
    public void close() {
        var closed = handle.submit(Native::inkfast_disconnect, Call::code).thenRun(handle::free);
        if (!Thread.currentThread().isInterrupted()) {
            Threads.await(closed, Threads.FOREVER);
            handle.background.awaitDrained();
        }
    }
}
