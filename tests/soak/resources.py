"""Watches the memory, file descriptors and disk space of a run, and searches its logs for panics."""

import asyncio
import contextlib
import os
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from launcher.cluster import Daemon
from launcher.processes import Process, require

from .checker import History
from .cluster import SoakCluster
from .progress import report

INTERVAL = 2
MIB = 1 << 20
# A process needs five minutes to show a trend.
TREND_SAMPLES = 300 // INTERVAL


class Limit(NamedTuple):
    ceiling: int
    # The growth that is not yet a leak. For memory, it is a bookie's budget, which may fill slowly.
    slack: int


MEMORY, UDP_SOCKETS, DESCRIPTORS = "MiB of memory", "UDP sockets", "other descriptors"
LIMITS = {
    MEMORY: Limit(ceiling=400, slack=32),
    # After an outage, an endpoint keeps up to 16 spare ports, each with its current and its previous socket.
    UDP_SOCKETS: Limit(ceiling=40, slack=32),
    DESCRIPTORS: Limit(ceiling=200, slack=4),
}


def measure(process: Process) -> dict[str, int]:
    """Returns nothing for a process that has just exited."""
    directory = Path(f"/proc/{process.child.pid}")
    with contextlib.suppress(OSError, IndexError):
        kibibytes = int((directory / "status").read_text().split("RssAnon:")[1].split()[0])
        descriptors = list((directory / "fd").iterdir())
        sockets = sum(1 for descriptor in descriptors if is_udp_socket(descriptor))
        return {MEMORY: kibibytes >> 10, UDP_SOCKETS: sockets, DESCRIPTORS: len(descriptors) - sockets}
    return {}


def is_udp_socket(descriptor: Path) -> bool:
    try:
        return os.getxattr(descriptor, "system.sockprotoname").startswith(b"UDP")
    except OSError:
        # The descriptor is not a socket, or has just been closed.
        return False


def disk_usage(directory: Path) -> int:
    size = 0
    for file in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_blocks * 512
    return size


def has_grown(samples: Sequence[int], slack: int) -> bool:
    """Compares the lowest value of the last quarter with the highest of the second: the first is the warm-up."""
    quarter = len(samples) // 4
    return len(samples) >= TREND_SAMPLES and min(samples[-quarter:]) > max(samples[quarter : 2 * quarter]) + slack


class ResourceWatch:
    def __init__(self, cluster: SoakCluster, logs: list[History]) -> None:
        self.cluster, self.logs = cluster, logs
        self.samples: defaultdict[tuple[Process, str], list[int]] = defaultdict(list)
        self.peaks: dict[str, tuple[int, str]] = {}
        # These fail the run at its end, so that the records are still verified.
        self.leaks: dict[tuple[Process, str], str] = {}

    async def run(self) -> None:
        with (self.cluster.supervisor.logs / "resources.tsv").open("w", buffering=1) as table:
            while True:
                for process in self.cluster.supervisor.processes:
                    if process.is_running and not process.is_fixture and (values := measure(process)):
                        print(process.name, process.child.pid, *values.values(), sep="\t", file=table)
                        for resource, value in values.items():
                            self._check_process(process, resource, value)
                for daemon in self.cluster.daemons:
                    with contextlib.suppress(FileNotFoundError):
                        size = disk_usage(daemon.directory) // MIB
                        print(f"{daemon.name}-disk", size, sep="\t", file=table)
                        self._check(
                            daemon.name, f"MiB on a {daemon.kind}'s disk", size, self._disk_limit(daemon) // MIB
                        )
                await asyncio.sleep(INTERVAL)

    def _check(self, name: str, resource: str, value: int, ceiling: int) -> None:
        self.peaks[resource] = max(self.peaks.get(resource, (0, "")), (value, name))
        require(value <= ceiling, f"{name} uses {value} {resource}, more than {ceiling}")

    def _check_process(self, process: Process, resource: str, value: int) -> None:
        self._check(process.name, resource, value, LIMITS[resource].ceiling)
        samples = self.samples[process, resource]
        samples.append(value)
        if (process, resource) not in self.leaks and has_grown(samples, LIMITS[resource].slack):
            trend = samples[:: max(1, len(samples) // 10)]
            self.leaks[process, resource] = leak = f"{process.name} leaks: {trend} {resource}"
            report(leak)

    def require_no_leaks(self) -> None:
        require(not self.leaks, "; ".join(self.leaks.values()))

    def _disk_limit(self, daemon: Daemon) -> int:
        if daemon.kind == "metastore":
            return 128 * MIB
        # bookie/src/lib.rs: journal files of 256 MiB are at least half live. One more is being written, one is
        # being compacted, and two are spares.
        return 2 * sum(log.retained_bytes() for log in self.logs) + 4 * 256 * MIB

    def report(self) -> None:
        for resource, (value, name) in self.peaks.items():
            report(f"at most {value} {resource} ({name})")


def require_no_panics(logs: Path) -> None:
    """A panic of one thread or task need not end its process."""
    for log in logs.glob("*.log"):
        for line in log.read_text(errors="replace").splitlines():
            # The Rust driver itself panics if it cannot connect at its start.
            require("panicked at" not in line or "rust_driver.rs" in line, f"{log.name}: {line}")
