"""What Kafka and BookKeeper share: the build of their clients, and the control of their processes."""

import contextlib
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from launcher.processes import Failure, Process, Supervisor, require, until, within
from script import HERE, TARGET


def build_client(peer: str) -> str:
    """Downloads a peer's libraries, compiles the client in its directory, and returns the class path of both."""
    built = TARGET / peer
    maven = ["mvn", "--quiet", "--batch-mode", "--file", str(HERE / peer / "pom.xml"), "dependency:build-classpath"]
    subprocess.run([*maven, f"-Dmdep.outputFile={built}/classpath"], stdout=sys.stderr, check=True)
    libraries = (built / "classpath").read_text()
    lints = ["-Xlint:all,-classfile,-path", "-Werror", "-proc:none"]
    subprocess.run(["javac", *lints, "-cp", libraries, "-d", built, *(HERE / peer).glob("*.java")], check=True)
    return f"{built}:{libraries}"


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def write_properties(path: Path, settings: Mapping[str, object]) -> Path:
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return path


async def run_tool(supervisor: Supervisor, name: str, *command: object) -> None:
    process = await supervisor.start(name, command, {}, output="log")
    await process.finish()


async def start_server(supervisor: Supervisor, name: str, *command: object) -> Process:
    return await supervisor.start(name, command, {}, output="log")


async def wait_for_port(server: Process, port: int) -> None:
    def is_listening() -> bool:
        require(server.is_running, server.describe_exit())
        with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    await until(f"the start of {server.name}", is_listening)


async def ask(client: Process, *words: object) -> list[float]:
    """A peer's client reads requests and prints responses, a line each."""
    client.send(" ".join(map(str, words)))
    return await next_response(client)


async def next_response(client: Process) -> list[float]:
    line = await within(f"a response of {client.name}", client.receive())
    if line is None:
        await client.wait()
        raise Failure(client.describe_exit())
    return [float(word) for word in line.split()]
