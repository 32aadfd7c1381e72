package io.inkfast.pulsar;

import static io.inkfast.pulsar.Fixtures.assertRefused;
import static io.inkfast.pulsar.Fixtures.conf;
import static io.inkfast.pulsar.Fixtures.newStore;
import static org.testng.Assert.assertEquals;

import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.jar.JarFile;
import java.util.zip.ZipEntry;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.metadata.api.MetadataStore;
import org.testng.annotations.Test;

/** What a broker checks when it starts. */
@Test(timeOut = 120_000)
public final class StartTest {
    public void theFirstClaimHolds() throws Exception {
        try (MetadataStore store = newStore()) {
            Claim first = StoredClaim.establish(store, "a", "pulsar").initial();
            store.put("/managed-ledgers/public/default/persistent/orders", new byte[0], Optional.empty()).get();
            assertEquals(StoredClaim.establish(store, "a", "pulsar").initial(), first);
            assertRefused("in the Inkfast cluster a", () -> StoredClaim.establish(store, "b", "pulsar"));
            assertRefused("inkfastNamespace=pulsar", () -> StoredClaim.establish(store, "a", "other"));
        }
    }

    public void metadataWithLedgersOfBookKeeperIsNotClaimed() throws Exception {
        for (String path : List.of("/managed-ledgers/public/default", "/schemas/public", "/ledgers/cookies/b1:3181")) {
            try (MetadataStore store = newStore()) {
                store.put(path, new byte[0], Optional.empty()).get();
                assertRefused("belongs to BookKeeper", () -> StoredClaim.establish(store, "a", "pulsar"));
                assertEquals(store.get(Claim.PATH).get(), Optional.empty());
            }
        }
    }

    public void settingsThatWouldFailLaterAreRefused() throws Exception {
        Settings.check(conf("inkfastConfig=client.toml"));
        assertRefused("set inkfastConfig", () -> Settings.clientConfig(conf()));
        assertRefused("inkfastNameSpace is unknown", () -> Settings.check(conf("inkfastNameSpace=orders")));
        assertRefused("of its own", () -> Settings.check(conf("inkfastNamespace=default")));
        assertRefused("from all brokers",
                () -> Settings.checkWithoutBookKeeper(conf("bookkeeperMetadataServiceUri=zk://127.0.0.1/ledgers")));
        assertRefused("true or false", () -> Settings.check(conf("inkfastSurviveRackLoss=yes")));
        assertRefused("lower maxMessageSize", () -> Settings.check(conf("maxMessageSize=16777216")));
        assertRefused("FileSystemPackages", () -> Settings.check(conf("enablePackagesManagement=true")));
        assertRefused("placement policies", () -> Settings.check(conf("strictBookieAffinityEnabled=true")));
    }

    public void onlyChangedSettingsWithoutAnEffectAreNamed() throws Exception {
        ServiceConfiguration conf = conf("bookkeeperClientTimeoutInSeconds=5", "bookkeeperClientNumWorkerThreads=7",
                "bookkeeperUseV2WireProtocol=true", "bookkeeper_nettyMaxFrameSizeBytes=1");
        assertEquals(Settings.ignored(conf), List.of("bookkeeperClientTimeoutInSeconds", "bookkeeper_nettyMaxFrameSizeBytes"));
    }

    public void theJarShadowsNoClass() throws Exception {
        Path jar = Path.of(Claim.class.getProtectionDomain().getCodeSource().getLocation().toURI());
        try (JarFile file = new JarFile(jar.toFile())) {
            for (String name : file.stream().map(ZipEntry::getName).filter(it -> it.endsWith(".class")).toList()) {
                assertEquals(Collections.list(ClassLoader.getSystemResources(name)).size(), 1, name);
            }
        }
    }
}
