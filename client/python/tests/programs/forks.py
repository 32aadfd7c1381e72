"""Forks while other threads append, and prints the number of confirmed records. Arguments: a log, and how often."""

import asyncio
import os
import signal
import sys
import threading
import unittest
import warnings

import inkfast
import inkfast.aio

warnings.filterwarnings("ignore", ".*multi-threaded.*", DeprecationWarning)
name, count = sys.argv[1], int(sys.argv[2])
check = unittest.TestCase()
client = inkfast.connect()
log = client.log(name)
writer, tail = log.take_over(), log.tail(0)
stop = threading.Event()


def append_until_stopped(confirmed):
    while not stop.is_set():
        confirmed.append(writer.append(b"parent"))


async def append_with_asyncio():
    async with await inkfast.aio.connect() as own, await own.log(f"{name}-child").take_over() as own_writer:
        await own_writer.append(b"child")


def child(number):
    signal.alarm(60)
    for use in [lambda: writer.append(b"child"), writer.flush, writer.closed, log.info, tail.next, client.list_logs]:
        check.assertRaises(inkfast.Forked, use)
    # None of these may affect the parent.
    tail.close()
    writer.abort()
    client.close()
    if number % 2:
        asyncio.run(append_with_asyncio())
    else:
        with inkfast.connect() as own, own.log(f"{name}-child").take_over() as own_writer:
            own_writer.append(b"child")


positions = []
threads = [threading.Thread(target=append_until_stopped, args=(positions,), daemon=True) for _ in range(3)]
for thread in threads:
    thread.start()
for number in range(count):
    positions.append(writer.append(b"parent"))
    if (pid := os.fork()) == 0:
        child(number)
        # This runs the finalizers of all inherited objects.
        sys.exit(0)
    check.assertEqual(os.waitpid(pid, 0)[1], 0)
stop.set()
for thread in threads:
    thread.join(60)
check.assertEqual(sorted(positions), list(range(writer.close())))
check.assertEqual(next(tail).data, b"parent")
print(len(positions))
