"""Lets threads wait for a writer's records with one native call, and sends their next records in groups.

Suppose that 200 threads wait for the positions 0 to 199. The first is the watcher: it makes the native call, and the
others sleep. The call reports that 150 records are confirmed, so 149 threads are woken, a few at a time. Most append
again at once. Their records are staged until the last of the 149 runs, which sends them together. The thread that waits
for position 150 is the next watcher.

A staged record thus waits only for threads that are ready to run, and never for a timer or a server. However, a
finalizer can block such a thread, and an asynchronous exception can end it anywhere. So no thread sleeps here for long.
"""

import bisect
import os
import threading

from . import _errors
from ._calls import run
from ._native import lib
from ._waits import is_green, is_main_thread, seconds_until
from ._writer import BaseWriter

# Many woken threads waste time on competing for the interpreter lock. If there were only one, a thread that computes
# would get that lock for 5 ms after each of them.
_WOKEN_MAX = 16
# After this many seconds, a thread stops relying on the others and makes its own calls.
_PATIENCE = 1.0


class _Waiter:
    __slots__ = ("is_in_doubt", "position", "wake_up")

    def __init__(self, position: int) -> None:
        # It is negative until the library has accepted the record.
        self.position = position
        # It is set while the library may have accepted the record, but the position is not stored.
        self.is_in_doubt = False
        self.wake_up = threading.Lock()
        self.wake_up.acquire()


class WaitingThreads:
    """It does not keep a reference to the writer, which must be aborted as soon as the program drops it."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._thread_ids: set[int] = set()
        # The mutex guards the remaining fields. A waiter is in at most one of them.
        self._mutex = threading.Lock()
        self._staged: dict[_Waiter, bytes] = {}
        # These are sorted by position.
        self._sleeping: list[_Waiter] = []
        self._watcher: _Waiter | None = None
        self._woken: set[_Waiter] = set()
        # It advances only between watchers, so the wake-ups end even if records are confirmed all the time.
        self._wake_before = 0

    def append_in_group(self, writer: BaseWriter, record: bytes, deadline: float) -> int:
        """Appends and waits like `wait`. Returns the position, or a negative number if nothing was appended."""
        if not self._woken or not self._may_join():
            return -1
        waiter = _Waiter(-1)
        self._join(writer, waiter, record, deadline)
        if waiter.is_in_doubt:
            message = "an exception has interrupted the thread that was sending the record; it may have been appended"
            raise _errors.create(_errors.Code.INTERNAL, message, may_have_happened=True)
        return waiter.position

    def wait(self, writer: BaseWriter, position: int, deadline: float) -> None:
        """Waits for a record, or raises its error. If it is still unconfirmed, the caller needs a call of its own."""
        if self._may_join():
            self._join(writer, _Waiter(position), None, deadline)

    def _may_join(self) -> bool:
        # The waiters depend on each other. A signal handler can interrupt the main thread anywhere, and a green thread
        # runs only when its siblings yield.
        if is_main_thread() or is_green():
            return False
        # A forked child lacks the other threads. A finalizer may append in a thread that has joined already.
        return os.getpid() == self._process and threading.get_ident() not in self._thread_ids

    def _join(self, writer: BaseWriter, waiter: _Waiter, record: bytes | None, deadline: float) -> None:
        has_given_up = False
        was_woken = False
        try:
            self._thread_ids.add(threading.get_ident())
            with self._mutex:
                if record is not None:
                    self._staged[waiter] = record
                elif self._watcher and waiter.position < self._watcher.position:
                    # The watcher's record may be confirmed much later than this one.
                    return
                else:
                    self._add_sleeping(waiter)
                self._advance(writer)
            was_woken = waiter.wake_up.acquire(timeout=min(_PATIENCE, seconds_until(deadline)))
            has_given_up = not was_woken
            if self._watcher is waiter:
                run(writer._confirm(waiter.position, deadline))
        finally:
            with self._mutex:
                self._staged.pop(waiter, None)
                self._woken.discard(waiter)
                if not was_woken and waiter in self._sleeping:
                    self._sleeping.remove(waiter)
                if has_given_up:
                    # The woken threads or the watcher may be stuck. None of them needs another wake-up.
                    self._woken.clear()
                if has_given_up or self._watcher is waiter:
                    self._watcher = None
                    self._wake_before = writer._confirmed_end
                self._advance(writer)
            self._thread_ids.discard(threading.get_ident())

    def _add_sleeping(self, waiter: _Waiter) -> None:
        bisect.insort(self._sleeping, waiter, key=lambda it: it.position)

    def _advance(self, writer: BaseWriter) -> None:
        """Wakes threads whose records are confirmed. Once all have run, sends the group and appoints a watcher."""
        while self._sleeping and self._sleeping[0].position < self._wake_before and len(self._woken) < _WOKEN_MAX:
            waiter = self._sleeping.pop(0)
            self._woken.add(waiter)
            waiter.wake_up.release()
        if self._woken:
            return
        if self._staged:
            self._send_staged(writer)
        if self._sleeping and not self._watcher:
            self._watcher = self._sleeping.pop(0)
            self._watcher.wake_up.release()

    def _send_staged(self, writer: BaseWriter) -> None:
        group = self._staged
        self._staged = {}
        try:
            # This loop does nothing else, because the native thread sends whatever it finds when it wakes up.
            for waiter, record in group.items():
                waiter.is_in_doubt = True
                waiter.position = lib.inkfast_append(writer._handle.value, 0, record, len(record))
                waiter.is_in_doubt = False
        finally:
            for waiter in group:
                if waiter.position >= 0:
                    self._add_sleeping(waiter)
                else:
                    # The record's own thread waits for the budget, or raises the error.
                    waiter.wake_up.release()
