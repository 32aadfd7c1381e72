import static java.nio.charset.StandardCharsets.UTF_8;

import io.inkfast.Append;
import io.inkfast.Client;
import io.inkfast.Cursor;
import io.inkfast.InkfastException;
import io.inkfast.Leader;
import io.inkfast.LedgerEntry;
import io.inkfast.LedgerMetadata;
import io.inkfast.LedgerOptions;
import io.inkfast.LedgerReader;
import io.inkfast.LedgerWriter;
import io.inkfast.Log;
import io.inkfast.LogConsumer;
import io.inkfast.LogInfo;
import io.inkfast.LogIterator;
import io.inkfast.LogOptions;
import io.inkfast.LogProperties;
import io.inkfast.LogRecord;
import io.inkfast.LogWriter;
import io.inkfast.Retention;
import io.inkfast.TakeOver;
import io.inkfast.WriterStatus;
import java.io.BufferedReader;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.LongSupplier;
import java.util.function.Supplier;

/** The Java driver. README.md describes its commands. */
public final class Driver {
    /** The writer of a log or a ledger, and the methods that both have. */
    private record Writer(
            Object target,
            Function<byte[], Append> append,
            LongSupplier flush,
            BiFunction<Long, Long, LogIterator<?>> read,
            Supplier<WriterStatus> status,
            BooleanSupplier isClosed,
            Supplier<CompletableFuture<InkfastException>> closed,
            Runnable close,
            Runnable abort) {
        Writer(LogWriter it) {
            this(it, it::append, it::flush, it::read, it::status, it::isClosed, it::closed, it::close, it::abort);
        }

        Writer(LedgerWriter it) {
            this(it, it::append, it::flush, it::read, it::status, it::isClosed, it::closed, it::close, it::abort);
        }
    }

    private final Client client = Client.fromEnv();
    private final Map<String, Writer> writers = new HashMap<>();
    private final Map<String, LedgerReader> readers = new HashMap<>();
    private final Map<String, LogConsumer> consumers = new HashMap<>();
    /** The version that the last cursor_get has read, by log and cursor. */
    private final Map<List<String>, Long> versions = new HashMap<>();
    private LogProperties properties;
    /** The words of the current command. */
    private List<String> words;

    private Driver() {}

    public static void main(String[] arguments) throws IOException {
        var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        var output = new PrintStream(new FileOutputStream(FileDescriptor.out), true, UTF_8);
        var driver = new Driver();
        for (String line; (line = input.readLine()) != null; ) {
            output.print(driver.respond(line) + "\n");
        }
    }

    private String respond(String line) {
        words = List.of(line.split(" "));
        try {
            var response = new StringBuilder("ok");
            for (Object result : run()) {
                response.append(' ').append(format(result));
            }
            return response.toString();
        } catch (InkfastException error) {
            String first = error instanceof InkfastException.Trimmed trimmed ? " " + trimmed.first() : "";
            return "error " + kind(error) + " " + error.code() + first;
        }
    }

