"""Runs two stock brokers of a Pulsar release on Inkfast daemons with ACLs, and kills and freezes them under load.

client/java/pulsar/check runs this. The Java program Traffic produces the messages, and verifies them.
"""

import asyncio
import contextlib
import os
import re
import signal
import sys
from http.client import HTTPConnection
from pathlib import Path

from inkfast_cluster import InkfastCluster
from launcher.processes import DEADLINE, Process, Supervisor, require, until, within
from peers import ask
from pulsar_cluster import Broker, Pulsar, admit_pulsar
from script import note, run_script, supervise_in_new_directory
from steps import COMMON_SETTINGS, JVM_OPTIONS, kill_and_restart, owner, raise_ids_as_advised, run_step, try_step

SETTINGS = COMMON_SETTINGS | {
    "transactionCoordinatorEnabled": "true",
    # In Pulsar 4.0, these threads share one reader of snapshots. If two topics load at once, one can wait for a
    # snapshot that the other has taken.
    "numTransactionReplayThreadPoolSize": 1,
    "delayedDeliveryTrackerFactoryClassName": "org.apache.pulsar.broker.delayed.BucketDelayedDeliveryTrackerFactory",
    "delayedDeliveryMinIndexCountPerBucket": 10,
}


async def kill_bookie_in_use(cluster: InkfastCluster) -> None:
    """Kills a bookie that open ledgers of both kinds have."""
    for bookie in cluster.bookies:
        ledgers = await cluster.query("ledger", "list", "--state", "open", "--bookie", bookie.address)
        if {ledger["ensemble"] for ledger in ledgers} >= {2, 3}:
            await cluster.stop(bookie)
            return
    require(False, "no bookie has open ledgers at both 2/2/2 and 3/3/2")


async def require_all_components(cluster: InkfastCluster) -> None:
    """Pulsar falls back to its memory if it cannot store a bucket, so the messages alone would not show that."""
    ledgers = await cluster.query("ledger", "list", "--namespace", "pulsar")
    for component in ["managed-ledger", "schema", "compacted-ledger", "delayed-index-bucket"]:
        require(any(component in str(ledger["custom_metadata"]) for ledger in ledgers), f"no ledger is for {component}")


async def outlast_metastore(cluster: InkfastCluster, pulsar: Pulsar, traffic: Process) -> None:
    """A rollover that begins before a broker has noticed the outage would wait, so the messages pause until then."""
    await ask(traffic, "pause")
    running = [broker.running for broker in pulsar.brokers if broker.running.is_running]
    earlier = [len(process.errors()) for process in running]
    [member] = cluster.members
    await cluster.stop(member)

    def have_all_noticed() -> bool:
        return all("postpones rollovers" in it.errors()[start:] for it, start in zip(running, earlier, strict=True))

    await until("the brokers' warnings", have_all_noticed)
    # These are 600 messages for each topic, which is more than a ledger takes.
    await ask(traffic, "start")
    await ask(traffic, "await-progress")
    await ask(traffic, "await-progress")
    await cluster.start(member, joins=False)
    await ask(traffic, "await-progress")


async def require_metrics_and_warnings(broker: Broker) -> None:
    """The broker has written to a bookie that was killed since."""
    with contextlib.closing(HTTPConnection("127.0.0.1", broker.web_port, timeout=DEADLINE)) as connection:
        connection.request("GET", "/metrics/")
        metrics = connection.getresponse().read().decode()
    require(
        re.search(r"^inkfast_client_appended_records_total\S* [1-9]", metrics, re.MULTILINE), "/metrics lacks appends"
    )
    require(re.search(r" WARN \[inkfast-events\] ", broker.running.errors()), "the log lacks the library's warnings")


async def require_refusal(pulsar: Pulsar, settings: dict[str, object], reason: str) -> None:
    process = await pulsar.launch(pulsar.brokers[0], settings)
    await process.wait()
    require(reason in process.errors(), f"a broker did not say {reason!r}: {process.describe_exit()}")


async def await_no_brokers(pulsar: Pulsar, settings: dict[str, object]) -> None:
    """The step changes nothing yet, because the new cluster's ids are too low."""
    printed = "stop these brokers"
    while "stop these brokers" in printed:
        _, printed = await try_step(pulsar, settings, "replace-cluster", "--accept-loss")


async def run(supervisor: Supervisor, home: Path) -> None:
    inkfast = Path(os.environ["INKFAST_COMMAND"])
    cluster = InkfastCluster(supervisor, home, inkfast)
    await cluster.deploy(bookie_count=4)
    settings = SETTINGS | await admit_pulsar(cluster)
    pulsar = Pulsar(supervisor, home / "pulsar", sys.argv[1], JVM_OPTIONS)
    await pulsar.start_zookeeper()
    await pulsar.initialize(broker_count=2)
    await asyncio.gather(*(pulsar.start(broker, settings) for broker in pulsar.brokers))
    traffic = await pulsar.start_client("Traffic")

    note("using schemas, cursors, compaction, transactions, delayed delivery and the admin API")
    await ask(traffic, "use-features")
    await ask(traffic, "add-topics", 10, 2, 2)
    await ask(traffic, "add-topics", 10, 3, 2)
    await ask(traffic, "start")
    await require_all_components(cluster)

    note("killing the owner of a topic")
    await kill_and_restart(pulsar, await owner(pulsar, traffic), traffic, settings)

    note("freezing the owner of a topic until the other broker has taken over")
    frozen = await owner(pulsar, traffic)
    frozen.running.kill(signal.SIGSTOP)
    await ask(traffic, "await-progress")
    frozen.running.kill(signal.SIGCONT)
    await ask(traffic, "await-progress")

    note("killing a bookie")
    await kill_bookie_in_use(cluster)
    await ask(traffic, "await-progress")

    note("killing the metastore while ledgers become full")
    await outlast_metastore(cluster, pulsar, traffic)
    await require_metrics_and_warnings(await owner(pulsar, traffic))

    [messages] = await ask(traffic, "verify")
    await ask(traffic, "verify-features")
    note(f"all {messages:.0f} acknowledged messages are stored once, in order")

    for broker in pulsar.brokers:
        await broker.running.stop()
    note("starting a broker that may not delete, one without the jar's settings, and one for another cluster")
    await cluster.run("access", "grant", "pulsar", "pulsar", "--namespace", "--write")
    await require_refusal(pulsar, settings, "--write --delete")
    await require_refusal(pulsar, {**SETTINGS}, "the ledgers are in Inkfast")
    (home / "other").mkdir()
    other = InkfastCluster(supervisor, home / "other", inkfast)
    await other.deploy(bookie_count=3)
    settings = SETTINGS | await admit_pulsar(other)
    await require_refusal(pulsar, settings, "inkfastConfig leads to the cluster")

    note("replacing the cluster, as after its loss")
    for daemon in cluster.daemons:
        if daemon.process:
            await cluster.stop(daemon)
    await within("the end of the killed brokers' sessions", await_no_brokers(pulsar, settings))
    await raise_ids_as_advised(pulsar, other, settings, "replace-cluster", "--accept-loss")
    await run_step(pulsar, settings, "replace-cluster", "--accept-loss")
    await pulsar.start(pulsar.brokers[0], settings)
    await ask(traffic, "start")
    [total] = await ask(traffic, "pause")
    note(f"the subscriptions have received all {total - messages:.0f} new messages, in order")


if __name__ == "__main__":
    run_script(lambda: supervise_in_new_directory(run))
