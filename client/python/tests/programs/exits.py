"""Exits while appends and tails are under way. Arguments: a log, `threads` or `tasks`, and after how many records."""

import asyncio
import sys
import threading

import inkfast
import inkfast.aio

name, how, count = sys.argv[1], sys.argv[2], int(sys.argv[3])


def append_forever(writer):
    while True:
        for append in [writer.submit(b"x" * 100) for _ in range(20)]:
            append.result()


def report_forever(writer):
    while True:
        writer.submit(b"x").add_done_callback(lambda append: print(append.position))


def with_threads():
    log = inkfast.connect().log(name)
    writer = log.take_over(announce=b"here")
    for target, argument in [
        (append_forever, writer),
        (report_forever, writer),
        (list, log.tail_new()),
        (list, log.leaders()),
    ]:
        threading.Thread(target=target, args=(argument,), daemon=True).start()
    tail = log.tail(writer.start + count)
    next(tail)
    return tail


async def with_tasks():
    log = (await inkfast.aio.connect()).log(name)
    writer = await log.take_over(announce=b"here")

    async def append():
        while True:
            await writer.append(b"x" * 100)

    tasks = [asyncio.create_task(work) for work in [writer.closed(), log.tail(1 << 40).next()]]
    tasks += [asyncio.create_task(append()) for _ in range(20)]
    await log.tail(writer.start + count).next()
    return tasks


if how == "tasks":
    asyncio.run(with_tasks())
else:
    kept = with_threads()