    private List<?> run() {
        return switch (words.get(0)) {
            case "create_ledger" -> {
                LedgerWriter created = client.createLedger(ledgerOptions(from(2)));
                keep(new Writer(created));
                yield List.of(created.id());
            }
            case "open_ledger" -> opened(client.openLedger(number(2)));
            case "recover_ledger" -> opened(client.recoverLedger(number(2)));
            case "metadata" -> describe(reader().metadata());
            case "last_confirmed" -> List.of(reader().lastAddConfirmed());
            case "entries" -> collect(entries(), Long.MAX_VALUE);
            case "follow" -> collect(reader().tail(number(2)), number(3));
            case "count" -> readers.containsKey(words.get(1)) ? count(reader().read()) : countLog();
            case "ledgers" -> isOmitted(1) ? client.listLedgers() : client.listLedgers(words.get(1));
            case "delete_ledger" -> none(() -> client.deleteLedger(number(1)));
            case "length" -> List.of(((LedgerWriter) writer().target()).length());
            case "take" -> lead(configure(client.log(words.get(2)).takeOver(), from(3)));
            case "campaign" -> lead(configure(client.log(words.get(2)).campaign(bytes(words.get(3))), from(4)));
            case "epoch" -> List.of(logWriter().epoch());
            case "append" -> List.of(append(bytes(words.get(2))).await());
            case "large" -> List.of(append(new byte[(int) number(2)]).await());
            case "attempt" -> attempt();
            case "abort" -> none(writer().abort());
            case "burst" -> burst();
            case "commands" ->
                    List.of(logWriter().appendCommands(from(2).stream().map(Driver::bytes).toList()).await());
            case "flush" -> List.of(writer().flush().getAsLong());
            case "linearize" -> List.of(logWriter().ensureLinearizable());
            case "close" -> {
                writer().close().run();
                yield List.of(writer().status().get().end());
            }
            case "finish" -> List.of(logWriter().seal());
            case "closed" -> throw writer().closed().get().join();
            case "status" -> {
                WriterStatus status = writer().status().get();
                yield List.of(writer().isClosed().getAsBoolean(), status.end(), status.unconfirmedRecords());
            }
            case "read" -> collect(read(), Long.MAX_VALUE);
            case "tail" -> collect(log().tail(number(2)), number(3));
            case "last" -> List.of(log().last());
            case "unpack" -> collect(log().read(number(2), number(2) + 1), 1).get(0).commands();
            case "leader" -> {
                Leader leader = collect(log().leaders(), 1).get(0);
                yield List.of(leader.epoch().isPresent(), leader.announcement());
            }
            case "outcome" -> List.of(log().outcome(logWriter(words.get(2)).epoch(), number(3)));
            case "info" -> {
                LogInfo it = log().info();
                yield List.of(
                        it.first(), it.end(), it.segments(), it.bytes(), it.isOpen(), it.isSealed(), it.announcement());
            }
            case "first" -> List.of(log().first());
            case "end" -> List.of(log().end());
            case "seal" -> List.of(log().seal());
            case "position_at" -> List.of(log().positionAt(Instant.ofEpochMilli(number(2))));
            case "trim_forced" -> List.of(log().trimForced(number(2)));
            case "trim_consumed" -> List.of(log().trimConsumed(number(2)));
            case "trim" -> List.of(log().trim(number(2)));
            case "position_near" -> {
                Instant time = collect(log().read(number(2)), 1).get(0).time();
                yield List.of(log().positionAt(time.plusNanos(1000 * number(3))));
            }
            case "trim_older" -> List.of(log().trimOlder(Instant.ofEpochMilli(number(2))));
            case "roll" -> List.of(log().roll());
            case "replay" -> collect(writer().read().apply(number(2), number(3)), Long.MAX_VALUE);
            case "properties" -> {
                properties = log().properties();
                yield properties.names().stream().map(name -> name + ":" + format(properties.get(name))).toList();
            }
            case "set_property" -> none(() -> log().setProperties(properties.with(words.get(2), bytes(words.get(3)))));
            case "commit_at" -> none(() -> consumer().commitAt(number(2)));
            case "created" -> none(log()::awaitCreated);
            case "delete" -> none(log()::delete);
            case "disconnect" -> none(client::close);
            case "logs" -> client.listLogs();
            case "set_options" -> none(() -> log().setOptions(options(from(2))));
            case "options" -> {
                LogOptions it = log().options();
                yield List.of(it.ensemble(), it.writeQuorum(), it.ackQuorum(), it.strictRacks(), it.segmentBytes(),
                        it.segmentAge());
            }
            case "retain" -> none(() -> log().setRetention(retention()));
            case "retention" -> {
                Retention it = log().retention();
                yield List.of(it.age(), it.bytes(), it.ignoresCursors());
            }
            case "cursors" -> log().cursors().entrySet().stream().map(it -> it.getKey() + ":" + it.getValue()).toList();
            case "cursor_get" -> {
                Cursor.State state = cursor().get();
                versions.put(words.subList(1, 3), state.version());
                yield List.of(state.position());
            }
            case "cursor_set" -> none(() -> cursor().set(number(3), versions.getOrDefault(words.subList(1, 3), 0L)));
            case "cursor_delete" -> none(cursor()::delete);
            case "consumer" -> {
                Log.Start start = Log.Start.valueOf(words.get(4).toUpperCase(Locale.ROOT));
                consumers.put(words.get(1), client.log(words.get(2)).consumer(words.get(3), start));
                yield List.of(consumer().position());
            }
            case "next" -> List.of(consumer().hasNext() ? consumer().next() : "-");
            case "commit" -> none(consumer()::commit);
            case "seek" -> none(() -> consumer().seek(number(2)));
            case "lag" -> List.of(consumer().lag());
            default -> throw new IllegalArgumentException("unknown command: " + words);
        };
    }

