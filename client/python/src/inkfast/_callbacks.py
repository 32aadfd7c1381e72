"""Runs the callbacks of a blocking writer's appends, one at a time, in a thread that ends when it is idle."""

import contextlib
import logging
import math
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable

from . import _errors
from ._waits import seconds_until

# As many records fill the default budget.
_CALLBACKS_MAX = 32768
_IDLE_TIMEOUT = 1.0
_THREAD_NAME = "inkfast-callbacks"


class Callbacks:
    def __init__(self, patience: float) -> None:
        self._patience = patience
        self._process = os.getpid()
        self._changed = threading.Condition()
        # Each entry waits for an append, and then runs its callback.
        self._queue: deque[tuple[Callable[[], object], Callable[[], object]]] = deque()
        self._has_thread = False
        # The thread holds it during a callback, and `stop_all` from then on.
        self._calling = threading.Lock()
        self._is_stopped = False
        self._finished = 0
        self.added = 0

    def add(self, wait: Callable[[], object], callback: Callable[[], object]) -> None:
        if os.getpid() != self._process:
            raise _errors.of_code(_errors.Code.FORKED)
        self.wait(self.added - _CALLBACKS_MAX, math.inf, are_done=False)
        with self._changed:
            if not self._has_thread:
                _RUNNING[id(self)] = self
                threading.Thread(target=self._run, name=_THREAD_NAME, daemon=True).start()
                self._has_thread = True
            self._queue.append((wait, callback))
            self.added += 1
            self._changed.notify_all()

    def wait(self, count: int, deadline: float, *, are_done: bool = True) -> None:
        """Waits until a number of callbacks have finished, unless the caller is a callback or a forked child.

        Unless their appends `are_done`, the wait for one of these, which has its own deadline, is no stall.
        """
        if self._finished >= count or os.getpid() != self._process or threading.current_thread().name == _THREAD_NAME:
            return
        if self._is_stopped:
            # The caller is a late exit handler.
            while self._queue:
                wait, callback = self._queue.popleft()
                wait()
                callback()
            return
        with self._changed:
            finished, stalled_at = self._finished, time.monotonic() + self._patience
            while self._finished < count:
                if self._finished > finished or not (are_done or self._calling.locked()):
                    finished, stalled_at = self._finished, time.monotonic() + self._patience
                if time.monotonic() >= deadline:
                    raise TimeoutError("the timeout has expired")
                if time.monotonic() >= stalled_at:
                    message = f"no callback of the writer has finished for {self._patience:g} s; none may block"
                    raise _errors.create(_errors.Code.TIMED_OUT, message)
                self._changed.wait(seconds_until(min(deadline, stalled_at)))

    def _may_run(self) -> bool:
        # A green thread continues in a forked child.
        return not self._is_stopped and os.getpid() == self._process

    def _run(self) -> None:
        while self._may_run() and self._has_work():
            self._run_next()

    def _has_work(self) -> bool:
        with self._changed:
            self._has_thread = bool(self._changed.wait_for(lambda: self._queue, _IDLE_TIMEOUT))
            return self._has_thread

    def _run_next(self) -> None:
        # A late exit handler may have emptied the queue.
        with contextlib.suppress(Exception):
            self._queue[0][0]()
        with self._calling:
            if not self._may_run():
                return
            try:
                self._queue.popleft()[1]()
            except BaseException:
                logging.getLogger("inkfast").exception("the callback of an append has failed")
        with self._changed:
            self._finished += 1
            self._changed.notify_all()


_RUNNING: weakref.WeakValueDictionary[int, Callbacks] = weakref.WeakValueDictionary()


def stop_all(deadline: float) -> None:
    """Waits for the running callbacks, and starts no more. The interpreter aborts if one holds the lock of a stream."""
    running = [it for reference in _RUNNING.valuerefs() if (it := reference()) and it._may_run()]
    for callbacks in running:
        callbacks._is_stopped = True
    for callbacks in running:
        callbacks._calling.acquire(timeout=seconds_until(deadline))
