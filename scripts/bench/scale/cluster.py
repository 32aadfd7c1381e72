"""A cluster with three members and three racks, whose daemons keep their addresses from one run to the next."""

import asyncio
import time
import urllib.error
import urllib.request
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from launcher.cluster import Cluster, Daemon, Kind
from launcher.processes import DEADLINE, Failure, Supervisor

from .ports import HOST, Ports

MEMBERS = 3
RACKS = 3
# How many seconds a command or a wait may take.
LONG_DEADLINE = 1800


async def wait_until(what: str, condition: Callable[[], Awaitable[bool]]) -> None:
    """A slow condition is checked less often, so that the checks take at most half of the time."""
    deadline = time.monotonic() + LONG_DEADLINE
    while (began := time.monotonic()) < deadline:
        if await condition():
            return
        await asyncio.sleep(max(0.5, time.monotonic() - began))
    raise Failure(f"timed out after {LONG_DEADLINE} s of waiting for {what}")


def passes_readiness_probe(daemon: Daemon) -> bool:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with without_proxy.open(f"http://{daemon.address}/readyz", timeout=DEADLINE):
            return True
    except urllib.error.URLError, ConnectionError:
        return False


class ScaleCluster(Cluster):
    deadline = LONG_DEADLINE

    def __init__(self, supervisor: Supervisor, home: Path, inkfast: Path, ports: Ports) -> None:
        super().__init__(supervisor, home, inkfast)
        self._ports = ports

    def add(self, kind: Kind, rack: str = "") -> Daemon:
        daemon = super().add(kind, rack or f"rack-{len(self.daemons) % RACKS}")
        daemon.host = HOST
        daemon.port = self._ports.reserve(self.home / f"port-{daemon.name}")
        return daemon

    async def deploy(self, bookie_count: int) -> None:
        """Starts the daemons, including any further bookies that an earlier run has left."""
        if not self.certs.exists():
            await self.run("certs", "create", "--dir", self.certs)
        members = [self.add("metastore") for _ in range(MEMBERS)]
        self.write_config("admin", self.certs)
        founding = [] if members[0].directory.exists() else [self.run("metastore", "init")]
        await asyncio.gather(self.start_at_once(*members), *founding)
        existing_count = len(list(self.home.glob("b[0-9]*")))
        await self.add_bookies(max(bookie_count, existing_count))
        await self.run("access", "close", "--force")
        # A restart must not begin a repair, however long it takes on this machine.
        await self.run("bookie", "repairs", "--delay", f"{LONG_DEADLINE}s")
        await self.wait_for_health()

    async def add_bookies(self, count: int) -> None:
        added = [self.add("bookie") for _ in range(count)]
        await self.start_at_once(*added)

    async def grant(self, identity: str, pattern: str) -> Path:
        """Returns the configuration of a client that may read and write only the matching logs."""
        if not (self.certs / f"client-{identity}.pem").exists():
            await self.run("certs", "create", "--dir", self.certs, "--name", identity)
        await self.run("access", "grant", identity, pattern, "--read", "--write")
        self.write_config(identity, self.certs)
        return self.config(identity)

    async def start_at_once(self, *daemons: Daemon) -> None:
        """Starts daemons, and waits until all pass their readiness probes."""
        starts = []
        for daemon in daemons:
            # The daemon serves QUIC on its UDP port, and HTTP on the TCP port with the same number.
            options = ["--rack", daemon.rack, "--http", daemon.address]
            if daemon.kind == "bookie" and not daemon.directory.exists():
                options.append("--new-bookie")
            starts.append(self.start(daemon, *options))
        await asyncio.gather(*starts)
        for daemon in daemons:
            await wait_until(f"the start of {daemon.name}", partial(asyncio.to_thread, passes_readiness_probe, daemon))

    async def ledgers_on(self, bookie: Daemon) -> int:
        bookies = await self.query("bookie", "list")
        return sum(listed["ledgers"] for listed in bookies if listed["address"] == bookie.address)

    async def leader(self) -> Daemon:
        status = await self.query("metastore", "status")
        roles = {member["address"]: member["role"] for member in status["members"]}
        for member in self.members:
            if roles[member.address] == "leader":
                return member
        raise Failure(f"the metastore has no leader: {roles}")

    async def wait_for_health(self) -> None:
        """Waits until all members vote, no ledger is under-replicated, and each bookie has a current mirror."""

        async def is_healthy() -> bool:
            # The command gives up before the deadline, so that it prints the reason.
            status = await self.query("status", "--ignore-warnings", "--wait", f"{LONG_DEADLINE - DEADLINE}s")
            voters = [member for member in status["metastore"]["members"] if member["role"] in ("leader", "follower")]
            return len(voters) == MEMBERS and status["metadata_mirrors"] == len(self.bookies)

        await wait_until("all voters and mirrors", is_healthy)
