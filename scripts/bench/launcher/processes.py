"""Child processes and background tasks, the first failure of which ends the run."""

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

# The limit of every wait, in seconds. It detects hangs, and is far above what a busy machine needs.
DEADLINE = 300


class Failure(Exception):
    """A check has failed."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


async def first_of(futures: Collection[asyncio.Future[T]], seconds: float) -> asyncio.Future[T] | None:
    """Returns the first future to finish in time, and cancels the others.

    Before Python 3.12, `asyncio.wait_for` can swallow a cancellation.
    """
    try:
        done, _ = await asyncio.wait(futures, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        return next(iter(done), None)
    finally:
        for future in futures:
            future.cancel()


async def within(what: str, awaitable: Awaitable[T]) -> T:
    if done := await first_of([asyncio.ensure_future(awaitable)], DEADLINE):
        return done.result()
    raise Failure(f"timed out after {DEADLINE} s: {what}")


async def until(what: str, condition: Callable[[], object]) -> None:
    """Polls for a state that no event announces."""
    deadline = time.monotonic() + DEADLINE
    while not condition():
        require(time.monotonic() < deadline, f"timed out after {DEADLINE} s: {what}")
        await asyncio.sleep(0.1)


async def for_each(items: Iterable[T], action: Callable[[T], Awaitable[None]]) -> None:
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

    def __init__(self, name: str, child: asyncio.subprocess.Process, log: Path, log_offset: int) -> None:
        assert child.stdin and child.stdout
        self.name, self.child, self.log = name, child, log
        self.stdin, self.stdout = child.stdin, child.stdout
        self.log_offset = log_offset
        self.was_stopped = False
        # A fixture is not part of the product, so its resources have no limit. It exits at the end of its input, after
        # it has stopped its own children.
        self.is_fixture = False

    @property
    def is_running(self) -> bool:
        return self.child.returncode is None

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
        logs.mkdir()
        self.logs = logs
        # The environment of all processes.
        self.variables = {key: value for key, value in os.environ.items() if is_inherited(key)}
        self.processes: list[Process] = []
        self.tasks: set[asyncio.Task[None]] = set()
        self.outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def log_of(self, name: str) -> Path:
        return self.logs / f"{name}.log"

    async def start(self, name: str, command: Sequence[object], variables: Mapping[str, object]) -> Process:
        log, words = self.log_of(name), [str(word) for word in command]
        with log.open("a") as errors:
            print(f"== {time.strftime('%H:%M:%S', time.gmtime())}", *words, file=errors, flush=True)
            offset = errors.tell()
            child = await asyncio.create_subprocess_exec(
                *words,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=errors,
                env=self.variables | {key: str(value) for key, value in variables.items()},
                limit=64 << 20,
            )
        process = Process(name, child, log, offset)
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
            self.end(error)

    def end(self, error: BaseException | None = None) -> None:
        if self.outcome.done():
            return
        if error:
            self.outcome.set_exception(error)
        else:
            self.outcome.set_result(None)

    async def close(self) -> None:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        for process in self.processes:
            if process.is_fixture:
                process.stdin.close()
            else:
                process.kill(signal.SIGKILL)
        await asyncio.gather(*(process.wait() for process in self.processes))
