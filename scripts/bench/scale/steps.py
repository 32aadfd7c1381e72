"""What happens to the cluster. Each step leaves it healthy, and returns a remark for the table."""

import asyncio
import shutil
import signal
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from launcher.cluster import Daemon
from launcher.processes import first_of, within

from . import padding, tenants
from .cluster import LONG_DEADLINE, ScaleCluster, wait_until
from .metastore import Metastore

# A killed daemon stays down for this many seconds, which is longer than a bookie's lease.
OUTAGE_SECONDS = 15


@dataclass
class Bench:
    cluster: ScaleCluster
    # The configuration of the tenants' client.
    config: Path
    log_count: int
    # The logs with lower numbers have a record in each segment, and the others only in the last one.
    written_log_count: int
    seconds: int


def since(began: float) -> str:
    return f"{time.monotonic() - began:.0f} s"


async def fill(bench: Bench) -> str:
    """Writes the ledgers that have records."""
    count = await tenants.fill(bench.config, range(bench.written_log_count), tenants.SEGMENTS_PER_LOG)
    await bench.cluster.wait_for_health()
    return f"{count:,} ledgers written"


async def pad(bench: Bench) -> str:
    """Adds the empty ledgers, and gives each log a retention policy that deletes nothing yet."""
    cluster = bench.cluster
    numbers = range(bench.written_log_count, bench.log_count)
    existing_count = await tenants.count_existing(bench.config, numbers)
    missing = numbers[existing_count:]
    racks: dict[str, list[str]] = {}
    for listed in await cluster.query("bookie", "list"):
        racks.setdefault(listed["rack"], []).append(listed["id"])
    # Running bookies would verify each new replica, which takes longer than to create it.
    for bookie in cluster.bookies:
        await cluster.stop(bookie)
    await padding.create_logs(Metastore(cluster), missing, list(racks.values()))
    await cluster.start_at_once(*cluster.bookies)
    # Retention deletes empty segments only together with a later record.
    await tenants.fill(bench.config, numbers, record_count=1)
    await cluster.run("log", "retain", "--matching", "tenant-*", "--age", "1y", "--yes")
    await cluster.wait_for_health()
    return f"{len(missing) * tenants.SEGMENTS_PER_LOG:,} ledgers added while the bookies were stopped"


async def idle(bench: Bench) -> str:
    """Leaves the cluster to the writer."""
    await asyncio.sleep(bench.seconds)
    return ""


async def status(bench: Bench) -> str:
    """Runs `inkfast status`. The steps that disturb the cluster also end with that, and include its cost."""
    result = await bench.cluster.query("status", "--ignore-warnings")
    return str(result["health"])


async def crash(cluster: ScaleCluster, *daemons: Daemon) -> str:
    await asyncio.gather(*(cluster.stop(daemon) for daemon in daemons))
    await asyncio.sleep(OUTAGE_SECONDS)
    began = time.monotonic()
    await cluster.start_at_once(*daemons)
    ready = since(began)
    await cluster.wait_for_health()
    return f"ready {ready} after the start, healthy after {since(began)}"


async def crash_bookie(bench: Bench) -> str:
    """Kills a bookie, and starts it again."""
    return await crash(bench.cluster, bench.cluster.bookies[0])


async def crash_leader(bench: Bench) -> str:
    """Kills the metastore's leader, and starts it again."""
    return await crash(bench.cluster, await bench.cluster.leader())


async def crash_all(bench: Bench) -> str:
    """Kills all daemons, and starts them at once."""
    return await crash(bench.cluster, *bench.cluster.members, *bench.cluster.bookies)


async def rebalance(bench: Bench) -> str:
    """Adds a bookie, and rebalances until the usage is even or the time is up."""
    cluster = bench.cluster
    await cluster.add_bookies(1)
    began = time.monotonic()
    command = await cluster.begin("bookie", "rebalance")
    if await first_of([asyncio.create_task(command.child.wait())], bench.seconds):
        await command.finish()
        outcome = f"finished in {since(began)}"
    else:
        command.kill(signal.SIGINT)
        await within("the end of the rebalance", command.child.wait(), LONG_DEADLINE)
        outcome = f"interrupted after {since(began)}"
    await cluster.wait_for_health()
    count = await cluster.ledgers_on(cluster.bookies[-1])
    return f"{outcome}, with {count:,} ledgers on the new bookie"


async def repair(bench: Bench) -> str:
    """Destroys the newest bookie, and waits for the automatic repair. Three bookies must remain."""
    cluster = bench.cluster
    if len(cluster.bookies) <= 3:
        raise RuntimeError("a repair needs a fourth bookie: run the step `rebalance` first, or raise --bookies")
    lost = cluster.bookies.pop()
    count = await cluster.ledgers_on(lost)
    await cluster.run("bookie", "repairs", "--delay", "1s")
    began = time.monotonic()
    await cluster.stop(lost)
    shutil.rmtree(lost.directory)

    async def is_repaired() -> bool:
        # Each check lists all replicas, so frequent ones would cost more than the repair.
        await asyncio.sleep(10)
        return await cluster.ledgers_on(lost) == 0

    await wait_until("the repair", is_repaired)
    result = f"{count:,} ledgers repaired {since(began)} after the loss"
    await cluster.run("bookie", "repairs", "--delay", f"{LONG_DEADLINE}s")
    await cluster.run("bookie", "decommission", lost.address)
    await cluster.wait_for_health()
    return result


async def retention(bench: Bench) -> str:
    """Lets a policy delete a tenth of the ledgers."""
    count = await tenants.expiring_segments(bench.config, bench.log_count)
    began = time.monotonic()
    pattern = f"{tenants.EXPIRING_PREFIX}*"
    await bench.cluster.run("log", "retain", "--matching", pattern, "--age", "1s", "--yes")

    async def is_trimmed() -> bool:
        return await tenants.expiring_segments(bench.config, bench.log_count) == 0

    await wait_until("retention", is_trimmed)
    result = f"{count:,} segments trimmed in {since(began)}"
    await bench.cluster.wait_for_health()
    return result


async def recover(bench: Bench) -> str:
    """Destroys all members, and recovers the metastore from the bookies."""
    cluster = bench.cluster
    for member in cluster.members:
        await cluster.stop(member)
        shutil.rmtree(member.directory)
    began = time.monotonic()
    await cluster.run(
        "metastore", "recover", "--dir", cluster.members[0].directory, "--bookies", cluster.bookies[0].address
    )
    recovered = since(began)
    await cluster.start_at_once(*cluster.members)
    await cluster.wait_for_health()
    await cluster.run("metastore", "resume-retention")
    return f"recovered in {recovered}, healthy after {since(began)}"


STEPS: dict[str, Callable[[Bench], Awaitable[str]]] = {
    "fill": fill,
    "pad": pad,
    "idle": idle,
    "status": status,
    "bookie": crash_bookie,
    "leader": crash_leader,
    "restart": crash_all,
    "rebalance": rebalance,
    "repair": repair,
    "retention": retention,
    "recover": recover,
}
