"""Measures appends and reads on a new log of the cluster that INKFAST_CONFIG names."""

import argparse
import asyncio
import os
import statistics
import time
import uuid
from array import array
from collections import deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import inkfast
from inkfast import aio


def append(log: inkfast.Log, record: bytes, window: int, seconds: float) -> None:
    in_flight: deque[tuple[float, inkfast.Append]] = deque()
    latencies, clock = array("d"), time.perf_counter
    with log.take_over() as writer:
        begin = now = clock()
        while now < begin + seconds or in_flight:
            if now < begin + seconds:
                in_flight.append((now, writer.submit(record)))
                if len(in_flight) < window:
                    now = clock()
                    continue
            sent, oldest = in_flight.popleft()
            oldest.result()
            now = clock()
            latencies.append(now - sent)
    report(latencies, now - begin)


def append_from_threads(log: inkfast.Log, record: bytes, threads: int, seconds: float) -> None:
    latencies, clock = array("d"), time.perf_counter

    def handle_requests() -> None:
        while (sent := clock()) < begin + seconds:
            writer.append(record)
            latencies.append(clock() - sent)

    with log.take_over() as writer, ThreadPoolExecutor(threads) as pool:
        begin = clock()
        for handler in [pool.submit(handle_requests) for _ in range(threads)]:
            handler.result()
        report(latencies, clock() - begin)


async def append_from_tasks(name: str, record: bytes, tasks: int, seconds: float) -> None:
    latencies, clock = array("d"), time.perf_counter

    async def handle_requests() -> None:
        while (sent := clock()) < begin + seconds:
            await writer.append(record)
            latencies.append(clock() - sent)

    async with await aio.connect() as client, await client.log(name).take_over() as writer:
        begin = clock()
        await asyncio.gather(*(handle_requests() for _ in range(tasks)))
        report(latencies, clock() - begin)


def report(latencies: Sequence[float], seconds: float) -> None:
    print(f"entries/s {len(latencies) / seconds:.0f}")
    print(f"p50_ms {statistics.median(latencies) * 1000:.3f}", flush=True)


def read(log: inkfast.Log) -> None:
    begin = time.perf_counter()
    count = sum(1 for _ in log.read())
    print(f"read/s {count / (time.perf_counter() - begin):.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("record_bytes", type=int, help="the size of each record")
    parser.add_argument("window", type=int, help="the number of records in flight")
    parser.add_argument("seconds", type=float, help="how long to append")
    callers = "makes each record in flight that of a thread or an asyncio task, which waits for its confirmation"
    parser.add_argument("callers", nargs="?", choices=["threads", "tasks"], help=callers)
    arguments = parser.parse_args()
    if arguments.record_bytes < 0 or arguments.window < 1 or not arguments.seconds > 0:
        parser.error("the size must not be negative, and the window and the duration must be positive")
    with inkfast.connect() as client:
        log = client.log(f"bench-python-{uuid.uuid4().hex}")
        load = (os.urandom(arguments.record_bytes), arguments.window, arguments.seconds)
        if arguments.callers == "tasks":
            asyncio.run(append_from_tasks(log.name, *load))
        else:
            (append_from_threads if arguments.callers else append)(log, *load)
        read(log)
        log.delete()


if __name__ == "__main__":
    main()
