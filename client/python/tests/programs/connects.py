"""Connects repeatedly, and fails if threads or descriptors remain. Arguments: a prefix for logs, and how often."""

import asyncio
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import inkfast
import inkfast.aio

prefix, count = sys.argv[1], int(sys.argv[2])


def resources():
    return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))


def closing(name):
    with inkfast.connect() as client, client.log(name).take_over() as writer:
        writer.append(b"x")


def dropping(name):
    log = inkfast.connect().log(name)
    log.take_over(announce=b"here").append(b"x")
    next(log.tail(0))


async def closing_with_asyncio(name):
    async with await inkfast.aio.connect() as client, await client.log(name).take_over() as writer:
        await writer.append(b"x")


def connect(number):
    [closing, dropping, lambda name: asyncio.run(closing_with_asyncio(name))][number % 3](f"{prefix}-{number}")


def use_all_queues():
    """Starts what is kept for the whole process, which takes more waiting threads than there are queues."""
    with inkfast.connect() as client, ThreadPoolExecutor(20) as pool:
        for _ in range(20):
            pool.submit(client.log(prefix).created)
        wait_until(lambda: any(thread.name == "inkfast-dispatcher" for thread in threading.enumerate()))
        client.log(prefix).take_over().close()


def wait_until(condition):
    # A client's threads exit in the background, and no event reports that.
    deadline = time.monotonic() + 50
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"threads and descriptors: {resources()}")
        time.sleep(0.01)


threads, _ = resources()
use_all_queues()
# Two threads forward log messages, and one dispatches.
wait_until(lambda: resources()[0] == threads + 3)
before = resources()
with ThreadPoolExecutor(8) as pool:
    list(pool.map(connect, range(count)))
wait_until(lambda: all(now <= then for now, then in zip(resources(), before, strict=True)))
