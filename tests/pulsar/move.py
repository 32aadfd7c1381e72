"""Moves two stock brokers of a Pulsar release from BookKeeper to Inkfast under load, and kills one in each phase.

client/java/pulsar/check runs this. The Java program Traffic produces the messages, and verifies them.
"""

import asyncio
import os
import signal
import sys
from pathlib import Path

from bookkeeper_cluster import Journal, start_bookies
from inkfast_cluster import InkfastCluster
from launcher.processes import Process, Supervisor, require
from peers import ask
from pulsar_cluster import Pulsar, admit_pulsar
from script import note, run_script, supervise_in_new_directory
from steps import (
    COMMON_SETTINGS,
    JVM_OPTIONS,
    Settings,
    kill_and_restart,
    owner,
    raise_ids_as_advised,
    run_step,
    try_step,
)

WITHOUT_JAR = COMMON_SETTINGS | {
    "managedLedgerDefaultEnsembleSize": 1,
    "managedLedgerDefaultWriteQuorum": 1,
    "managedLedgerDefaultAckQuorum": 1,
    # The cursor of the deduplication would otherwise keep consumed ledgers for minutes.
    "brokerDeduplicationEntriesInterval": 100,
}
UNLOADS_MAX = 5


async def count_in_inkfast(cluster: InkfastCluster) -> int:
    return len(await cluster.query("ledger", "list", "--namespace", "pulsar"))


async def empty_bookkeeper(pulsar: Pulsar, traffic: Process, settings: Settings) -> None:
    await ask(traffic, "end-retention")
    await run_step(pulsar, settings, "copy-schemas")
    for _ in range(UNLOADS_MAX):
        await ask(traffic, "unload")
        status = await run_step(pulsar, settings, "status")
        if "can be switched off" in status:
            return
    require(False, f"BookKeeper has not become empty: {status}")


async def run(supervisor: Supervisor, home: Path) -> None:
    cluster = InkfastCluster(supervisor, home, Path(os.environ["INKFAST_COMMAND"]))
    await cluster.deploy(bookie_count=1)
    settings = WITHOUT_JAR | await admit_pulsar(cluster)
    pulsar = Pulsar(supervisor, home / "pulsar", sys.argv[1], JVM_OPTIONS)
    await pulsar.start_zookeeper()
    _, bookies = await start_bookies(supervisor, pulsar.home, pulsar.java, pulsar.zookeeper_port, 1, Journal.GROUP_WAIT)
    await pulsar.initialize(broker_count=2)
    await asyncio.gather(*(pulsar.start(broker, WITHOUT_JAR) for broker in pulsar.brokers))
    traffic = await pulsar.start_client("Traffic")
    await ask(traffic, "add-topics", 4, 1, 1)
    await ask(traffic, "start")

    note("beginning the move, and killing each broker to give it the jar")
    await raise_ids_as_advised(pulsar, cluster, settings, "begin-move")
    await run_step(pulsar, settings, "begin-move")
    first, second = pulsar.brokers
    await kill_and_restart(pulsar, first, traffic, settings)
    status, printed = await try_step(pulsar, settings, "switch")
    require(status == 1 and f"first: 127.0.0.1:{second.web_port}\n" in printed, f"the switch has not waited: {printed}")
    await kill_and_restart(pulsar, second, traffic, settings)
    note("killing a broker that has the jar")
    await kill_and_restart(pulsar, await owner(pulsar, traffic), traffic, settings)
    require(await count_in_inkfast(cluster) == 0, "a ledger was created in Inkfast before the switch")

    note("switching, and killing the owner of a topic")
    await run_step(pulsar, settings, "switch")
    await ask(traffic, "await-progress")
    await kill_and_restart(pulsar, await owner(pulsar, traffic), traffic, settings)
    require(await count_in_inkfast(cluster) > 0, "no ledger was created in Inkfast")
    [messages] = await ask(traffic, "verify")
    note(f"all {messages:.0f} acknowledged messages are stored once, in order, in the two stores")
    await ask(traffic, "start")

    note("emptying BookKeeper, switching it off, and killing the owner of a topic")
    await empty_bookkeeper(pulsar, traffic, settings)
    for bookie in bookies.values():
        await bookie.stop(signal.SIGTERM)
    await run_step(pulsar, settings, "finish-move")
    await kill_and_restart(pulsar, await owner(pulsar, traffic), traffic, settings)
    await ask(traffic, "unload")
    await ask(traffic, "verify-schemas")
    [messages] = await ask(traffic, "pause")
    note(f"all {messages:.0f} acknowledged messages have arrived, in order")


if __name__ == "__main__":
    run_script(lambda: supervise_in_new_directory(run))
