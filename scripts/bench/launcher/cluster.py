"""The daemons of a cluster on loopback, and the `inkfast` command of its admin."""

import asyncio
import json
import re
import signal
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, Literal

from .processes import DEADLINE, Failure, Output, Process, Supervisor, require, within

Kind = Literal["metastore", "bookie"]


@dataclass(eq=False)
class Daemon:
    kind: Kind
    name: str
    directory: Path
    certs: Path
    rack: str
    host: str = "127.0.0.1"
    # If this is 0, the system picks the port at the next start.
    port: int = 0
    # If this is set, the daemon advertises it instead of its IP address.
    host_name: str | None = None
    # The daemon gets these environment variables in addition to those of the supervisor.
    variables: Mapping[str, object] = field(default_factory=dict)
    process: Process | None = None
    # The daemon has printed this line at its latest start.
    ready_line: str = ""

    @property
    def running(self) -> Process:
        assert self.process, f"{self.name} is down"
        return self.process

    @property
    def address(self) -> str:
        """Returns the advertised address."""
        return f"{self.host_name or self.host}:{self.port}"


class Cluster:
    """Keeps all files in `home`. A daemon that exits without `stop` fails the run.

    The daemons have the default settings. For others, pass options to `start`, or extend it and `add` in a subclass.
    """

    # How many seconds a command or the start of a daemon may take.
    deadline = DEADLINE

    def __init__(self, supervisor: Supervisor, home: Path, inkfast: Path) -> None:
        self.supervisor = supervisor
        self.home = home
        self.inkfast = inkfast
        # The daemons start with this command. Before an upgrade, it is that of an earlier release.
        self.installed = inkfast
        self.certs = home / "certs"
        self.members: list[Daemon] = []
        self.bookies: list[Daemon] = []
        self.retired: list[Daemon] = []

    @property
    def daemons(self) -> list[Daemon]:
        return self.members + self.bookies

    def daemons_of(self, kind: Kind) -> list[Daemon]:
        return self.members if kind == "metastore" else self.bookies

    def config(self, identity: str) -> Path:
        return self.home / f"{identity}.toml"

    def write_config(self, identity: str, certs: Path, members: Sequence[Daemon] = ()) -> None:
        """Writes the configuration of a client or the admin, by default with all members. They must have ports."""
        addresses = [member.address for member in members or self.members]
        settings: dict[str, object] = {"metastore": addresses, "certs": str(certs)}
        if identity != "admin":
            settings["identity"] = identity
        # JSON's strings and arrays are valid TOML.
        lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in settings.items()]
        self.config(identity).write_text("".join(lines))

    def add(self, kind: Kind, rack: str = "") -> Daemon:
        """Adds a daemon with a name such as m1 or b1, and does not start it."""
        others = self.daemons_of(kind)
        name = f"{kind[0]}{len(others) + len(self.retired) + 1}"
        daemon = Daemon(kind, name, self.home / name, self.certs, rack)
        others.append(daemon)
        return daemon

    async def bootstrap(self) -> None:
        """Creates an open cluster on the first member, and lets the other members join in turn."""
        first, *others = self.members
        if not first.port:
            with socket.socket(type=socket.SOCK_DGRAM) as probe:
                probe.bind((first.host, 0))
                first.port = probe.getsockname()[1]
        self.write_config("admin", self.certs, [first])
        await asyncio.gather(self.start(first, "--join", first.address, joins=False), self.run("metastore", "init"))
        await self.run("access", "open")
        for member in others:
            await self.start(member)
        self.write_config("admin", self.certs)

    async def start(self, daemon: Daemon, *options: object, joins: bool = True) -> None:
        """Returns when the daemon is ready. A member that `joins` gets the addresses of the others."""
        command: list[object] = [self.installed, "start", daemon.kind, "--dir", daemon.directory]
        command += ["--certs", daemon.certs, "--listen", f"{daemon.host}:{daemon.port}"]
        if daemon.host_name:
            command += ["--advertise", daemon.address]
        others = ",".join(member.address for member in self.members if member is not daemon and member.port)
        if daemon.kind == "bookie":
            command += ["--metastore", others]
        elif joins:
            command += ["--join", others]

        process = await self.supervisor.start(daemon.name, [*command, *options], daemon.variables)
        daemon.process = process
        line = await within(f"the start of {daemon.name}", process.receive(), self.deadline)
        if not (ready := re.match(r"ready \w+ \S+:(\d+)", line or "")):
            raise Failure(f"{daemon.name} printed {line!r} instead of `ready`: {process.last_words()}")
        daemon.port = int(ready[1])
        daemon.ready_line = ready.string
        self.supervisor.spawn(self._watch(process))

    async def _watch(self, process: Process) -> None:
        await process.child.wait()
        require(process.was_stopped, f"unprompted: {process.describe_exit()}")

    async def stop(self, daemon: Daemon, number: signal.Signals = signal.SIGKILL) -> None:
        process = daemon.running
        daemon.process = None
        status = await process.stop(number)
        require(status == (0 if number == signal.SIGTERM else -number), f"{number.name}: {process.describe_exit()}")

    async def begin(
        self, *words: object, command: Path | None = None, output: Output = "pipe", source: BinaryIO | None = None
    ) -> Process:
        """Starts a command as the admin."""
        variables = {"INKFAST_CONFIG": self.config("admin")} if words[0] != "certs" else {}
        name = f"command-{words[0]}"
        return await self.supervisor.start(name, [command or self.inkfast, *words], variables, output, source)

    async def run(self, *words: object) -> str:
        """Runs a command as the admin, requires its success, and returns its output."""
        process = await self.begin(*words)
        return (await process.finish(seconds=self.deadline)).decode()

    async def query(self, *words: object) -> Any:
        return json.loads(await self.run(*words, "-o", "json"))
