package io.inkfast.pulsar;

import java.net.URI;

/**
 * Where a BookKeeper cluster keeps its metadata, if that is not in Pulsar's store.
 *
 * @param url the store, as Pulsar's {@code metadataStoreUrl} would name it
 * @param root the folder of BookKeeper's nodes
 */
record BookKeeperStore(String url, String root) {
    static final String DEFAULT_ROOT = "/ledgers";
    private static final String PULSAR_DRIVER = "metadata-store:";

    /** Resolves a {@code bookkeeperMetadataServiceUri}, as the two drivers do that a broker has. */
    static BookKeeperStore of(String serviceUri) {
        if (serviceUri.startsWith(PULSAR_DRIVER)) {
            // Pulsar 5 takes options for its client from a query.
            String url = serviceUri.substring(PULSAR_DRIVER.length()).replaceFirst("\\?.*", "");
            return new BookKeeperStore(url.replace(';', ','), DEFAULT_ROOT);
        }
        URI uri = URI.create(serviceUri);
        if (!serviceUri.matches("(?i)zk(\\+\\w+)?://.*")) {
            throw new ClaimException("cannot keep brokers without the jar from starting on " + serviceUri
                    + ": remove bookkeeperMetadataServiceUri from all brokers, and shut that store down");
        }
        return new BookKeeperStore("zk:" + uri.getAuthority().replace(';', ','), uri.getPath());
    }
}
