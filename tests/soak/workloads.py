"""The applications. They follow client/docs/guide.md, and report all that they are told to the checker."""

import asyncio
import json
import re
import time

from launcher.processes import Failure, Process, is_set_within, require, until, within

from .access import Identity, Permissions
from .checker import Cursor, History, Record
from .clients import LANGUAGES, Client, Code, Command, Context, Driver, Language
from .cluster import SoakCluster
from .progress import report

# The mean time between two bursts of a busy writer, in seconds.
PERIOD = 0.4


def note_takeover(log: History, line: str) -> int:
    """Notes the takeover that `inkfast log write` has printed, and returns its epoch."""
    if not (match := re.match(r"log \S+ epoch (\d+) position (\d+)", line)):
        raise Failure(f"log write {log.name} printed {line!r}")
    log.took_over(int(match[1]), int(match[2]))
    return int(match[1])


def note_json(log: History, reader: str, expected: int, line: str) -> None:
    """Notes a record that `inkfast log read` or `tail` has printed."""
    record = json.loads(line)
    log.read(reader, expected, record["position"], record["text"].removesuffix("\n"))


def note_words(log: History, reader: str, start: int, words: list[str]) -> None:
    """Notes the records that a driver has printed."""
    for expected, word in enumerate(words, start):
        position, text = word.split(":", 1)
        log.read(reader, expected, int(position), text)


async def read_range(cluster: SoakCluster, log: History, reader: str, positions: range, *options: object) -> None:
    """Requires that `inkfast log read` with these options prints the records at these positions."""
    lines = (await cluster.run("log", "read", log.name, "--json", *options)).splitlines()
    for position, line in enumerate(lines, positions.start):
        note_json(log, reader, position, line)
    log.require(
        len(lines) == len(positions), f"has the positions in {positions}, but {reader} has {len(lines)} records"
    )


