"""The logs whose segments make the cluster large. Each written segment has one record."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from launcher.processes import DEADLINE
from script import note

import inkfast
import inkfast.aio

from .cluster import LONG_DEADLINE

SEGMENTS_PER_LOG = 100
RECORD_BYTES = 1024
TENANTS = 10
LOGS_IN_FLIGHT = 250
# Only the logs of the first tenant get a policy that deletes records.
EXPIRING_PREFIX = "tenant-0/"


def log_name(number: int) -> str:
    return f"tenant-{number % TENANTS}/log-{number}"


def record_at(log: inkfast.aio.Log, position: int) -> bytes:
    return f"{log.name} {position}".encode().ljust(RECORD_BYTES)


async def sum_over_logs(config: Path, numbers: range, visit: Callable[[inkfast.aio.Log], Awaitable[int]]) -> int:
    """Visits the logs with these numbers concurrently, and adds up the results."""
    remaining = iter(numbers)

    async def work(client: inkfast.aio.Client) -> int:
        total = 0
        for number in remaining:
            total += await visit(client.log(log_name(number)))
        return total

    # This client saturates the machine, so it must not take a slow server for a failed one.
    async with await inkfast.aio.connect(config, add_deadline=60, metastore_deadline=DEADLINE) as client:
        return sum(await asyncio.gather(*(work(client) for _ in range(LOGS_IN_FLIGHT))))


async def fill(config: Path, numbers: range, record_count: int) -> int:
    """Adds segments until each of these logs has this many records. Returns how many it has added."""

    async def fill_log(log: inkfast.aio.Log) -> int:
        try:
            start = await log.end()
        except inkfast.NotFound:
            start = 0
        end = start
        deadline = time.monotonic() + LONG_DEADLINE
        while end < record_count:
            try:
                async with await log.take_over() as writer:
                    end = await writer.flush()
                    if end < record_count:
                        await writer.append(record_at(log, end))
                        end += 1
            except (inkfast.Unavailable, inkfast.UnknownOutcome) as error:
                if time.monotonic() > deadline:
                    raise
                note(f"repeating a segment of {log.name}: {error}")
                await asyncio.sleep(1)
        return end - start

    return await sum_over_logs(config, numbers, fill_log)


async def count_existing(config: Path, numbers: range) -> int:
    async def count(log: inkfast.aio.Log) -> int:
        try:
            await log.first()
        except inkfast.NotFound:
            return 0
        return 1

    return await sum_over_logs(config, numbers, count)


async def expiring_segments(config: Path, log_count: int) -> int:
    """Returns how many segments the first tenant has, apart from the last one of each log."""

    async def count(log: inkfast.aio.Log) -> int:
        return (await log.info()).segments - 1

    return await sum_over_logs(config, range(0, log_count, TENANTS), count)


async def verify(config: Path, numbers: range, record_count: int) -> int:
    """Checks that these logs have all records that have not expired, and returns their number."""

    async def verify_log(log: inkfast.aio.Log) -> int:
        first = await log.first() if log.name.startswith(EXPIRING_PREFIX) else 0
        expected = [record_at(log, position) for position in range(first, record_count)]
        if [record.data async for record in log.read(first)] != expected:
            raise RuntimeError(f"log {log.name} has other records than were written")
        return len(expected)

    return await sum_over_logs(config, numbers, verify_log)
