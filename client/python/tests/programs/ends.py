"""Submits 5,000 records, and ends in some way.

Arguments: a log, or `-` for a new ledger; the way; and the process id of the cluster.
"""

import asyncio
import logging
import os
import signal
import sys
from pathlib import Path

import inkfast
import inkfast.aio

name, how, cluster = sys.argv[1], sys.argv[2], int(sys.argv[3])
logging.basicConfig(stream=sys.stdout)
logging.getLogger("inkfast").addFilter(lambda message: "unconfirmed" in message.getMessage())


async def write_until_terminated():
    async with await (await inkfast.aio.connect()).log(name).take_over() as writer:
        for _ in range(5000):
            append = await writer.submit(b"x")
        append.add_done_callback(lambda it: print(it.position))
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGTERM)
        await writer.closed()


async def exit_from_a_signal_handler():
    """Cancels its child again, as a task group does."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    child = asyncio.create_task(write_until_terminated())
    while not child.done():
        try:
            await asyncio.wait([child])
        except asyncio.CancelledError:
            child.cancel()


if how == "exit_around_loop":
    asyncio.run(exit_from_a_signal_handler())
writer = inkfast.connect().create_ledger() if name == "-" else inkfast.connect().log(name).take_over()
if how != "exit_in_block":
    os.kill(cluster, signal.SIGSTOP)
    while any(") T " not in stat.read_text() for stat in Path(f"/proc/{cluster}/task").glob("*/stat")):
        os.sched_yield()
for _ in range(5000):
    append = writer.submit(b"x")
if how == "exit_in_block":
    append.add_done_callback(lambda it: print(it.position))
    with writer:
        sys.exit(0)
elif how == "abort":
    writer.abort()
elif how == "drop":
    del writer
