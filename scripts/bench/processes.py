"""The servers and clients of a measurement, and the build of the peers' clients."""

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path

HERE = Path(__file__).resolve().parent
TARGET = HERE.parents[1] / "target/bench"
# How many seconds a process may take to start, or to respond.
TIMEOUT = 300


def note(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr, flush=True)


def run_script(main: Callable[[], None]) -> None:
    # The exception ends the servers, and removes their data.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        main()
    except (OSError, RuntimeError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")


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


class Process:
    """A process whose standard error goes to a file. A client reads requests and prints responses, a line each."""

    def __init__(self, log: Path, command: list[str | Path], has_pipes: bool) -> None:
        self.log = log
        self.command = command
        environment = {name: value for name, value in os.environ.items() if name != "INKFAST_CONFIG"}
        with log.open("w") as file:
            output = subprocess.PIPE if has_pipes else file
            self.child = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=file, env=environment, text=True
            )

    def send(self, *words: object) -> None:
        print(*words, file=self.child.stdin, flush=True)

    def ask(self, *words: object) -> list[float]:
        self.send(*words)
        return [float(word) for word in self.next_line().split()]

    def next_line(self) -> str:
        assert self.child.stdout
        if select.select([self.child.stdout], [], [], TIMEOUT)[0] and (line := self.child.stdout.readline()):
            return line
        raise self.failure("has not responded")

    def wait_for_port(self, port: int) -> None:
        deadline = time.monotonic() + TIMEOUT
        while self.child.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
                return
            time.sleep(0.1)
        raise self.failure("has not started")

    def wait_for_success(self) -> None:
        if self.child.wait(TIMEOUT) != 0:
            raise self.failure("has failed")

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def failure(self, what: str) -> RuntimeError:
        return RuntimeError(f"the process {self.log.stem} {what}:\n{self.log.read_text()[-3000:]}")


class Processes(contextlib.ExitStack):
    """Kills its processes at the end. They keep their files in `home`."""

    def __init__(self, home: Path) -> None:
        super().__init__()
        self.home = home

    def start(self, name: str, *command: str | Path, has_pipes: bool = False) -> Process:
        process = Process(self.home / f"{name}.log", list(command), has_pipes)
        self.callback(process.kill)
        return process

    def write_properties(self, name: str, settings: Mapping[str, object]) -> Path:
        path = self.home / name
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return path
