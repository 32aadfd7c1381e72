"""What the tests with real brokers share."""

import re
from collections.abc import Mapping

from launcher.cluster import Cluster
from launcher.processes import Failure, Process, require
from peers import ask
from pulsar_cluster import Broker, Pulsar

Settings = Mapping[str, object]

# The JVMs start sooner with these options.
JVM_OPTIONS = ["-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
COMMON_SETTINGS: dict[str, object] = {
    "metadataStoreSessionTimeoutMillis": 10_000,
    "loadBalancerSheddingEnabled": "false",
    "brokerDeleteInactiveTopicsEnabled": "false",
    # Ledgers change often, cursors need ledgers for their gaps, and reads go to the bookies.
    "managedLedgerMaxEntriesPerLedger": 500,
    "managedLedgerMinLedgerRolloverTimeMinutes": 0,
    "managedLedgerMaxUnackedRangesToPersistInMetadataStore": 1,
    "managedLedgerCacheSizeMB": 0,
}


async def owner(pulsar: Pulsar, traffic: Process) -> Broker:
    [port] = await ask(traffic, "owner")
    return next(broker for broker in pulsar.brokers if broker.port == port)


async def kill_and_restart(pulsar: Pulsar, broker: Broker, traffic: Process, settings: Settings) -> None:
    """The other broker takes all topics over before the restart."""
    await broker.running.stop()
    await ask(traffic, "await-progress")
    await ask(traffic, "await-one-broker")
    await pulsar.start(broker, settings)


async def try_step(pulsar: Pulsar, settings: Settings, *words: str) -> tuple[int, str]:
    """Runs a step of the operator's command as the manual does, and returns its exit status and all that it prints."""
    conf = pulsar.write_conf(Broker("admin", 0, 0), settings)
    java = ["java", *JVM_OPTIONS, "--enable-native-access=ALL-UNNAMED", "-cp", pulsar.class_path]
    process = await pulsar.supervisor.start("admin", [*java, "io.inkfast.pulsar.Admin", conf, *words], {})
    output = await process.output()
    return await process.wait(), output + process.errors()


async def run_step(pulsar: Pulsar, settings: Settings, *words: str) -> str:
    status, printed = await try_step(pulsar, settings, *words)
    require(status == 0, f"the step {words} has failed: {printed}")
    return printed


async def raise_ids_as_advised(pulsar: Pulsar, cluster: Cluster, settings: Settings, *words: str) -> None:
    """Requires that a step refuses, and runs the command that it advises."""
    status, printed = await try_step(pulsar, settings, *words)
    advice = re.search(r"`inkfast (metastore raise-ledger-ids \d+)`", printed)
    if status != 1 or not advice:
        raise Failure(f"the step {words} did not ask for higher ids: {printed}")
    await cluster.run(*advice[1].split())
