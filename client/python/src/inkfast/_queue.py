"""A native queue of finished calls, with a callback for each."""

import errno
from collections.abc import Callable

from . import _errors
from ._native import Handle, lib


class Queue:
    def __init__(self) -> None:
        self._handle = Handle(lib.inkfast_queue_new())
        if not self._handle.value:
            raise OSError(errno.EMFILE, "cannot create Inkfast's queue of finished calls: too many open files")
        self._callbacks: dict[int, Callable[[], None]] = {}
        self.descriptor: int = lib.inkfast_queue_fd(self._handle.value)
        """It is readable while `dispatch` has work."""

    def watch(self, call: int, callback: Callable[[], None]) -> None:
        # Another thread may dispatch the call at once.
        self._callbacks[call] = callback
        if code := lib.inkfast_notify(call, self._handle.value):
            self.forget(call)
            raise _errors.of_code(code)

    def forget(self, call: int) -> None:
        self._callbacks.pop(call, None)

    def dispatch(self) -> bool:
        """Runs the callbacks of the finished calls. Returns false in a forked child, where all calls have failed."""
        while (call := lib.inkfast_queue_next(self._handle.value, 0)) > 0:
            if callback := self._callbacks.pop(call, None):
                callback()
        while call < 0 and self._callbacks:
            self._callbacks.popitem()[1]()
        return bool(call == 0)