class Writer(Driver):
    def __init__(self, context: Context, role: str, language: Language, log: History) -> None:
        super().__init__(context, role, language, {log.name: ["write"]})
        self.log, self.epoch = log, -1

    async def took_over(self, start: str) -> None:
        self.epoch = int((await self.call("epoch w")).words[0])
        self.log.took_over(self.epoch, int(start))

    async def append(self, count: int, size: int, task: int = 0) -> bool:
        """Appends a burst, and returns whether all of it was confirmed."""
        burst, prefix = self.log.submit(self.epoch, self.random.randbytes(size // 2).hex(), count, task)
        words = (await self.call(f"burst w {prefix} {count}")).words
        results = [(int(position), int(code)) for position, code in (word.split(":") for word in words)]
        for offset in range(len(results), count):
            self.log.refuse(Record(burst, offset))
        unknown = []
        for offset, (position, code) in enumerate(results):
            if code == Code.OK:
                self.log.confirm(Record(burst, offset), position)
            elif code == Code.UNKNOWN:
                unknown.append((Record(burst, offset), position))
            else:
                self.log.refuse(Record(burst, offset))
        if unknown:
            await self._look_up(*self.random.choice(unknown))
        return [code for _, code in results] == [Code.OK] * count

    async def _look_up(self, record: Record, position: int) -> None:
        match (await self.call(f"outcome {self.log.name} w {position}")).words:
            case ["in_log"]:
                self.log.confirm(record, position)
            case ["not_in_log"]:
                self.log.refuse(record)

    async def close(self) -> bool:
        return (await self.call("close w", Code.FENCED, Code.UNKNOWN, Code.WRITER_ENDED, Code.SEALED)).is_ok


class BusyWriter(Writer):
    """An instance of a service: a standby until it wins a campaign, and then the leader until an append fails."""

    def __init__(self, context: Context, language: Language, log: History, count: int, size: int) -> None:
        super().__init__(context, f"busy-{log.name}", language, log)
        self.mean_count, self.mean_size = count, size
        self.appending = asyncio.Event()

    async def work(self) -> None:
        while True:
            # A standby may wait for the whole run. `watch_progress` has the deadline.
            command = f"campaign w {self.log.name} {self.name}"
            response = await self.call(command, Code.FENCED, Code.SEALED, has_deadline=False)
            if response.code == Code.SEALED:
                return
            if response.is_ok:
                await self.took_over(response.words[0])
                while await self._append_burst():
                    await asyncio.sleep(self.random.uniform(0, 2 * PERIOD))
                await self.close()

    async def _append_burst(self) -> bool:
        self.appending.set()
        try:
            count, size = (self.random.randint(1, 2 * mean) for mean in (self.mean_count, self.mean_size))
            return await self.append(count, size)
        finally:
            self.appending.clear()


class IdleWriter(Writer):
    """Appends one record now and then, so that operations meet an open ledger without traffic."""

    async def work(self) -> None:
        while True:
            response = await self.call(f"take w {self.log.name}", Code.FENCED)
            if not response.is_ok:
                continue
            await self.took_over(response.words[0])
            while await self.append(1, 20):
                if self.context.ending.is_set():
                    return
                await is_set_within(self.context.ending, self.random.uniform(1, 90))
            await self.close()


class CommandWriter(Command):
    """Writes with `inkfast log write`."""

    def __init__(self, context: Context, log: History) -> None:
        super().__init__(context, "write-command", {log.name: ["write"]})
        self.log = log

    async def run(self) -> None:
        while not self.context.ending.is_set():
            process = await self.start("log", "write", self.log.name, "--confirmations", "--segment-bytes", 10_000)
            if line := await within(f"the takeover by {self.name}", process.receive()):
                await self._write(process, note_takeover(self.log, line))
            process.stdin.close()
            require(await process.wait() in (0, 1) or process.was_stopped, process.describe_exit())
            await is_set_within(self.context.ending, 1)

    async def _write(self, process: Process, epoch: int) -> None:
        while not await is_set_within(self.context.ending, 2 * PERIOD):
            burst, prefix = self.log.submit(epoch, self.random.randbytes(50).hex(), 1)
            process.send(f"{prefix}0")
            if not (line := await within(f"an append by {self.name}", process.receive())):
                return
            self.log.confirm(Record(burst, 0), int(line.removeprefix("confirmed ")))


class Consumer(Driver):
    """Reads a log up to its seal, and commits its cursor from time to time."""

    def __init__(self, context: Context, language: Language, log: History, role: str = "consumer") -> None:
        super().__init__(context, role, language, {log.name: ["read"]})
        self.log, self.position = log, 0
        self.cursor = log.cursors[self.name] = Cursor()

    async def work(self) -> None:
        while True:
            response = await self.call(f"consumer c {self.log.name} {self.name} beginning")
            if response.is_ok:
                self.position = int(response.words[0])
                self.log.resumes_at(self.name, self.position)
                if await self._consume():
                    return

    async def _consume(self) -> bool:
        """Returns True at the seal, and False if the cursor was moved."""
        opened = time.monotonic()
        while (response := await self.call("next c", Code.LOST)).words != ["-"]:
            if response.code == Code.LOST:
                await self._skip_gap()
                continue
            note_words(self.log, self.name, self.position, response.words)
            self.position += len(response.words)
            if self.random.random() < self.commit_chance():
                self.cursor.requested = max(self.cursor.requested, self.position)
                asked = time.monotonic()
                response = await self.call("commit c", Code.CURSOR_MOVED)
                if response.code == Code.CURSOR_MOVED:
                    self.log.cursor_moved(self.name, opened)
                    return False
                if response.is_ok:
                    self.log.committed(self.name, self.position, asked)
        return True

    def commit_chance(self) -> float:
        """Returns the probability of a commit after a record."""
        return 0.05

    async def _skip_gap(self) -> None:
        """The operator has accepted only the gap that the restore of the whole cluster has left."""
        gap = self.log.gap
        if gap is None or self.position != gap.start:
            raise Failure(f"log {self.log.name}: {self.name} got Lost at {self.position}, but the gap is {gap}")
        response = await self.call(f"seek c {gap.stop}")
        self.log.require(response.is_ok, f"{self.name} cannot skip the gap: {response}")
        self.position = gap.stop


class LateConsumer(Consumer):
    """Starts only when it is `backlog` records behind, and must then catch up while the writers continue."""

    def __init__(self, context: Context, language: Language, log: History, backlog: int) -> None:
        super().__init__(context, language, log, "late-consumer")
        self.backlog = backlog
        self.has_caught_up = False
        # The seconds that each catch-up took.
        self.catch_ups: list[float] = []

    @property
    def lag(self) -> int:
        return self.log.confirmed_end - self.position

    def commit_chance(self) -> float:
        """On a busy machine, the usual number of commits takes most of the time that a catch-up needs for reads."""
        if self.lag > 20:
            return 0.005
        return super().commit_chance()

    async def before_start(self) -> None:
        self.has_caught_up = False
        # `watch_progress` has the deadline. At the end of the run, the cursor must no longer hold back retention.
        while self.lag < self.backlog:
            if await is_set_within(self.context.ending, 0.5):
                return
        self.context.cluster.supervisor.spawn(self._await_catch_up())

    async def _await_catch_up(self) -> None:
        lag = self.lag
        started = time.monotonic()
        await until(f"the catch-up of {self.name} from {lag} positions behind", lambda: self.lag <= 0)
        self.catch_ups.append(time.monotonic() - started)
        self.has_caught_up = True
        report(f"  {self.name} has caught up from {lag} positions behind in {self.catch_ups[-1]:.1f} s")


class Tail(Command):
    """Follows a log up to its seal with `inkfast log tail`."""

    def __init__(self, context: Context, log: History) -> None:
        super().__init__(context, f"tail-{log.name}", {log.name: ["read"]})
        self.log, self.position = log, 0

    async def run(self) -> None:
        cluster = self.context.cluster
        while True:
            process = await self.start("log", "tail", self.log.name, "--json", "--from", self.position)
            while line := await within(f"position {self.position} for {self.name}", process.receive()):
                note_json(self.log, self.name, self.position, line)
                self.position += 1
            if await process.wait() == 0:
                require(self.context.ending.is_set(), f"before the seal, {process.describe_exit()}")
                return
            require(process.child.returncode == 1 or process.was_stopped, process.describe_exit())
            # It may have fallen behind the retention policy.
            first = (await cluster.query("log", "show", self.log.name))["first"]
            self.log.starts_at(first)
            self.position = max(self.position, first)


class Reader(Driver):
    """Reads and tails short ranges of any log, and observes how far retention has trimmed it."""

    def __init__(self, context: Context, language: Language, logs: list[History]) -> None:
        super().__init__(context, "reader", language, {log.name: ["read"] for log in logs})
        self.logs = logs
        # When the reader sent its last request that the metastore has responded to.
        self.reached_metastore = 0.0

    async def work(self) -> None:
        while not await is_set_within(self.context.ending, 2):
            log = self.random.choice(self.logs)
            asked = time.monotonic()
            if (info := await self.call(f"info {log.name}")).is_ok:
                self.reached_metastore = asked
                first, end = map(int, info.words[:2])
                log.starts_at(first)
                await self._read(log, self.random.randint(first, end), self.random.randint(1, 30))

    async def _read(self, log: History, start: int, count: int) -> None:
        if self.random.random() < 0.5:
            command, least = f"tail {log.name} {start} {count}", count
        else:
            # A read may lag behind the writer, but not behind a takeover.
            command, least = f"read {log.name} {start} {start + count}", max(log.takeovers.values()) - start
        response = await self.call(command, Code.TRIMMED)
        if response.code == Code.TRIMMED:
            log.starts_at(max(start + 1, int(response.words[0])))
        elif response.is_ok:
            note_words(log, self.name, start, response.words)
            require(min(least, count) <= len(response.words) <= count, f"`{command}`: {len(response.words)} records")


class Intruder(Driver):
    """Keeps trying commands for which its identity has no permission."""

    def __init__(
        self,
        context: Context,
        language: Language,
        role: str,
        *,
        grants: Permissions,
        commands: list[str],
        denials: Permissions,
    ) -> None:
        super().__init__(context, f"intruder-{role}", language, grants)
        self.identity.intended_denials = denials
        self.commands = commands
        self.denied: set[str] = set()

    async def work(self) -> None:
        while not self.context.ending.is_set() or len(self.denied) < len(self.commands):
            for command in self.commands:
                response = await self.call(command, Code.DENIED)
                require(not response.is_ok, f"`{command}` succeeded for '{self.name}', which has no permission")
                if response.code == Code.DENIED:
                    self.denied.add(command)
                await is_set_within(self.context.ending, 3)


class Workloads:
    """All logs and their clients. `rate` is that of the log `bulk`, in bytes per second.

    A short run has a `scale` below 1.
    """

    def __init__(self, context: Context, rate: int, scale: float) -> None:
        self.context = context
        bulk, events, archive = History("bulk", max_bytes=16 * rate), History("events", max_age=10), History("archive")
        lines, idle = History("lines"), [History(f"idle-{language}") for language in LANGUAGES]
        self.bulk, self.events = bulk, events
        self.busy_logs = [bulk, events, archive]
        self.logs = [*self.busy_logs, lines, *idle]
        self.busy_writers = [
            *(BusyWriter(context, it, bulk, 4, int(rate * PERIOD / 4)) for it in LANGUAGES[:2]),
            *(BusyWriter(context, it, events, 5, 200) for it in LANGUAGES[1:]),
            *(BusyWriter(context, it, archive, 20, 50) for it in LANGUAGES[::2]),
        ]
        self.quiet_writers: list[Client] = [
            CommandWriter(context, lines),
            *(IdleWriter(context, "idle", language, log) for language, log in zip(LANGUAGES, idle, strict=True)),
        ]
        self.followers: list[Consumer | Tail] = [
            *(Consumer(context, *it) for it in zip(LANGUAGES, (bulk, events, events), strict=True)),
            *(Tail(context, log) for log in self.busy_logs),
        ]
        # In a long run, they miss about 40 s. At the default rate, that is 20 MiB of the log `bulk`, which is more than
        # its policy keeps, and more than a bookie pushes to a tail.
        self.late_consumers = [
            LateConsumer(context, "rust", bulk, backlog=int(400 * max(0.25, scale))),
            LateConsumer(context, "python", events, backlog=int(500 * max(0.25, scale))),
        ]
        self.readers = [Reader(context, language, self.busy_logs) for language in LANGUAGES]
        self.stranger = Intruder(
            context,
            "python",
            "stranger",
            grants={"other-*": ["write"]},
            commands=["read archive - -", "tail archive 0 1", "consumer c bulk stolen beginning", "take w archive"],
            denials={"archive": ["read", "write"], "bulk": ["read"]},
        )
        deleting_writer = Intruder(
            context,
            "rust",
            "writer",
            grants={"archive": ["write"], "lines": ["write"]},
            commands=["retain archive - 1", "trim archive 999999999", "delete lines"],
            denials={"archive": ["delete"], "lines": ["delete"]},
        )
        self.intruders = [self.stranger, deleting_writer]

    def identities(self) -> list[Identity]:
        clients = [*self.busy_writers, *self.quiet_writers, *self.followers, *self.late_consumers]
        clients += [*self.readers, *self.intruders]
        return [identity for client in clients for identity in client.identities()]

    async def set_up(self) -> None:
        """Creates the logs with their cursors and retention policies."""
        run = self.context.cluster.run
        for log in self.busy_logs:
            note_takeover(log, await run("log", "write", log.name))
            for cursor in log.cursors:
                await run("log", "cursors", log.name, "--set", cursor, 0)
        await self.set_policies()

    async def set_policies(self) -> None:
        """No archiver runs before the upgrade, so a policy that waits for one would delete nothing until then."""
        cluster = self.context.cluster
        options = ["--yes", "--archived-by", "archiver"] if cluster.is_upgraded else ["--yes"]
        for log in self.busy_logs:
            if log.max_age:
                await cluster.run("log", "retain", log.name, "--age", f"{log.max_age}s", *options)
            if log.max_bytes:
                await cluster.run("log", "retain", log.name, "--bytes", f"{log.max_bytes}B", *options)

    async def watch_progress(self) -> None:
        """Returns when each busy log has confirmed a record after the last operation."""
        while not await is_set_within(self.context.ending, 5):
            await self.await_confirmations(self.busy_logs)
        await self.await_confirmations(self.busy_logs)

    async def await_late_consumers(self) -> None:
        await until("a catch-up of each late consumer", lambda: all(it.catch_ups for it in self.late_consumers))

    async def await_confirmations(self, logs: list[History]) -> None:
        async def grows(log: History, count: int) -> None:
            await until(f"a confirmation on log {log.name}", lambda: log.confirmations > count)

        await asyncio.gather(*(grows(log, log.confirmations) for log in logs))
