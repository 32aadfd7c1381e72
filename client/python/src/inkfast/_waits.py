"""Blocks a thread until a native call has finished.

A thread waits in `select`, so signals interrupt it, and green threads cooperate. Each queue takes two descriptors, so
only a few threads get their own. The others wait for a lock, which a dispatching thread releases.
"""

import contextlib
import functools
import inspect
import math
import os
import select
import threading
import time

from ._errors import Code
from ._native import lib
from ._queue import Queue

_OWN_QUEUES_MAX = 8
# The system calls refuse a much longer timeout, in seconds.
_WAIT_MAX = 86400.0
# Python runs the handler of a signal that arrives just before a system call only once that call has returned.
_SIGNAL_DELAY_MAX = 1.0


def wait(call: int, deadline: float) -> None:
    """Returns when a call has finished, or raises `TimeoutError`."""
    if _is_pending(call):
        _of_process(os.getpid()).wait(call, deadline)
        if _is_pending(call):
            raise TimeoutError("the timeout has expired")


def seconds_until(deadline: float) -> float:
    # A call needs a moment even if its result is known, so polling with a timeout of 0 would never succeed.
    return max(0.001, min(_WAIT_MAX, deadline - time.monotonic()))


def is_main_thread() -> bool:
    return threading.get_ident() == threading.main_thread().ident


def is_green() -> bool:
    """Returns whether gevent or eventlet has replaced the threads of the standard library."""
    return not inspect.isbuiltin(threading.get_ident)


class _Waits:
    def __init__(self) -> None:
        # A slot is None until its queue is needed.
        self._idle: list[Queue | None] = [None] * _OWN_QUEUES_MAX
        self._reserved: list[Queue | None] = []
        self._shared = Queue()
        self._native_thread = threading.get_native_id()
        # The thread that starts the dispatcher acquires it.
        self._has_dispatcher = threading.Lock()

    def wait(self, call: int, deadline: float) -> None:
        # The dispatcher no longer runs while the interpreter exits, and a green one only in its own native thread.
        needs_own = is_main_thread() or (is_green() and threading.get_native_id() != self._native_thread)
        slots = self._reserved if needs_own else self._idle
        try:
            queue = slots.pop()
        except IndexError:
            if not needs_own:
                return self._wait_for_dispatcher(call, deadline)
            queue = None
        try:
            with contextlib.suppress(OSError):
                queue = queue or Queue()
            return _wait_on(queue, call, deadline) if queue else self._wait_for_dispatcher(call, deadline)
        finally:
            slots.append(queue)

    def _wait_for_dispatcher(self, call: int, deadline: float) -> None:
        if self._has_dispatcher.acquire(blocking=False):
            try:
                threading.Thread(target=self._dispatch, name="inkfast-dispatcher", daemon=True).start()
            except RuntimeError:
                self._has_dispatcher.release()
                raise
        finished = threading.Lock()
        finished.acquire()
        try:
            self._shared.watch(call, finished.release)
            while not finished.acquire(timeout=seconds_until(deadline)) and time.monotonic() < deadline:
                pass
        finally:
            self._shared.forget(call)

    def _dispatch(self) -> None:
        while self._shared.dispatch():
            _select(self._shared.descriptor, math.inf)


@functools.cache
def _of_process(_pid: int) -> _Waits:
    """A forked child gets its own, even if the fork has bypassed Python's hooks."""
    return _Waits()


def _is_pending(call: int) -> bool:
    return bool(lib.inkfast_wait(call, 0) == Code.PENDING)


def _wait_on(queue: Queue, call: int, deadline: float) -> None:
    try:
        queue.watch(call, lambda: None)
        while True:
            _select(queue.descriptor, min(deadline, time.monotonic() + _SIGNAL_DELAY_MAX))
            queue.dispatch()
            if not _is_pending(call) or time.monotonic() >= deadline:
                return
    finally:
        queue.forget(call)


def _select(descriptor: int, deadline: float) -> None:
    # gevent replaces `poll`, and eventlet removes it. The original `select` fails for a descriptor above 1023.
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        poll.poll(seconds_until(deadline) * 1000)
    else:
        select.select([descriptor], [], [], seconds_until(deadline))
