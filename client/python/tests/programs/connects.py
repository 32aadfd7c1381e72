"""Connects repeatedly, and fails if threads or descriptors remain. Arguments: a log, and how often."""

import asyncio
import os
import sys
import time

import inkfast
import inkfast.aio

name, count = sys.argv[1], int(sys.argv[2])


def resources():
    return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))


def closing():
    with inkfast.connect() as client, client.log(name).take_over() as writer:
        writer.append(b"x")


def dropping():
    next(inkfast.connect().log(name).tail(0))


async def closing_with_asyncio():
    async with await inkfast.aio.connect() as client, await client.log(name).take_over() as writer:
        await writer.append(b"x")


# What the first connect starts for the whole process.
inkfast._events.start()
before = resources()
for number in range(count):
    [closing, dropping, lambda: asyncio.run(closing_with_asyncio())][number % 3]()
# A client's threads exit in the background, and no event reports that.
deadline = time.monotonic() + 50
while resources() != before:
    if time.monotonic() > deadline:
        sys.exit(f"threads and descriptors: {before} before, {resources()} after")
    time.sleep(0.01)
