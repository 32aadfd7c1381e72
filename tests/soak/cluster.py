"""A cluster of daemons in three racks, and the `inkfast` command of its operator."""

import asyncio
import json
import os
import re
import shutil
import signal
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from launcher.processes import DEADLINE, Failure, Process, Supervisor, require, within

from . import network
from .progress import report

RACKS = ("r1", "r2", "r3")
# A bookie that cannot reach the metastore's leader loses its registration after this many seconds.
LEASE = 5
# For the commands that wait: they give up, and print the reason, before the deadline.
WAIT = ("--wait", f"{DEADLINE - 60}s")


@dataclass(eq=False)
class Daemon:
    kind: Literal["metastore", "bookie"]
    name: str
    rack: str
    directory: Path
    host: str = field(default_factory=network.new_host)
    # The port is 0 until the first start.
    port: int = 0
    process: Process | None = None
    # Holds the port while the daemon is down, so that the system gives it to no other program.
    placeholder: socket.socket | None = None

    @property
    def running(self) -> Process:
        assert self.process, f"{self.name} is down"
        return self.process

    @property
    def host_name(self) -> str:
        """Only the names of members resolve."""
        return f"{self.name}.soak.test"

    @property
    def address(self) -> str:
        """Returns the advertised address. That of a member stays the same when its IP address changes."""
        if self.kind == "metastore":
            return f"{self.host_name}:{self.port}"
        return f"{self.host}:{self.port}"


