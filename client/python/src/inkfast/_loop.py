"""Drives operations in an asyncio event loop, which watches one native queue of finished calls."""

import asyncio
import errno
import functools
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

from . import _errors
from ._calls import Operation, publish
from ._native import Handle, lib

P = ParamSpec("P")
T = TypeVar("T")


class Queue:
    """Runs a callback in the event loop when a call has finished."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._handle = Handle(lib.inkfast_queue_new())
        if not self._handle.value:
            raise OSError(errno.EMFILE, "cannot create Inkfast's queue for the event loop: too many open files")
        self._callbacks: dict[int, Callable[[], None]] = {}
        loop.add_reader(lib.inkfast_queue_fd(self._handle.value), self._dispatch)

    def watch(self, call: int, callback: Callable[[], None]) -> None:
        if code := lib.inkfast_notify(call, self._handle.value):
            raise _errors.of_code(code)
        self._callbacks[call] = callback

    def forget(self, call: int) -> None:
        self._callbacks.pop(call, None)

    def _dispatch(self) -> None:
        while (call := lib.inkfast_queue_next(self._handle.value, 0)) > 0:
            if callback := self._callbacks.pop(call, None):
                callback()


# Each loop owns its queue through the reader's callback, and releases it when it closes.
_QUEUES: "weakref.WeakValueDictionary[weakref.ref[asyncio.AbstractEventLoop], Queue]" = weakref.WeakValueDictionary()


def queue_of(loop: asyncio.AbstractEventLoop) -> Queue:
    queue = _QUEUES.get(weakref.ref(loop))
    if queue is None:
        queue = _QUEUES[weakref.ref(loop)] = Queue(loop)
    return queue


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


async def run(operation: Operation[T]) -> T:
    """Waits until an operation has finished. Cancelling the task cancels it."""
    loop = asyncio.get_running_loop()
    queue = queue_of(loop)
    try:
        while True:
            call, finished = next(operation), loop.create_future()
            try:
                queue.watch(call, functools.partial(_wake, finished))
                await finished
            finally:
                queue.forget(call)
    except StopIteration as stop:
        value: T = stop.value
        return value
    finally:
        operation.close()


def awaitable(operation: Callable[P, Operation[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Turns an operation into a coroutine function."""

    async def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        return await run(operation(*args, **kwargs))

    return publish(wrapper, operation)
