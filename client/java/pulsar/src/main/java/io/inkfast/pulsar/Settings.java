package io.inkfast.pulsar;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.inkfast.Client;
import io.inkfast.Config;
import io.inkfast.InkfastException;
import io.inkfast.LedgerOptions;
import io.inkfast.LedgerWriter;
import java.lang.reflect.Field;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.SortedSet;
import java.util.TreeSet;
import org.apache.pulsar.broker.ServiceConfiguration;

/** Reads and checks {@code broker.conf}. */
final class Settings {
    private static final String CONFIG = "inkfastConfig";
    private static final String NAMESPACE = "inkfastNamespace";
    private static final String SURVIVE_RACK_LOSS = "inkfastSurviveRackLoss";
    private static final List<String> NAMES = List.of(CONFIG, NAMESPACE, SURVIVE_RACK_LOSS);
    /** An entry has at most 16 MiB, and the broker adds less than 64 KiB to a message. */
    private static final int MESSAGE_BYTES_MAX = (16 << 20) - (64 << 10);

    private Settings() {}

    static Config clientConfig(ServiceConfiguration conf) {
        String file = property(conf, CONFIG);
        if (file.isEmpty()) {
            throw new IllegalArgumentException("set " + CONFIG + " in broker.conf to the path of Inkfast's client.toml");
        }
        return Config.fromFile(Path.of(file)).withMetrics(true);
    }

    static String namespace(ServiceConfiguration conf) {
        String namespace = property(conf, NAMESPACE);
        return namespace.isEmpty() ? "pulsar" : namespace;
    }

    static boolean survivesRackLoss(ServiceConfiguration conf) {
        return property(conf, SURVIVE_RACK_LOSS).equals("true");
    }

    /** Returns whether the operator has decided for or against {@link #survivesRackLoss}. */
    static boolean hasRackRule(ServiceConfiguration conf) {
        return !property(conf, SURVIVE_RACK_LOSS).isEmpty();
    }

    private static String property(ServiceConfiguration conf, String name) {
        return conf.getProperties().getProperty(name, "").strip();
    }

    /** Refuses settings with which the broker would fail later, or would still need BookKeeper. */
    static void check(ServiceConfiguration conf) {
        for (String name : conf.getProperties().stringPropertyNames()) {
            refuseIf(name.regionMatches(true, 0, "inkfast", 0, 7) && !NAMES.contains(name),
                    name + " is unknown: use one of " + String.join(", ", NAMES));
        }
        refuseIf(namespace(conf).equals("default"),
                "Pulsar needs a namespace of its own, and `default` is shared: change " + NAMESPACE);
        refuseIf(!List.of("", "true", "false").contains(property(conf, SURVIVE_RACK_LOSS)),
                "set " + SURVIVE_RACK_LOSS + " to true or false");
        refuseIf(conf.getMaxMessageSize() > MESSAGE_BYTES_MAX,
                "Inkfast's entries have at most 16 MiB: lower maxMessageSize to " + MESSAGE_BYTES_MAX);
        refuseIf(conf.isStrictBookieAffinityEnabled(),
                "Inkfast has no placement policies of BookKeeper: set strictBookieAffinityEnabled=false");
        refuseIf(conf.isEnablePackagesManagement() && conf.getPackagesManagementStorageProvider().contains("BookKeeper"),
                "packages cannot be stored in Inkfast: set packagesManagementStorageProvider to "
                        + "org.apache.pulsar.packages.management.storage.filesystem.FileSystemPackagesStorageProvider");
    }

    /** Refuses settings that only a cluster which is moving from BookKeeper may have. */
    static void checkWithoutBookKeeper(ServiceConfiguration conf) {
        refuseIf(conf.isBookkeeperMetadataStoreSeparated(),
                "remove bookkeeperMetadataServiceUri from all brokers: with it, a broker could start on BookKeeper, and "
                        + "would forget the ledgers that are in Inkfast. If Pulsar has ledgers in BookKeeper, keep the "
                        + "setting, and run the step `begin-move` of " + Admin.class.getName());
    }

    /**
     * Tries the permissions. Otherwise a missing one would show only later, as a wrong password, and Pulsar would forget
     * the ledgers that it cannot delete.
     */
    static void checkPermissions(Client client, String namespace) {
        try {
            issueId(client, namespace);
        } catch (InkfastException.Unavailable outage) {
            // An outage says nothing about the permissions, and the broker can start without bookies.
        }
    }

    /** Creates and deletes an empty ledger, and returns its id. All later ledgers have higher ones. */
    static long issueId(Client client, String namespace) {
        try {
            LedgerWriter probe = client.createLedger(LedgerOptions.defaults().withReplication(1, 1, 1)
                    .withNamespace(namespace).withCustomMetadata(Map.of("component", "permission-check".getBytes(UTF_8))));
            probe.abort();
            client.deleteLedger(probe.id());
            return probe.id();
        } catch (InkfastException.Denied denied) {
            throw new IllegalStateException("the broker's certificate lacks a permission: run `inkfast access grant NAME "
                    + namespace + " --namespace --write --delete`, with the name in this message: " + denied.getMessage());
        }
    }

    private static void refuseIf(boolean isRefused, String why) {
        if (isRefused) {
            throw new IllegalArgumentException(why);
        }
    }

    /** Returns the names of the settings of BookKeeper's client that differ from their defaults, and have no effect. */
    static List<String> ignored(ServiceConfiguration conf) throws IllegalAccessException {
        SortedSet<String> names = new TreeSet<>();
        ServiceConfiguration defaults = new ServiceConfiguration();
        for (Field field : ServiceConfiguration.class.getDeclaredFields()) {
            String name = field.getName();
            if (name.startsWith("bookkeeper") || name.equals("managedLedgerPassword")) {
                field.setAccessible(true);
                if (!Objects.toString(field.get(conf), "").equals(Objects.toString(field.get(defaults), ""))) {
                    names.add(name);
                }
            }
        }
        names.remove("bookkeeperClientNumWorkerThreads");
        // The broker passes the settings with this prefix on to the client.
        conf.getProperties().stringPropertyNames().stream().filter(it -> it.startsWith("bookkeeper_")).forEach(names::add);
        return List.copyOf(names);
    }
}