    private TakeOver configure(TakeOver plain, List<String> options) {
        TakeOver takeOver = plain;
        List<String> stored = new ArrayList<>();
        for (String option : options) {
            String[] parts = option.split("=", 2);
            switch (parts[0]) {
                case "after" -> takeOver = parts[1].equals("none")
                        ? takeOver.after(OptionalLong.empty())
                        : takeOver.after(logWriter(parts[1]).epoch());
                case "only_existing" -> takeOver = takeOver.onlyExisting();
                case "announce" -> takeOver = takeOver.announce(bytes(parts[1]));
                default -> stored.add(option);
            }
        }
        return stored.isEmpty() ? takeOver : takeOver.withOptions(options(stored));
    }

    private List<Long> lead(TakeOver takeOver) {
        keep(new Writer(takeOver.run()));
        return List.of(logWriter().status().end());
    }

    /** Stores a writer under the command's name for it, and aborts the previous one with that name. */
    private void keep(Writer writer) {
        Writer previous = writers.put(words.get(1), writer);
        if (previous != null) {
            previous.abort().run();
        }
    }

    private static LedgerOptions ledgerOptions(List<String> words) {
        LedgerOptions it = LedgerOptions.defaults();
        Map<String, byte[]> custom = new HashMap<>();
        for (String option : words) {
            String[] parts = option.split("=", 2);
            if (parts[0].startsWith("custom.")) {
                custom.put(parts[0].substring("custom.".length()), bytes(parts[1]));
                continue;
            }
            it = switch (parts[0]) {
                case "ensemble" -> it.withReplication(Integer.parseInt(parts[1]), it.writeQuorum(), it.ackQuorum());
                case "write_quorum" -> it.withReplication(it.ensemble(), Integer.parseInt(parts[1]), it.ackQuorum());
                case "ack_quorum" -> it.withReplication(it.ensemble(), it.writeQuorum(), Integer.parseInt(parts[1]));
                case "namespace" -> it.withNamespace(parts[1]);
                default -> throw new IllegalArgumentException("unknown option: " + option);
            };
        }
        return it.withCustomMetadata(custom);
    }

    private List<?> opened(LedgerReader reader) {
        LedgerReader previous = readers.put(words.get(1), reader);
        if (previous != null) {
            previous.close();
        }
        LedgerMetadata metadata = reader.metadata();
        return List.of(metadata.state(), metadata.lastEntry(), metadata.length());
    }

    private static List<?> describe(LedgerMetadata it) {
        List<Object> results =
                new ArrayList<>(List.of(it.id(), it.namespace(), it.ensemble(), it.writeQuorum(), it.ackQuorum()));
        for (LedgerMetadata.Fragment fragment : it.fragments()) {
            results.add(fragment.firstEntry() + "/" + fragment.bookies().size());
        }
        for (Map.Entry<String, byte[]> custom : it.customMetadata().entrySet()) {
            results.add(custom.getKey() + ":" + format(custom.getValue()));
        }
        return results;
    }

    private LogIterator<LedgerEntry> entries() {
        if (isOmitted(2)) {
            return isOmitted(3) ? reader().read() : reader().read(0, number(3));
        }
        return isOmitted(3) ? reader().read(number(2)) : reader().read(number(2), number(3));
    }

    private static LogOptions options(List<String> words) {
        LogOptions it = LogOptions.defaults();
        for (String option : words) {
            String[] parts = option.split("=", 2);
            long value = Long.parseLong(parts[1]);
            it = switch (parts[0]) {
                case "ensemble" -> it.withReplication((int) value, it.writeQuorum(), it.ackQuorum());
                case "ack_quorum" -> it.withReplication(it.ensemble(), it.writeQuorum(), (int) value);
                case "segment_bytes" -> it.withSegmentBytes(value);
                default -> throw new IllegalArgumentException("unknown option: " + option);
            };
        }
        return it;
    }

