"""Child processes and background tasks, the first failure of which ends the run."""

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from pathlib import Path
from typing import BinaryIO, Literal

# Where the standard output of a process goes.
Output = Literal["pipe", "log", "discard"] | BinaryIO

# The default limit of a wait, in seconds. It detects hangs, and is far above what a busy machine needs.
DEADLINE = 300
INPUT_CHUNK_BYTES = 1 << 20


class Failure(Exception):
    """A check has failed."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


async def first_of[T](futures: Collection[asyncio.Future[T]], seconds: float) -> asyncio.Future[T] | None:
    """Returns the first future to finish in time, and cancels the others."""
    try:
        done, _ = await asyncio.wait(futures, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        return next(iter(done), None)
    finally:
        for future in futures:
            future.cancel()


async def within[T](what: str, awaitable: Awaitable[T], seconds: float = DEADLINE) -> T:
    if done := await first_of([asyncio.ensure_future(awaitable)], seconds):
        return done.result()
    raise Failure(f"timed out after {seconds} s: {what}")


async def until(what: str, condition: Callable[[], object]) -> None:
    """Polls for a state that no event announces."""
    deadline = time.monotonic() + DEADLINE
    while not condition():
        require(time.monotonic() < deadline, f"timed out after {DEADLINE} s: {what}")
        await asyncio.sleep(0.1)


async def for_each[T](items: Iterable[T], action: Callable[[T], Awaitable[None]]) -> None:
    """Runs eight actions at a time, because each starts processes."""
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await action(item)

    await asyncio.gather(*(work() for _ in range(8)))


async def is_set_within(event: asyncio.Event, seconds: float) -> bool:
    await first_of([asyncio.create_task(event.wait())], seconds)
    return event.is_set()


class Process:
    """A child process, whose standard error is appended to the file `log`."""

    def __init__(
        self, name: str, command: list[str], child: asyncio.subprocess.Process, log: Path, log_offset: int
    ) -> None:
        self.name = name
        self.command = command
        self.child = child
        self.log = log
        self.log_offset = log_offset
        self.was_stopped = False
        # A fixture is not part of the product, so its resources have no limit. It exits at the end of its input, after
        # it has stopped its own children.
        self.is_fixture = False

    @property
    def is_running(self) -> bool:
        return self.child.returncode is None

    @property
    def stdin(self) -> asyncio.StreamWriter:
        assert self.child.stdin, f"the input of {self.name} is not a pipe"
        return self.child.stdin

    @property
    def stdout(self) -> asyncio.StreamReader:
        assert self.child.stdout, f"the output of {self.name} is not a pipe"
        return self.child.stdout

    def send(self, line: str) -> None:
        if not self.stdin.is_closing():
            self.stdin.write(f"{line}\n".encode())

    async def receive(self) -> str | None:
        """Returns the next line of the output, or None at its end. The caller sets the deadline."""
        line = await self.stdout.readline()
        return line[:-1].decode(errors="replace") if line.endswith(b"\n") else None

    async def output(self) -> str:
        """Returns the output up to its end."""
        return (await within(f"the output of {self.name}", self.stdout.read())).decode()

    async def finish(self, stdin: bytes = b"", seconds: float = DEADLINE) -> bytes:
        """Sends all input, and requires a successful exit. Returns the output, if that is a pipe."""

        async def exchange() -> bytes:
            _, output, _ = await asyncio.gather(self._send_all(stdin), self._receive_all(), self.child.wait())
            return output

        output = await within(f"the exit of {self.name}", exchange(), seconds)
        require(self.child.returncode == 0, f"{self.describe_exit()} {output[-1500:].decode(errors='replace')}")
        return output

    async def _send_all(self, data: bytes) -> None:
        """Writes in chunks, because asyncio would first copy all data, which a benchmark would then measure."""
        if self.child.stdin is None:
            assert not data, f"the input of {self.name} is not a pipe"
            return
        # If the process exits early, its status and its log have the reason.
        with contextlib.suppress(ConnectionError):
            for start in range(0, len(data), INPUT_CHUNK_BYTES):
                self.stdin.write(data[start : start + INPUT_CHUNK_BYTES])
                await self.stdin.drain()
        self.stdin.close()

    async def _receive_all(self) -> bytes:
        if self.child.stdout is None:
            return b""
        return await self.child.stdout.read()

    def kill(self, number: signal.Signals) -> None:
        # `send_signal` may reap the child, whose exit status is then lost to the event loop.
        if self.is_running:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.child.pid, number)

    async def wait(self) -> int:
        return await within(f"the exit of {self.name}", self.child.wait())

    async def stop(self, number: signal.Signals = signal.SIGKILL) -> int:
        self.was_stopped = True
        self.kill(number)
        return await self.wait()

    async def freeze(self, seconds: float) -> None:
        self.kill(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self.kill(signal.SIGCONT)

    def errors(self) -> str:
        """Returns the standard error so far."""
        with self.log.open("rb") as file:
            file.seek(self.log_offset)
            return file.read().decode(errors="replace")

    def last_words(self) -> str:
        return " | ".join(self.errors().splitlines()[-3:])

    def describe_exit(self) -> str:
        return f"{self.name} exited with {self.child.returncode}: {self.last_words()}"


def is_inherited(variable: str) -> bool:
    """The caller's own cluster, archive, credentials and proxies must stay out of reach."""
    if variable in ("INKFAST_CONFIG", "INKFAST_ARCHIVE"):
        return False
    return not variable.startswith(("AWS_", "INKFAST_S3_")) and not variable.lower().endswith("_proxy")


