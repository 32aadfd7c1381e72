"""Clients in each language: the drivers of tests/bindings/README.md, which restart when they are killed."""

import asyncio
import random
import sys
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from typing import Literal

from launcher.processes import Failure, Process, require, within

from .access import Identity, Permissions
from .cluster import SoakCluster

Language = Literal["rust", "java", "python"]
LANGUAGES: tuple[Language, ...] = ("rust", "java", "python")
ROOT = Path(__file__).resolve().parents[2]


class Code(IntEnum):
    """The error codes of inkfast.h that the workloads tell apart."""

    OK = 0
    FENCED = 1
    UNKNOWN = 2
    TRIMMED = 3
    LOST = 4
    CURSOR_MOVED = 8
    WRITER_ENDED = 18
    DENIED = 27
    SEALED = 28


@dataclass
class Response:
    code: int
    words: list[str]
    is_retryable: bool = False

    @property
    def is_ok(self) -> bool:
        return self.code == Code.OK


class Killed(Exception):
    """The operator has killed the client's process."""


@dataclass
class Context:
    """What all clients share."""

    cluster: SoakCluster
    seed: int
    library: Path
    rust_driver: Path
    # Set when the operators have finished.
    ending: asyncio.Event

    def driver(self, language: Language) -> tuple[list[object], dict[str, object]]:
        """Returns the command and the variables that start a driver."""
        variables: dict[str, object] = {"INKFAST_LIBRARY": self.library}
        match language:
            case "rust":
                return [self.rust_driver, "--exact", "rust_driver::run", "--nocapture"], {"INKFAST_DRIVER": 1}
            case "python":
                variables["PYTHONPATH"] = ROOT / "client/python/src"
                return [sys.executable, "-B", ROOT / "tests/bindings/driver.py"], variables
            case "java":
                variables["CLASSPATH"] = (ROOT / "client/java/target/driver.classpath").read_text().strip()
                # A heap of a fixed size, so that growth is native memory, and a leak in the heap is fatal.
                heap = ["-Xms64m", "-Xmx64m", "-XX:+AlwaysPreTouch", "-XX:+UseSerialGC"]
                return ["java", "-XX:TieredStopAtLevel=1", *heap, "Driver"], variables


class Client:
    """A workload with a process and a certificate of its own."""

    def __init__(self, context: Context, name: str, grants: Permissions) -> None:
        self.context, self.name = context, name
        self.identity = Identity(name, grants)
        self.random = random.Random(f"{context.seed} {name}")
        self.process: Process | None = None

    def identities(self) -> list[Identity]:
        """Returns the identities that the deployment must create."""
        return [self.identity]

    async def run(self) -> None:
        raise NotImplementedError


class Command(Client):
    """A workload that runs `inkfast`, which is of the earlier release until the upgrade.

    The earlier release has a certificate of its own, so that the audit log shows which release was denied.
    """

    def __init__(self, context: Context, name: str, grants: Permissions) -> None:
        super().__init__(context, name, grants)
        self.old_identity = Identity(f"old-{name}", grants)

    def identities(self) -> list[Identity]:
        if self.context.cluster.is_upgraded:
            return [self.identity]
        return [self.identity, self.old_identity]

    async def start(self, *words: object) -> Process:
        cluster = self.context.cluster
        identity = self.identity if cluster.is_upgraded else self.old_identity
        variables = {"INKFAST_CONFIG": cluster.config(identity.name)}
        self.process = await cluster.supervisor.start(self.name, [cluster.installed, *words], variables)
        return self.process


class Driver(Client):
    """A workload that sends commands to the driver of a language."""

    options: tuple[str, ...] = ()

    def __init__(self, context: Context, role: str, language: Language, grants: Permissions) -> None:
        super().__init__(context, f"{role}-{language}", grants)
        self.language = language

    async def work(self) -> None:
        """Runs the workload in a new process, until the end of the run."""
        raise NotImplementedError

    async def before_start(self) -> None:
        """A workload can delay the start of each process."""

    async def run(self) -> None:
        while True:
            await self.before_start()
            try:
                await within(f"the connection of {self.name}", self._connect())
                await self.work()
                break
            except Killed:
                continue
        process, self.process = self.process, None
        assert process
        process.stdin.close()
        require(await process.wait() == 0, f"at the end of its input, {process.describe_exit()}")

    async def _connect(self) -> None:
        """A driver exits if it cannot reach the metastore at its start."""
        self.process, cluster = None, self.context.cluster
        command, variables = self.context.driver(self.language)
        variables["INKFAST_CONFIG"] = cluster.config(self.identity.name)
        while True:
            process = await cluster.supervisor.start(self.name, [*command, *self.options], variables)
            process.send("logs")
            if await _response(process):
                self.process = process
                return
            require(await process.wait() > 0, process.describe_exit())
            await asyncio.sleep(1)

    async def request(self, command: str) -> Response | None:
        """Returns None if the process has exited."""
        assert self.process
        self.process.send(command)
        return await _response(self.process)

    async def call(self, command: str, *expected: Code, has_deadline: bool = True) -> Response:
        """Runs a command. An error fails the run unless it is retryable or expected."""
        assert self.process
        what, responding = f"`{command[:60]}` of {self.name}", self.request(command)
        response = await (within(what, responding) if has_deadline else responding)
        if response is None:
            await self.process.wait()
            if self.process.was_stopped:
                raise Killed
            raise Failure(f"unprompted, at {what}: {self.process.describe_exit()}")
        require(response.is_ok or response.is_retryable or response.code in expected, f"{what}: {response}")
        if response.is_retryable:
            await asyncio.sleep(0.2)
        return response


def parse_response(line: str) -> Response | None:
    match line.split(" "):
        case ["ok", *words]:
            return Response(Code.OK, words)
        case ["error", kind, code, *words]:
            return Response(int(code), words, kind == "unavailable")
    return None


async def _response(process: Process) -> Response | None:
    # The Rust driver is a test program, which prints lines of its own too.
    while (line := await process.receive()) is not None:
        if response := parse_response(line):
            return response
    return None
