"""What happens to the cluster. Each step leaves it healthy, and returns a remark for the table."""

import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import padding, tenants
from .cluster import DEADLINE, Cluster, Daemon, wait_until
from .metastore import Metastore

# A killed daemon stays down for this many seconds, which is longer than a bookie's lease.
OUTAGE_SECONDS = 15


@dataclass
class Bench:
    cluster: Cluster
    # The configuration of the tenants' client.
    config: Path
    log_count: int
    # The logs with lower numbers have a record in each segment, and the others only in the last one.
    written_log_count: int
    seconds: int


def since(began: float) -> str:
    return f"{time.monotonic() - began:.0f} s"


def fill(bench: Bench) -> str:
    """Writes the ledgers that have records."""
    count = tenants.fill(bench.config, range(bench.written_log_count), tenants.SEGMENTS_PER_LOG)
    bench.cluster.wait_for_health()
    return f"{count:,} ledgers written"


def pad(bench: Bench) -> str:
    """Adds the empty ledgers, and gives each log a retention policy that deletes nothing yet."""
    cluster = bench.cluster
    numbers = range(bench.written_log_count, bench.log_count)
    missing = numbers[tenants.count_existing(bench.config, numbers) :]
    racks: dict[str, list[str]] = {}
    for listed in cluster.query("bookie", "list"):
        racks.setdefault(listed["rack"], []).append(listed["id"])
    # Running bookies would verify each new replica, which takes longer than to create it.
    for bookie in cluster.bookies:
        bookie.kill()
    padding.create_logs(Metastore(cluster), missing, list(racks.values()))
    cluster.start(*cluster.bookies)
    # Retention deletes empty segments only together with a later record.
    tenants.fill(bench.config, numbers, record_count=1)
    cluster.run("log", "retain", "--matching", "tenant-*", "--age", "1y", "--yes")
    cluster.wait_for_health()
    return f"{len(missing) * tenants.SEGMENTS_PER_LOG:,} ledgers added while the bookies were stopped"


def idle(bench: Bench) -> str:
    """Leaves the cluster to the writer."""
    time.sleep(bench.seconds)
    return ""


def status(bench: Bench) -> str:
    """Runs `inkfast status`. The steps that disturb the cluster also end with that, and include its cost."""
    return str(bench.cluster.query("status", "--ignore-warnings")["health"])


def crash(cluster: Cluster, *daemons: Daemon) -> str:
    for daemon in daemons:
        daemon.kill()
    time.sleep(OUTAGE_SECONDS)
    began = time.monotonic()
    cluster.start(*daemons)
    ready = since(began)
    cluster.wait_for_health()
    return f"ready {ready} after the start, healthy after {since(began)}"


def crash_bookie(bench: Bench) -> str:
    """Kills a bookie, and starts it again."""
    return crash(bench.cluster, bench.cluster.bookies[0])


def crash_leader(bench: Bench) -> str:
    """Kills the metastore's leader, and starts it again."""
    return crash(bench.cluster, bench.cluster.leader())


def crash_all(bench: Bench) -> str:
    """Kills all daemons, and starts them at once."""
    return crash(bench.cluster, *bench.cluster.members, *bench.cluster.bookies)


def rebalance(bench: Bench) -> str:
    """Adds a bookie, and rebalances until the usage is even or the time is up."""
    cluster = bench.cluster
    cluster.add_bookies(1)
    began = time.monotonic()
    command = cluster.begin("bookie", "rebalance")
    try:
        command.child.communicate(timeout=bench.seconds)
        command.wait_for_success()
        outcome = f"finished in {since(began)}"
    except subprocess.TimeoutExpired:
        command.child.send_signal(signal.SIGINT)
        command.child.communicate(timeout=DEADLINE)
        outcome = f"interrupted after {since(began)}"
    cluster.wait_for_health()
    return f"{outcome}, with {cluster.ledgers_on(cluster.bookies[-1]):,} ledgers on the new bookie"


def repair(bench: Bench) -> str:
    """Destroys the newest bookie, and waits for the automatic repair. Three bookies must remain."""
    cluster = bench.cluster
    if len(cluster.bookies) <= 3:
        raise RuntimeError("a repair needs a fourth bookie: run the step `rebalance` first, or raise --bookies")
    lost = cluster.bookies.pop()
    count = cluster.ledgers_on(lost)
    cluster.run("bookie", "repairs", "--delay", "1s")
    began = time.monotonic()
    lost.kill()
    shutil.rmtree(lost.directory)

    def is_repaired() -> bool:
        # Each check lists all replicas, so frequent ones would cost more than the repair.
        time.sleep(10)
        return cluster.ledgers_on(lost) == 0

    wait_until("the repair", is_repaired)
    result = f"{count:,} ledgers repaired {since(began)} after the loss"
    cluster.run("bookie", "repairs", "--delay", f"{DEADLINE}s")
    cluster.run("bookie", "decommission", lost.address)
    cluster.wait_for_health()
    return result


def retention(bench: Bench) -> str:
    """Lets a policy delete a tenth of the ledgers."""
    count = tenants.expiring_segments(bench.config, bench.log_count)
    began = time.monotonic()
    pattern = f"{tenants.EXPIRING_PREFIX}*"
    bench.cluster.run("log", "retain", "--matching", pattern, "--age", "1s", "--yes")
    wait_until("retention", lambda: tenants.expiring_segments(bench.config, bench.log_count) == 0)
    result = f"{count:,} segments trimmed in {since(began)}"
    bench.cluster.wait_for_health()
    return result


def recover(bench: Bench) -> str:
    """Destroys all members, and recovers the metastore from the bookies."""
    cluster = bench.cluster
    for member in cluster.members:
        member.kill()
        shutil.rmtree(member.directory)
    began = time.monotonic()
    cluster.run("metastore", "recover", "--dir", cluster.members[0].directory, "--bookies", cluster.bookies[0].address)
    recovered = since(began)
    cluster.start(*cluster.members)
    cluster.wait_for_health()
    cluster.run("metastore", "resume-retention")
    return f"recovered in {recovered}, healthy after {since(began)}"


STEPS: dict[str, Callable[[Bench], str]] = {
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
