"""Runs the callbacks of a blocking writer's appends, one at a time, in a thread that ends when it is idle."""

import logging
import os
import threading
import time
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
        self._is_calling = False
        self._finished = 0
        self.added = 0

    def add(self, wait: Callable[[], object], callback: Callable[[], object]) -> None:
        if os.getpid() != self._process:
            raise _errors.of_code(_errors.Code.FORKED)
        self.wait(self.added - _CALLBACKS_MAX, float("inf"))
        with self._changed:
            self._queue.append((wait, callback))
            self.added += 1
            self._changed.notify_all()
            if not self._has_thread:
                threading.Thread(target=self._run, name=_THREAD_NAME, daemon=True).start()
                self._has_thread = True

    def wait(self, count: int, deadline: float) -> None:
        """Waits until a number of callbacks have finished, unless the caller is a callback or a forked child."""
        if self._finished >= count or os.getpid() != self._process or threading.current_thread().name == _THREAD_NAME:
            return
        with self._changed:
            while (finished := self._finished) < count:
                if time.monotonic() >= deadline:
                    raise TimeoutError("the timeout has expired")
                # The wait for an append has its own deadline.
                was_calling, patient_until = self._is_calling, time.monotonic() + self._patience
                self._changed.wait_for(
                    lambda: self._finished > finished,
                    seconds_until(min(deadline, patient_until)),
                )
                if self._finished == finished and was_calling and time.monotonic() >= patient_until:
                    message = f"no callback of the writer has finished for {self._patience:g} s; none may block"
                    raise _errors.create(_errors.Code.TIMED_OUT, message)

    def _run(self) -> None:
        while self._has_work():
            self._run_next()

    def _has_work(self) -> bool:
        with self._changed:
            self._has_thread = bool(self._changed.wait_for(lambda: self._queue, _IDLE_TIMEOUT))
            return self._has_thread

    def _run_next(self) -> None:
        wait, callback = self._queue.popleft()
        try:
            wait()
            self._is_calling = True
            callback()
        except BaseException:
            logging.getLogger("inkfast").exception("the callback of an append has failed")
        with self._changed:
            self._is_calling = False
            self._finished += 1
            self._changed.notify_all()
