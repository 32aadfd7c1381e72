"""A cluster of daemons in three racks, and the `inkfast` command of its operator."""

import asyncio
import os
import shutil
import signal
import socket
import time
from collections.abc import Sequence
from pathlib import Path

from launcher.cluster import Cluster, Daemon, Kind
from launcher.processes import DEADLINE, Supervisor, require, within

from . import network
from .progress import report

RACKS = ("r1", "r2", "r3")
# A bookie that cannot reach the metastore's leader loses its registration after this many seconds.
LEASE = 5
# For the commands that wait: they give up, and print the reason, before the deadline.
WAIT = ("--wait", f"{DEADLINE - 60}s")


class SoakCluster(Cluster):
    """Each daemon has an IP address of its own, and only the certificates that its machine would have."""

    def __init__(self, supervisor: Supervisor, home: Path, inkfast: Path, old: Path | None) -> None:
        super().__init__(supervisor, home, inkfast)
        # The command-line clients start with this command too.
        self.installed = old or inkfast
        self.backups = home / "backups"
        # The IP address of each host name: see `host.c`.
        self.names = home / "names"
        # All members use the port of this socket, so that a stale IP address can lead to another member.
        self.member_port_holder = socket.socket(type=socket.SOCK_DGRAM)
        self.member_port_holder.bind((network.CLIENT_HOST, 0))
        # The names in the clients' certificates.
        self.identities: list[str] = []
        # The libraries that each kind of daemon preloads.
        self.libraries: dict[str, list[str]] = {"metastore": [], "bookie": []}
        # These hold the ports of the daemons that are down, so that the system gives them to no other program.
        self._placeholders: dict[Daemon, socket.socket] = {}
        for rack in RACKS:
            self.add("metastore", rack)

    @property
    def is_upgraded(self) -> bool:
        return self.installed == self.inkfast

    async def deploy(self, identities: list[str]) -> None:
        """Follows bookie/docs/deploy.md, with two bookies in each rack, and a third in the last one."""
        self.identities = identities
        library = await self._preload(Path(__file__).with_name("host.c"), "metastore", "bookie")
        self.names.mkdir()
        self.supervisor.variables.update(LD_PRELOAD=str(library), SOAK_NAMES=str(self.names))
        await self.run("certs", "create", "--dir", self.certs, "--cluster", "soak", command=self.installed)
        await self.run("certs", "create", "--dir", self.certs, "--name", *identities, command=self.installed)
        self.distribute("*")
        await self._create()

    async def slow_down_disks(self, source: Path) -> None:
        """Gives the bookies a model of a cloud volume."""
        await self._preload(source, "bookie")

    async def _preload(self, source: Path, *kinds: str) -> Path:
        """Compiles a library, for some kinds of daemons to preload."""
        library = self.home / f"{source.stem}.so"
        command: list[object] = ["cc", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", library, source, "-ldl"]
        compiler = await self.supervisor.start("cc", command, {})
        await compiler.finish()
        for kind in kinds:
            self.libraries[kind].append(str(library))
        return library

    async def rebuild(self) -> None:
        """Destroys all servers with their disks, and creates an empty cluster with the same certificates."""
        await asyncio.gather(*(self.stop(daemon) for daemon in self.daemons if daemon.process))
        for bookie in list(self.bookies):
            self.retire(bookie)
        for directory in (self.backups, *(member.directory for member in self.members)):
            shutil.rmtree(directory)
        await self._create()

    async def _create(self) -> None:
        self.members[0].port = self.member_port_holder.getsockname()[1]
        await self.bootstrap()
        for identity in self.identities:
            self.write_config(identity, self.home / "certs-clients")
        await asyncio.gather(*(self.add_bookie(rack) for rack in (*RACKS, *RACKS, RACKS[-1])))
        await self.run("status", *WAIT)

    def distribute(self, *patterns: str) -> None:
        """Copies those files of the certificate directory that match to the machines that need them."""
        needs = dict.fromkeys(RACKS, ("ca.pem", "metastore.", "bookie.")) | {"clients": ("ca.pem", "client-")}
        for machine, prefixes in needs.items():
            target = self.home / f"certs-{machine}"
            target.mkdir(exist_ok=True)
            for file in sorted({file for pattern in patterns for file in self.certs.glob(pattern)}):
                if file.name.startswith(prefixes):
                    shutil.copy(file, target)

    def add(self, kind: Kind, rack: str = "") -> Daemon:
        daemon = super().add(kind, rack)
        daemon.certs = self.home / f"certs-{rack}"
        daemon.host = network.new_host()
        if kind == "metastore":
            # The address of a member stays the same when its IP address changes.
            daemon.host_name = f"{daemon.name}.soak.test"
        return daemon

    async def add_bookie(self, rack: str, *options: str) -> None:
        await self.start(self.add("bookie", rack), *options)

    async def add_member(self, rack: str) -> Daemon:
        member = self.add("metastore", rack)
        await self.start(member)
        return member

    def retire(self, daemon: Daemon) -> None:
        self.daemons_of(daemon.kind).remove(daemon)
        self.retired.append(daemon)
        shutil.rmtree(daemon.directory)

    def _options(self, daemon: Daemon) -> list[object]:
        options: list[object] = ["--http", "127.0.0.1:0"]
        # On two cores, the default is a single worker, which would hide races between threads.
        if self.is_upgraded and daemon.rack == RACKS[1]:
            options += ["--worker-threads", 3]
        if daemon.kind == "bookie":
            # The smallest memory budget fills early, after which growth is a leak.
            options += ["--rack", daemon.rack, "--memory", 32 << 20, "--lease", f"{LEASE}s"]
        elif self.is_upgraded:
            options += ["--rack", daemon.rack, "--backup-dir", self.backups / daemon.name]
            options += ["--backup-interval", "10s", "--backup-keep", 3]
        return options

    def _variables(self, daemon: Daemon) -> dict[str, str]:
        variables = {"LD_PRELOAD": ":".join(self.libraries[daemon.kind]), "SOAK_HOST": daemon.host}
        if "RUST_LOG" in os.environ:
            # The caller's levels must not hide the audit log or the HTTP address.
            variables["RUST_LOG"] = f"{os.environ['RUST_LOG']},inkfast_audit=info,inkfast::http=info"
        return variables

    async def start(self, daemon: Daemon, *options: object, joins: bool = True) -> None:
        if placeholder := self._placeholders.pop(daemon, None):
            placeholder.close()
        if daemon.kind == "metastore":
            daemon.port = self.member_port_holder.getsockname()[1]
        if daemon.host_name and not (name := self.names / daemon.host_name).is_symlink():
            name.symlink_to(daemon.host)
        daemon.variables = self._variables(daemon)
        await super().start(daemon, *self._options(daemon), *options, joins=joins)
        # The placeholder leaves the port free while a daemon starts, which is when others open sockets too.
        network.reserve(it.port for it in self.daemons if it.port)

    async def stop(self, daemon: Daemon, number: signal.Signals = signal.SIGKILL) -> None:
        await super().stop(daemon, number)
        self._placeholders[daemon] = socket.socket(type=socket.SOCK_DGRAM)
        self._placeholders[daemon].bind((daemon.host, daemon.port))

    def move(self, daemon: Daemon, host: str, port: int) -> None:
        """Gives a stopped daemon another address. As with a container, its name does not resolve until it starts."""
        assert daemon in self._placeholders and not daemon.process, f"{daemon.name} is not stopped"
        report(f"  {daemon.name} moves from {daemon.host}:{daemon.port} to {host}:{port}")
        self._placeholders.pop(daemon).close()
        daemon.host = host
        daemon.port = port
        if daemon.host_name:
            (self.names / daemon.host_name).unlink()

    async def attempt(
        self,
        *words: object,
        command: Path | None = None,
        pause: tuple[float, float] | None = None,
        lines: Sequence[str] = (),
    ) -> tuple[str | None, str]:
        """Runs a command as the admin. Returns its output, or None if it exits with 1, and its last lines.

        `pause` says when the command is frozen, and for how long. `lines` are its input.
        """
        process = await self.begin(*words, command=command)
        for line in lines:
            process.send(line)
        process.stdin.close()
        if pause:
            await asyncio.sleep(pause[0])
            await process.freeze(pause[1])
        output = (await within(f"inkfast {spell(words)}", process.stdout.read())).decode()
        require(await process.wait() in (0, 1), f"inkfast {spell(words)}: {process.describe_exit()}")
        if process.child.returncode == 0:
            return output, ""
        return None, f"{output[-1500:]} {process.last_words()}"

    async def run(self, *words: object, command: Path | None = None, lines: Sequence[str] = ()) -> str:
        """Repeats a command until it succeeds, because a request can time out on a busy machine."""
        deadline = time.monotonic() + DEADLINE - 60
        while True:
            output, problem = await self.attempt(*words, command=command, lines=lines)
            if output is not None:
                return output
            require(time.monotonic() < deadline, f"inkfast {spell(words)} keeps failing: {problem}")
            report(f"  repeating inkfast {spell(words)}: {problem[-300:]}")
            await asyncio.sleep(2)

    async def can_stop(self, *daemons: Daemon) -> None:
        await self.run("can-stop", *(daemon.address for daemon in daemons), *WAIT)


def spell(words: tuple[object, ...]) -> str:
    return " ".join(map(str, words))
