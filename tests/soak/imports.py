"""Imports of files with `inkfast log write`, one of them over a limited link."""

import asyncio
import time

from launcher.processes import DEADLINE, Process, require, within

from . import network
from .checker import History, Record
from .clients import Client, Context
from .progress import report
from .workloads import note_takeover

# The size of a line, without its numbers.
LINE_BYTES = 2048
# Each record crosses the link once for each replica, and is confirmed after two.
REPLICAS = 3
ACK_QUORUM = 2


class Importer(Client):
    """Appends a file of about `size` bytes to its log, whenever an operator asks for that."""

    host = network.CLIENT_HOST

    def __init__(self, context: Context, log: History, size: int) -> None:
        super().__init__(context, f"writer-{log.name}", {log.name: ["write"]})
        self.log = log
        self.lines = max(1, size // LINE_BYTES)

    async def set_up(self) -> None:
        """Creates the log. Its policy waits for the archiver, so this needs upgraded servers."""
        run = self.context.cluster.run
        note_takeover(self.log, await run("log", "write", self.log.name))
        if self.log.max_age:
            options = ["--age", f"{self.log.max_age}s", "--archived-by", "archiver", "--yes"]
            await run("log", "retain", self.log.name, *options)

    async def run(self) -> None:
        """Imports one file. If a fault of the servers ends the command, another one imports the remaining lines."""
        deadline = time.monotonic() + DEADLINE
        remaining = self.lines
        while remaining := remaining - await self._write(remaining):
            assert self.process
            self.log.require(time.monotonic() < deadline, f"the import keeps failing: {self.process.describe_exit()}")
            report(f"  repeating the import of {remaining} lines: {self.process.last_words()[-300:]}")
            await asyncio.sleep(2)
        self.log.starts_at((await self.context.cluster.query("log", "show", self.log.name))["first"])

    async def _write(self, count: int) -> int:
        """Runs the command on a file with this many lines, and returns how many were confirmed."""
        payload = self.random.randbytes(LINE_BYTES // 2).hex()
        started = time.monotonic()
        process = await self._start(self.log.next_prefix(payload), count)
        confirmed = 0
        if line := await within(f"the takeover by {self.name}", process.receive()):
            burst, _ = self.log.submit(note_takeover(self.log, line), payload, count, submitted=started)
            for line in (await process.output()).splitlines():
                self.log.confirm(Record(burst, confirmed), int(line.removeprefix("confirmed ")))
                confirmed += 1
        status = await process.wait()
        require(status in (0, 1), process.describe_exit())
        self.log.require(status == 1 or confirmed == count, f"the import has confirmed {confirmed} of {count} lines")
        return confirmed

    async def _start(self, prefix: str, count: int) -> Process:
        cluster = self.context.cluster
        file = cluster.home / f"{self.log.name}.txt"
        file.write_text("".join(f"{prefix}{offset}\n" for offset in range(count)))
        command: list[object] = ["sh", "-c", 'exec "$@" <"$0"', file]
        command += [cluster.inkfast, "log", "write", self.log.name, "--confirmations"]
        variables = {"INKFAST_CONFIG": cluster.config(self.name), "SOAK_HOST": self.host}
        self.process = await cluster.supervisor.start(self.name, command, variables)
        return self.process


class SlowImporter(Importer):
    """client/docs/guide.md, "Slow links". It needs a cluster without faults."""

    host = network.LIMITED_HOST

    async def run(self) -> None:
        if not network.can_partition():
            report("  skipped: the limit of the link, which needs a network namespace and `tc`")
            await super().run()
            return

        deadline = time.monotonic() + DEADLINE
        while not await self._try_import():
            self.log.require(time.monotonic() < deadline, "the takeover keeps failing on the limited link")
            await asyncio.sleep(2)

    async def _try_import(self) -> bool:
        """Returns False if the takeover fails, as a request can on a busy machine. After that, nothing may fail."""
        takeovers = len(self.log.takeovers)
        sent_before = network.sent_over_limited_link()
        started = time.monotonic()
        confirmed = await self._write(self.lines)
        assert self.process
        if len(self.log.takeovers) == takeovers:
            report(f"  repeating the takeover: {self.process.last_words()[-300:]}")
            return False
        self.log.require(self.process.child.returncode == 0, f"on the limited link, {self.process.describe_exit()}")
        sent = network.sent_over_limited_link() - sent_before
        self._check_rate(confirmed * LINE_BYTES, sent, time.monotonic() - started)
        return True

    def _check_rate(self, size: int, sent: int, seconds: float) -> None:
        """Three replicas of 4 MiB need 20 s at 5 Mbit/s.

        The import may take twice as long, and 10 s more for its start, its takeover and its close on a busy machine.
        """
        summary = f"{size} bytes took {seconds:.1f} s, and the link carried {sent * 8 / seconds / 1e6:.1f} Mbit/s"
        report(f"  {summary}")
        self.log.require(sent >= ACK_QUORUM * size, f"the import has bypassed the link: {summary}")
        self.log.require(sent <= 1.1 * network.LINK_RATE * seconds, f"the link has no limit: {summary}")
        ideal_seconds = REPLICAS * size / network.LINK_RATE
        self.log.require(seconds <= 2 * ideal_seconds + 10, f"the import is slower than its link: {summary}")


class Imports:
    """`rate` is that of the log `bulk`, in bytes per second. A short run has a `scale` below 1."""

    def __init__(self, context: Context, rate: int, scale: float) -> None:
        self.fast = Importer(context, History("import", max_age=120), 32 * rate)
        self.slow = SlowImporter(context, History("slow-import"), int(max(0.1, scale) * (4 << 20)))
        self.importers = [self.fast, self.slow]
        self.logs = [importer.log for importer in self.importers]
