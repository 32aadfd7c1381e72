"""Drives operations in an asyncio event loop, which watches one native queue of finished calls."""

import asyncio
import contextlib
import functools
import math
import sys
import time
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

from ._calls import Operation, publish
from ._queue import Queue
from ._waits import seconds_until

# Each loop owns its queue through the reader's callback, and releases it when it closes.
_QUEUES: weakref.WeakValueDictionary[weakref.ref[asyncio.AbstractEventLoop], Queue] = weakref.WeakValueDictionary()


def queue_of(loop: asyncio.AbstractEventLoop) -> Queue:
    queue = _QUEUES.get(weakref.ref(loop))
    if queue is None:
        queue = _QUEUES[weakref.ref(loop)] = Queue()
        loop.add_reader(queue.descriptor, queue.dispatch)
    return queue


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


async def until[T](future: asyncio.Future[T], deadline: float) -> T:
    """Waits for a future, or raises `TimeoutError` and cancels it."""
    if deadline == math.inf:
        return await future
    try:
        while not (await asyncio.wait([future], timeout=seconds_until(deadline)))[0]:
            if time.monotonic() >= deadline:
                raise TimeoutError("the timeout has expired")
        return future.result()
    finally:
        future.cancel()


async def run[T](operation: Operation[T]) -> T:
    """Waits until an operation has finished. Cancelling the task cancels it."""
    loop = asyncio.get_running_loop()
    queue = queue_of(loop)
    try:
        while True:
            (call, deadline), finished = next(operation), loop.create_future()
            try:
                queue.watch(call, functools.partial(_wake, finished))
                await until(finished, deadline)
            finally:
                queue.forget(call)
    except StopIteration as stop:
        value: T = stop.value
        return value
    finally:
        operation.close()


def exception_around_loop() -> asyncio.Future[BaseException | None]:
    """Returns a future with the exception that the code which runs the event loop is handling."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[BaseException | None] = loop.create_future()
    loop.call_soon(lambda: future.set_result(sys.exc_info()[1]))
    return future


async def despite_cancellation[T](future: asyncio.Future[T]) -> T:
    """Waits for a future in a task that was cancelled, and may be cancelled again."""
    while not future.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait([future])
    return future.result()


def awaitable[**P, T](operation: Callable[P, Operation[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Turns an operation into a coroutine function."""

    async def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        return await run(operation(*args, **kwargs))

    return publish(wrapper, operation)