class Cluster:
    def __init__(self, supervisor: Supervisor, home: Path, inkfast: Path, old: Path | None) -> None:
        self.supervisor, self.home, self.inkfast = supervisor, home, inkfast
        # The command with which daemons and command-line clients start.
        self.installed = old or inkfast
        self.members = [Daemon("metastore", f"m{n}", rack, home / f"m{n}") for n, rack in enumerate(RACKS, 1)]
        self.bookies: list[Daemon] = []
        self.retired: list[Daemon] = []
        self.certs = home / "certs"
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

    @property
    def daemons(self) -> list[Daemon]:
        return self.members + self.bookies

    @property
    def is_upgraded(self) -> bool:
        return self.installed == self.inkfast

    async def installed_version(self) -> tuple[int, ...]:
        output = await self.run("--version", command=self.installed)
        if not (version := re.search(r"(\d+)\.(\d+)\.(\d+)", output)):
            raise Failure(f"{self.installed} --version printed {output!r}")
        return tuple(int(number) for number in version.groups())

    def config(self, identity: str) -> Path:
        return self.home / f"{identity}.toml"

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
        require(await compiler.wait() == 0, compiler.describe_exit())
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
        await self.start(self.members[0], joins=False)
        for member in self.members[1:]:
            await self.start(member)
        metastore = f"metastore = {json.dumps([member.address for member in self.members])}\n"
        self.config("admin").write_text(f'{metastore}certs = "certs"\n')
        for identity in self.identities:
            self.config(identity).write_text(f'{metastore}certs = "certs-clients"\nidentity = "{identity}"\n')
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

    async def add_bookie(self, rack: str, *options: str) -> None:
        name = f"b{len(self.bookies) + len(self.retired) + 1}"
        self.bookies.append(bookie := Daemon("bookie", name, rack, self.home / name))
        await self.start(bookie, *options)

    async def add_member(self, rack: str) -> Daemon:
        name = f"m{len(self.members) + len(self.retired) + 1}"
        self.members.append(member := Daemon("metastore", name, rack, self.home / name))
        await self.start(member)
        return member

    def retire(self, daemon: Daemon) -> None:
        peers = self.bookies if daemon.kind == "bookie" else self.members
        peers.remove(daemon)
        self.retired.append(daemon)
        shutil.rmtree(daemon.directory)

    def _options(self, daemon: Daemon, joins: bool) -> list[object]:
        options: list[object] = ["--dir", daemon.directory, "--certs", self.home / f"certs-{daemon.rack}"]
        options += ["--listen", f"{daemon.host}:{daemon.port}", "--http", "127.0.0.1:0"]
        # On two cores, the default is a single worker, which would hide races between threads.
        if self.is_upgraded and daemon.rack == RACKS[1]:
            options += ["--worker-threads", 3]
        others = ",".join(it.address for it in self.members if it is not daemon and it.port)
        if daemon.kind == "bookie":
            # The smallest memory budget fills early, after which growth is a leak.
            return [
                *options,
                "--metastore",
                others,
                "--rack",
                daemon.rack,
                "--memory",
                32 << 20,
                "--lease",
                f"{LEASE}s",
            ]
        options += ["--advertise", daemon.address]
        if self.is_upgraded:
            options += ["--rack", daemon.rack, "--backup-dir", self.backups / daemon.name]
            options += ["--backup-interval", "10s", "--backup-keep", 3]
        return [*options, "--join", others] if joins else options

    async def start(self, daemon: Daemon, *options: str, joins: bool = True) -> None:
        if daemon.placeholder:
            daemon.placeholder.close()
        if daemon.kind == "metastore":
            daemon.port = self.member_port_holder.getsockname()[1]
            if not (name := self.names / daemon.host_name).is_symlink():
                name.symlink_to(daemon.host)
        command = [self.installed, "start", daemon.kind, *self._options(daemon, joins), *options]
        variables: dict[str, object] = {"LD_PRELOAD": ":".join(self.libraries[daemon.kind]), "SOAK_HOST": daemon.host}
        if "RUST_LOG" in os.environ:
            # The caller's levels must not hide the audit log or the HTTP address.
            variables["RUST_LOG"] = f"{os.environ['RUST_LOG']},inkfast_audit=info,inkfast::http=info"
        daemon.process = process = await self.supervisor.start(daemon.name, command, variables)
        line = await within(f"the start of {daemon.name}", process.receive())
        if not (ready := re.match(r"ready \w+ \S+:(\d+)", line or "")):
            raise Failure(f"{daemon.name} printed {line!r} instead of `ready`: {process.last_words()}")
        daemon.port = int(ready[1])
        # The placeholder leaves the port free while a daemon starts, which is when others open sockets too.
        network.reserve(it.port for it in self.daemons if it.port)
        self.supervisor.spawn(self._watch(process))

    async def _watch(self, process: Process) -> None:
        await process.child.wait()
        require(process.was_stopped, f"unprompted: {process.describe_exit()}")

    async def stop(self, daemon: Daemon, number: signal.Signals = signal.SIGKILL) -> None:
        process, daemon.process = daemon.running, None
        status = await process.stop(number)
        require(status == (0 if number == signal.SIGTERM else -number), f"{number.name}: {process.describe_exit()}")
        daemon.placeholder = socket.socket(type=socket.SOCK_DGRAM)
        daemon.placeholder.bind((daemon.host, daemon.port))

    def move(self, daemon: Daemon, host: str, port: int) -> None:
        """Gives a stopped daemon another address. As with a container, its name does not resolve until it starts."""
        assert daemon.placeholder and not daemon.process, f"{daemon.name} is not stopped"
        report(f"  {daemon.name} moves from {daemon.host}:{daemon.port} to {host}:{port}")
        daemon.placeholder.close()
        daemon.host = host
        daemon.port = port
        if daemon.kind == "metastore":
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
        variables = {"INKFAST_CONFIG": self.config("admin")} if words[0] != "certs" else {}
        process = await self.supervisor.start(f"command-{words[0]}", [command or self.inkfast, *words], variables)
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

    async def query(self, *words: object) -> Any:
        return json.loads(await self.run(*words, "-o", "json"))

    async def can_stop(self, *daemons: Daemon) -> None:
        await self.run("can-stop", *(daemon.address for daemon in daemons), *WAIT)


def spell(words: tuple[object, ...]) -> str:
    return " ".join(map(str, words))