class Supervisor:
    """Owns all processes and tasks of a run."""

    def __init__(self, logs: Path) -> None:
        logs.mkdir(exist_ok=True)
        self.logs = logs
        # The environment of all processes.
        self.variables = {key: value for key, value in os.environ.items() if is_inherited(key)}
        self.processes: list[Process] = []
        self.tasks: set[asyncio.Task[None]] = set()
        self._outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def run(self, main: Coroutine[None, None, None]) -> None:
        """Runs until `main` returns, a task fails or a signal arrives. Then it stops all tasks and processes."""

        async def run_to_end() -> None:
            await main
            self._end()

        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, self._end, Failure("interrupted"))
        self.spawn(run_to_end())
        try:
            await self._outcome
        finally:
            await self._close()

    def log_of(self, name: str) -> Path:
        return self.logs / f"{name}.log"

    async def start(
        self,
        name: str,
        command: Sequence[object],
        variables: Mapping[str, object],
        output: Output = "pipe",
        source: BinaryIO | None = None,
    ) -> Process:
        """The standard input of the process is the file `source`, or else a pipe."""
        log, words = self.log_of(name), [str(word) for word in command]
        with log.open("a") as errors:
            print(f"== {time.strftime('%H:%M:%S', time.gmtime())}", *words, file=errors, flush=True)
            offset = errors.tell()
            targets = {"pipe": asyncio.subprocess.PIPE, "log": errors.fileno(), "discard": asyncio.subprocess.DEVNULL}
            child = await asyncio.create_subprocess_exec(
                *words,
                stdin=asyncio.subprocess.PIPE if source is None else source,
                stdout=targets[output] if isinstance(output, str) else output,
                stderr=errors,
                env=self.variables | {key: str(value) for key, value in variables.items()},
                limit=64 << 20,
            )
        process = Process(name, words, child, log, offset)
        self.processes = [*(other for other in self.processes if other.is_running), process]
        return process

    def spawn(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self.tasks.remove(task)
        if not task.cancelled() and (error := task.exception()):
            self._end(error)

    def _end(self, error: BaseException | None = None) -> None:
        if self._outcome.done():
            return
        if error:
            self._outcome.set_exception(error)
        else:
            self._outcome.set_result(None)

    async def _close(self) -> None:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        for process in self.processes:
            if process.is_fixture:
                process.stdin.close()
            else:
                process.kill(signal.SIGKILL)
        await asyncio.gather(*(process.wait() for process in self.processes))
