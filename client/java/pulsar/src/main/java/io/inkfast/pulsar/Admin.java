package io.inkfast.pulsar;

import java.io.PrintStream;
import java.util.List;
import java.util.concurrent.CompletionException;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.common.configuration.PulsarConfigurationLoader;
import org.apache.pulsar.metadata.api.MetadataStoreConfig;
import org.apache.pulsar.metadata.api.extended.MetadataStoreExtended;

/** The operator's command, which changes the {@link Claim}. It exits with 1 after a refusal, and with 2 after wrong usage. */
public final class Admin {
    private static final String USAGE = """
            usage: java -cp 'lib/*' io.inkfast.pulsar.Admin conf/broker.conf STEP

              status                         prints the phase, and what is left in BookKeeper
              begin-move                     lets brokers with the jar join a cluster that uses BookKeeper
              switch                         has the brokers create their ledgers in Inkfast
              go-back                        undoes `switch`, until the first ledger is created in Inkfast
              copy-schemas                   copies the schemas from BookKeeper to Inkfast
              finish-move [--accept-loss]    ends the use of BookKeeper
              replace-cluster --accept-loss  gives up the ledgers of a lost Inkfast cluster, and uses a new one""";

    /** The arguments name no step. */
    static final class UsageException extends IllegalArgumentException {
        private static final long serialVersionUID = 1;

        UsageException() {
            super(USAGE);
        }
    }

    private interface Step {
        void run(ServiceConfiguration conf, MetadataStoreExtended store, PrintStream out) throws Exception;
    }

    private Admin() {}

    /** Takes the path of {@code broker.conf}, and a step. */
    public static void main(String[] arguments) {
        int status = 0;
        try {
            Step step = parse(List.of(arguments).subList(Math.min(1, arguments.length), arguments.length));
            ServiceConfiguration conf = PulsarConfigurationLoader.create(arguments[0], ServiceConfiguration.class);
            Settings.check(conf);
            MetadataStoreConfig options = MetadataStoreConfig.builder().configFilePath(conf.getMetadataStoreConfigPath()).build();
            try (MetadataStoreExtended store = MetadataStoreExtended.create(conf.getMetadataStoreUrl(), options)) {
                step.run(conf, store, System.out);
            }
        } catch (UsageException usage) {
            System.err.println(usage.getMessage());
            status = 2;
        } catch (Exception wrapped) {
            Throwable error = wrapped instanceof CompletionException ? wrapped.getCause() : wrapped;
            System.err.println("error: " + (error instanceof ClaimException ? error.getMessage() : error));
            status = 1;
        }
        // BookKeeper's client leaves threads behind.
        System.exit(status);
    }

    static void run(ServiceConfiguration conf, MetadataStoreExtended store, PrintStream out, List<String> words)
            throws Exception {
        parse(words).run(conf, store, out);
    }

    private static Step parse(List<String> words) {
        String line = String.join(" ", words);
        if (line.matches("replace-cluster --accept-loss \\d{1,16}")) {
            return (conf, store, out) -> new Replacement(conf, store, out).run(Long.parseLong(words.getLast()));
        }
        return switch (line) {
            case "status" -> (conf, store, out) -> new Move(conf, store, out).printStatus();
            case "begin-move" -> (conf, store, out) -> new Move(conf, store, out).begin();
            case "switch" -> (conf, store, out) -> new Move(conf, store, out).switchToInkfast();
            case "go-back" -> (conf, store, out) -> new Move(conf, store, out).goBack();
            case "copy-schemas" -> (conf, store, out) -> new Move(conf, store, out).copySchemas();
            case "finish-move" -> (conf, store, out) -> new Move(conf, store, out).finish(false);
            case "finish-move --accept-loss" -> (conf, store, out) -> new Move(conf, store, out).finish(true);
            case "replace-cluster --accept-loss" -> (conf, store, out) -> new Replacement(conf, store, out).run(Claim.UNKNOWN);
            default -> throw new UsageException();
        };
    }
}
