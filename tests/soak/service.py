"""A service that keeps one log per tenant, in one process. After each start, it takes over and replays all at once."""

import asyncio
import itertools
import time

from launcher.processes import Failure, is_set_within

from .checker import History
from .clients import Code, Context, Driver, Response, parse_response
from .workloads import Consumer, Writer, note_words

# Tenants keep their records for about this many seconds, by a policy or by snapshots.
KEPT = 120
MOST_TASKS = 16


class Session(Driver):
    """A workload that runs in the service's process and with its certificate, concurrently with all others."""

    service: Service
    log: History

    async def call(self, command: str, *expected: Code, has_deadline: bool = True) -> Response:
        # The last record of a quiet tenant is followed by none until the seal.
        has_deadline &= command != "next c"
        return await self.service.call(f"{self.log.name} {command}", *expected, has_deadline=has_deadline)


class TenantConsumer(Session, Consumer):
    def __init__(self, service: Service, log: History) -> None:
        super().__init__(service.context, "python", log)
        self.service = service


class Tenant(Session, Writer):
    """Handles waves of concurrent requests, with a mean of `period` seconds between them."""

    def __init__(self, service: Service, log: History, period: float) -> None:
        super().__init__(service.context, log.name, "python", log)
        self.service, self.period = service, period
        self.has_replayed = asyncio.Event()
        # The positions of the records that the first replay has loaded after the restore of the whole cluster.
        self.restored_state: list[int] | None = None

    async def work(self) -> None:
        while True:
            response = await self.call(f"take w {self.log.name}", Code.FENCED)
            if not response.is_ok:
                continue
            await self.took_over(response.words[0])
            is_writing = await self._replay(int(response.words[0])) and await self._wave()
            while is_writing and not await is_set_within(self.context.ending, self.random.uniform(0, 2 * self.period)):
                is_writing = await self._wave()
            if await self.close() and is_writing:
                return

    async def _replay(self, end: int) -> bool:
        """Returns False if the writer has ended."""
        gap = self.log.gap
        state: list[int] = []
        start = 0
        while start < end:
            # A driver prints no records if its read fails, so the records before the gap need a read of their own.
            stop = gap.start if gap and start < gap.start else end
            response = await self.call(f"replay w {start} {stop}", Code.TRIMMED, Code.FENCED, Code.LOST)
            if response.code == Code.FENCED:
                return False
            if response.code == Code.TRIMMED:
                start = int(response.words[0])
                self.log.starts_at(start)
                state.clear()
            elif response.code == Code.LOST:
                if gap is None or start != gap.start:
                    raise Failure(f"log {self.log.name}: a replay from {start} got Lost, but the gap is {gap}")
                start = gap.stop
            elif response.is_ok:
                self.log.require(gap is None or start != gap.start, "a replay has passed the gap without Lost")
                note_words(self.log, self.name, start, response.words)
                state += range(start, start + len(response.words))
                start += len(response.words)
                self.log.require(start == stop, f"a replay ended at {start}, not at {stop}")
        if gap and self.restored_state is None:
            self.restored_state = state
        self.has_replayed.set()
        return True

    async def _wave(self) -> bool:
        # Most records have some dozen bytes, and a few up to 160 KiB.
        sizes = [int(20 * 8192 ** self.random.random() ** 8) for _ in range(self.random.randint(1, MOST_TASKS))]
        appends = (self.append(self.random.randint(1, 3), size, task) for task, size in enumerate(sizes))
        if not all(await asyncio.gather(*appends)):
            return False
        # The first snapshot is due at once, so that even a short run restores some.
        is_due = self.random.random() < max(0.05, self.period / KEPT) or not self.log.snapshot
        return await self._snapshot() if is_due and self.service.is_archived and not self.log.max_age else True

    async def _snapshot(self) -> bool:
        """Follows client/docs/replicated-service.md."""
        roll = await self.call(f"roll {self.log.name}")
        if not roll.is_ok:
            return True
        if not await self.append(2, 16 << 10):
            return False
        if not (await self.call("linearize w", Code.FENCED, Code.UNKNOWN, Code.WRITER_ENDED)).is_ok:
            return False
        self.log.snapshot = int(roll.words[0])
        if (trim := await self.call(f"trim_consumed {self.log.name} {self.log.snapshot}")).is_ok:
            self.log.starts_at(int(trim.words[0]))
        return True


class Service(Driver):
    """Half of the tenants have a policy. The others take snapshots, and half of those have a consumer."""

    options = ("--concurrent",)

    def __init__(self, context: Context, count: int) -> None:
        super().__init__(context, "service", "python", {"tenant-*": ["write", "delete"]})
        self.logs = [
            History(f"tenant-aged-{n}", max_age=KEPT) if n % 2 else History(f"tenant-state-{n}") for n in range(count)
        ]
        self.tenants = [Tenant(self, log, min(KEPT, 2 * rank)) for rank, log in enumerate(self.logs, 1)]
        self.consumers = [TenantConsumer(self, log) for log in self.logs[::4]]
        self.is_archived = False
        self.has_stopped_writing = asyncio.Event()
        # The seconds from each kill until all tenants had replayed.
        self.failovers: list[float] = []
        self._numbers = itertools.count()
        self._pending: dict[int, asyncio.Future[Response | None]] | None = None

    async def set_up(self) -> None:
        run = self.context.cluster.run
        for consumer in self.consumers:
            await run("log", "write", consumer.log.name)
            await run("log", "cursors", consumer.log.name, "--set", consumer.name, 0)

    async def set_policies(self) -> None:
        """Nothing is trimmed before this, so the archive gets every record."""
        for pattern, limit in (("tenant-aged-*", ["--age", f"{KEPT}s"]), ("tenant-state-*", [])):
            options = [*limit, "--archived-by", "archiver", "--yes"]
            await self.context.cluster.run("log", "retain", "--matching", pattern, *options)
        self.is_archived = True

    async def fail_over(self) -> None:
        if not self.process:
            return
        await self.process.stop()
        since = time.monotonic()
        for tenant in self.tenants:
            tenant.has_replayed = asyncio.Event()
        for tenant in self.tenants:
            await tenant.has_replayed.wait()
        self.failovers.append(time.monotonic() - since)

    async def work(self) -> None:
        self._pending = {}
        writers = [asyncio.create_task(tenant.work()) for tenant in self.tenants]
        consumers = [asyncio.create_task(consumer.work()) for consumer in self.consumers]
        dispatcher = asyncio.create_task(self._dispatch(self._pending))

        async def write() -> None:
            await asyncio.gather(*writers)
            self.has_stopped_writing.set()

        try:
            await asyncio.gather(write(), *consumers)
        finally:
            for task in (*writers, *consumers, dispatcher):
                task.cancel()
            await asyncio.gather(*writers, *consumers, dispatcher, return_exceptions=True)

    async def _dispatch(self, pending: dict[int, asyncio.Future[Response | None]]) -> None:
        assert self.process
        while (line := await self.process.receive()) is not None:
            number, output = line.split(" ", 1)
            if not (future := pending.pop(int(number))).done():
                future.set_result(parse_response(output))
        self._pending = None
        for future in pending.values():
            if not future.done():
                future.set_result(None)

    async def request(self, command: str) -> Response | None:
        assert self.process
        if self._pending is None:
            return None
        number = next(self._numbers)
        future: asyncio.Future[Response | None] = asyncio.get_running_loop().create_future()
        self._pending[number] = future
        self.process.send(f"{number} {command}")
        return await future
