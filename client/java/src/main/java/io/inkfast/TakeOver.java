package io.inkfast;

import java.time.Duration;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;

/** A takeover that {@link #run} performs. Immutable. Returned by {@link Log#takeOver} and {@link Log#campaign}. */
public final class TakeOver {
    private final Log log;
    private final boolean isCampaign;
    private final Options options;

    TakeOver(Log log, boolean isCampaign, Options options) {
        this.log = log;
        this.isCampaign = isCampaign;
        this.options = options;
    }

    /** Takes over only if the log still has an epoch, and otherwise fails with {@link InkfastException.Fenced}. */
    public TakeOver after(long epoch) {
        return with(options.without("only_new").with("after", epoch));
    }

    /** Like {@link #after(long)}. Without an epoch, it takes over only if the log does not exist. */
    public TakeOver after(OptionalLong epoch) {
        return epoch.isPresent() ? after(epoch.getAsLong()) : with(options.without("after").with("only_new", true));
    }

    /**
     * Fails with {@link InkfastException.NotFound} instead of creating the log, also if the log is deleted while a
     * campaign waits. Use it once the program has seen its log.
     */
    public TakeOver onlyExisting() {
        return with(options.with("only_existing", true));
    }

    /** Publishes some bytes, such as an address, to {@link Log#leaders} for as long as the writer lives. */
    public TakeOver announce(byte[] announcement) {
        return with(options.with("announce", announcement));
    }

    /**
     * Sets for how long the announcement outlives a crash of the process: 5 s by default. A lease below 0.5 s is raised
     * to that, with a warning.
     */
    public TakeOver withLease(Duration lease) {
        return with(options.with("lease", lease));
    }

    /** Replaces the log's stored options. By default, the takeover uses the stored ones. */
    public TakeOver withOptions(LogOptions logOptions) {
        return with(logOptions.addTo(options));
    }

    private TakeOver with(Options changed) {
        return new TakeOver(log, isCampaign, changed);
    }

    /** Takes the log over, and returns its only writer. */
    public LogWriter run() {
        return log.client.call(this::start, result -> new LogWriter(log, result));
    }

    /** Like {@link #run}, without blocking. Cancelling the future ends the takeover, which may have taken effect. */
    public CompletableFuture<LogWriter> runAsync() {
        return log.client.callAsync(this::start, result -> new LogWriter(log, result));
    }

    private long start(long client) {
        byte[] name = log.log;
        return options.pass(it -> isCampaign
                ? Native.inkfast_campaign(client, name, name.length, it)
                : Native.inkfast_take_over(client, name, name.length, it));
    }
}
