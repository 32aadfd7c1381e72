"""Durable counters: a replicated service on a log."""

from __future__ import annotations

import asyncio

import inkfast
from inkfast import aio
from inkfast.testing import Cluster

# How many counters a snapshot writes before it releases the lock.
SNAPSHOT_CHUNK = 100


class Leader:
    """The instance that serves clients. Its methods can be called concurrently."""

    def __init__(self, log: aio.Log, writer: aio.LogWriter, counters: dict[str, int]) -> None:
        self.log = log
        self.writer = writer
        # Includes changes that are not confirmed yet.
        self.counters = counters
        self.lock = asyncio.Lock()

    @classmethod
    async def elect(cls, log: aio.Log, address: bytes) -> Leader:
        """Waits until this instance is the leader, and replays the log."""
        writer = await log.campaign(address, lease=30)
        return cls(log, writer, await replay(log, writer.start))

    async def add(self, name: str, amount: int) -> int:
        """Adds to a counter, and returns the new value once it is durable."""
        async with self.lock:
            value = self.counters.get(name, 0) + amount
            # Log the result, in execution order.
            append = await self.writer.submit_commands([change(name, value)])
            self.counters[name] = value
        await append
        return value

    async def get(self, name: str) -> int | None:
        """Returns the current value of a counter, as a linearizable read."""
        value = self.counters.get(name)
        await self.writer.ensure_linearizable()
        return value

    async def snapshot(self) -> None:
        """Appends all counters again without blocking updates for long, and trims the earlier records."""
        # A trim deletes only whole segments, so the snapshot starts a new one.
        begin = await self.log.roll()
        names = list(self.counters)
        for index in range(0, len(names), SNAPSHOT_CHUNK):
            async with self.lock:
                chunk = names[index : index + SNAPSHOT_CHUNK]
                await self.writer.submit_commands(change(name, self.counters[name]) for name in chunk)
        await self.writer.ensure_linearizable()
        await self.log.trim(begin)


async def replay(log: aio.Log, end: int) -> dict[str, int]:
    """Computes the counters from the records before the new writer's."""
    counters: dict[str, int] = {}
    records = log.read(end=end)
    while True:
        try:
            async for record in records:
                counters.update(map(parse, record.commands()))
            return counters
        except inkfast.Trimmed:
            # The previous leader trimmed the log concurrently. The remaining records hold the full state.
            counters, records = {}, log.read(end=end)
        except inkfast.Error as error:
            if not error.retryable:
                raise


def change(name: str, value: int) -> bytes:
    return f"{name}={value}".encode()


def parse(command: bytes) -> tuple[str, int]:
    name, _, value = command.decode().rpartition("=")
    return name, int(value)


async def main(cluster: Cluster) -> None:
    async with await aio.connect(cluster.config) as one, await aio.connect(cluster.config) as other:
        log = one.log("counters")
        first = await Leader.elect(log, b"10.0.0.1:8080")
        standby = asyncio.create_task(Leader.elect(other.log("counters"), b"10.0.0.2:8080"))
        for _ in range(20):
            await asyncio.gather(*(first.add("visits", 1) for _ in range(100)))
            await first.snapshot()
        assert (await log.info()).first > 0, "the snapshots have replaced the first records"

        # The first leader shuts down. If it crashed instead, the standby would wait for its lease to expire.
        await first.writer.close()
        second = await standby
        await second.add("visits", 1)
        try:
            await first.get("visits")
        except inkfast.Error:
            print("the first leader serves nothing any more")
        print(f"the second leader has counted {await second.get('visits')} visits")
        await second.writer.close()


if __name__ == "__main__":
    with Cluster() as cluster:
        asyncio.run(main(cluster))
