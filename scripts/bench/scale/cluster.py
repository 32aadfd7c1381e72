"""The daemons of the cluster, and the commands of its operator."""

import itertools
import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from processes import TIMEOUT, Process, Processes

from .meter import Kind, Meter
from .ports import Ports

MEMBERS = 3
RACKS = 3
# How many seconds a command or a wait may take.
DEADLINE = 1800


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    """A slow condition is checked less often, so that the checks take at most half of the time."""
    deadline = time.monotonic() + DEADLINE
    while (began := time.monotonic()) < deadline:
        if condition():
            return
        time.sleep(max(0.5, time.monotonic() - began))
    raise RuntimeError(f"timed out after {DEADLINE} s of waiting for {what}")


@dataclass
class Daemon:
    kind: Kind
    directory: Path
    # The daemon serves QUIC on this UDP port, and HTTP on the TCP port with the same number.
    address: str
    rack: str
    process: Process | None = None

    def kill(self) -> None:
        assert self.process
        self.process.child.kill()
        self.process.child.wait()
        self.process = None

    def is_ready(self) -> bool:
        assert self.process
        if self.process.child.poll() is not None:
            raise self.process.failure("has exited")
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with without_proxy.open(f"http://{self.address}/readyz", timeout=TIMEOUT):
                return True
        except (urllib.error.URLError, ConnectionError):
            return False


class Cluster:
    def __init__(self, processes: Processes, meter: Meter, command: Path, home: Path, ports: Ports) -> None:
        self._processes = processes
        self._meter = meter
        self._command = command
        self._home = home
        self.certs = home / "certs"
        self._ports = ports
        self._process_numbers = itertools.count()
        self.members = [self._daemon("metastore", number) for number in range(MEMBERS)]
        self.bookies: list[Daemon] = []
        self._admin_config = self._write_config("admin", "")

    def _daemon(self, kind: Kind, number: int) -> Daemon:
        address = self._ports.address(self._home / f"port-{number}")
        return Daemon(kind, self._home / f"{kind}-{number}", address, f"rack-{number % RACKS}")

    def _write_config(self, name: str, more: str) -> Path:
        path = self._home / f"{name}.toml"
        addresses = json.dumps([member.address for member in self.members])
        path.write_text(f'metastore = {addresses}\ncerts = "certs"\n{more}')
        return path

    def deploy(self, bookie_count: int) -> None:
        """Starts the daemons, including any further bookies that an earlier run has left."""
        if not self.certs.exists():
            self.run("certs", "create", "--dir", self.certs)
        self.start(*self.members)
        existing_count = len(list(self._home.glob("bookie-*")))
        self.add_bookies(max(bookie_count, existing_count))
        self.run("access", "close", "--force")
        # A restart must not begin a repair, however long it takes on this machine.
        self.run("bookie", "repairs", "--delay", f"{DEADLINE}s")
        self.wait_for_health()

    def add_bookies(self, count: int) -> None:
        first = MEMBERS + len(self.bookies)
        added = [self._daemon("bookie", number) for number in range(first, first + count)]
        self.bookies += added
        self.start(*added)

    def grant(self, identity: str, pattern: str) -> Path:
        """Returns the configuration of a client that may read and write only the matching logs."""
        if not (self.certs / f"client-{identity}.pem").exists():
            self.run("certs", "create", "--dir", self.certs, "--name", identity)
        self.run("access", "grant", identity, pattern, "--read", "--write")
        return self._write_config(identity, f'identity = "{identity}"\n')

    def start(self, *daemons: Daemon) -> None:
        """Starts daemons at once, and waits until all are ready."""
        for daemon in daemons:
            options = ["--dir", daemon.directory, "--certs", self.certs, "--rack", daemon.rack]
            options += ["--listen", daemon.address, "--http", daemon.address]
            members = ",".join(member.address for member in self.members if member is not daemon)
            if daemon.kind == "bookie":
                options += ["--metastore", members]
                if not daemon.directory.exists():
                    options.append("--new-bookie")
            elif daemon is not self.members[0]:
                options += ["--join", members]
            daemon.process = self._spawn(daemon.kind, daemon.directory.name, "start", daemon.kind, *options)
        for daemon in daemons:
            wait_until(f"the start of {daemon.directory.name}", daemon.is_ready)

    def _spawn(self, kind: Kind, name: str, *words: object) -> Process:
        name = f"{next(self._process_numbers):04}-{name}"
        process = self._processes.start(name, self._command, *map(str, words), has_pipes=kind == "command")
        self._meter.add(kind, process)
        return process

    def begin(self, *words: object) -> Process:
        """Starts a command as the admin."""
        config = [] if words[0] == "certs" else ["--config", self._admin_config]
        return self._spawn("command", f"command-{words[0]}", *config, *words)

    def run(self, *words: object) -> str:
        process = self.begin(*words)
        output, _ = process.child.communicate(timeout=DEADLINE)
        if process.child.returncode != 0:
            raise process.failure(f"has failed after printing {output[-2000:]!r}")
        return output

    def query(self, *words: object) -> Any:
        return json.loads(self.run(*words, "-o", "json"))

    def ledgers_on(self, bookie: Daemon) -> int:
        return sum(listed["ledgers"] for listed in self.query("bookie", "list") if listed["address"] == bookie.address)

    def leader(self) -> Daemon:
        roles = {member["address"]: member["role"] for member in self.query("metastore", "status")["members"]}
        for member in self.members:
            if roles[member.address] == "leader":
                return member
        raise RuntimeError(f"the metastore has no leader: {roles}")

    def wait_for_health(self) -> None:
        """Waits until all members vote, no ledger is under-replicated, and each bookie has a current mirror."""

        def is_healthy() -> bool:
            # The command gives up before the deadline, so that it prints the reason.
            status = self.query("status", "--ignore-warnings", "--wait", f"{DEADLINE - TIMEOUT}s")
            voters = [member for member in status["metastore"]["members"] if member["role"] in ("leader", "follower")]
            return len(voters) == MEMBERS and status["metadata_mirrors"] == len(self.bookies)

        wait_until("all voters and mirrors", is_healthy)