    private Retention retention() {
        Retention retention = Retention.unlimited();
        retention = isOmitted(2) ? retention : retention.withAge(Duration.ofMillis(number(2)));
        return isOmitted(3) ? retention : retention.withBytes(number(3));
    }

    private Append append(byte[] bytes) {
        return writer().append().apply(bytes);
    }

    private List<?> attempt() {
        try {
            append(bytes(words.get(2))).await();
            return List.of(0, true);
        } catch (InkfastException error) {
            return List.of(error.code(), error.mayHaveHappened());
        }
    }

    private List<String> burst() {
        List<Append> appends = new ArrayList<>();
        try {
            while (appends.size() < number(3)) {
                appends.add(append(bytes(words.get(2) + appends.size())));
            }
        } catch (InkfastException refused) {
            // Only the accepted appends have outcomes.
        }
        return appends.stream().map(append -> append.position() + ":" + code(append)).toList();
    }

    private static int code(Append append) {
        return append.confirmed().handle((at, error) -> error == null ? 0 : ((InkfastException) error).code()).join();
    }

    private LogIterator<LogRecord> read() {
        if (isOmitted(2)) {
            return isOmitted(3) ? log().read() : log().readBefore(number(3));
        }
        return isOmitted(3) ? log().read(number(2)) : log().read(number(2), number(3));
    }

    private static <T> List<T> collect(LogIterator<T> items, long limit) {
        try (items) {
            List<T> collected = new ArrayList<>();
            while (collected.size() < limit && items.hasNext()) {
                collected.add(items.next());
            }
            return collected;
        }
    }

    private static List<?> count(LogIterator<?> items) {
        int count = collect(items.allowIncomplete(), Long.MAX_VALUE).size();
        return List.of(count, items.mayBeIncomplete());
    }

    private List<?> countLog() {
        List<Object> results = new ArrayList<>(count(log().read()));
        results.add(log().info().mayBeIncomplete());
        return results;
    }

    private static List<?> none(Runnable action) {
        action.run();
        return List.of();
    }

    private static String format(Object value) {
        if (value instanceof Boolean flag) {
            return flag ? "1" : "0";
        } else if (value instanceof byte[] bytes) {
            return new String(bytes, UTF_8);
        } else if (value instanceof LogRecord record) {
            return record.position() + ":" + format(record.bytes());
        } else if (value instanceof LedgerEntry entry) {
            return entry.id() + ":" + format(entry.payload());
        } else if (value instanceof Duration duration) {
            return format(duration.toMillis());
        } else if (value instanceof Optional<?> optional) {
            return optional.map(Driver::format).orElse("-");
        } else if (value instanceof OptionalLong optional) {
            return optional.isPresent() ? format(optional.getAsLong()) : "-";
        } else if (value instanceof Enum<?> constant) {
            return constant.name().toLowerCase(Locale.ROOT);
        }
        return value.toString();
    }

    private static String kind(InkfastException error) {
        return error instanceof InkfastException.Unavailable ? "unavailable"
                : error instanceof InkfastException.Ended ? "ended"
                : error instanceof InkfastException.Fenced ? "fenced"
                : error instanceof InkfastException.UnknownOutcome ? "unknown"
                : error instanceof InkfastException.NotFound ? "not_found"
                : "invalid";
    }

    private Log log() {
        return client.log(words.get(1));
    }

    private Cursor cursor() {
        return log().cursor(words.get(2));
    }

    private Writer writer() {
        return writers.get(words.get(1));
    }

    private LogWriter logWriter() {
        return logWriter(words.get(1));
    }

    private LogWriter logWriter(String name) {
        return (LogWriter) writers.get(name).target();
    }

    private LedgerReader reader() {
        return readers.get(words.get(1));
    }

    private LogConsumer consumer() {
        return consumers.get(words.get(1));
    }

    private boolean isOmitted(int index) {
        return words.get(index).equals("-");
    }

    private long number(int index) {
        return Long.parseLong(words.get(index));
    }

    private List<String> from(int index) {
        return words.subList(index, words.size());
    }

    private static byte[] bytes(String text) {
        return text.getBytes(UTF_8);
    }
}
