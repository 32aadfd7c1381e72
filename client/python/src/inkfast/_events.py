"""Forwards the library's log messages to the logger `inkfast`, in one daemon thread for each process."""

import atexit
import contextlib
import logging
import os
import threading

from ._calls import call, field, run
from ._errors import Error
from ._native import Handle, lib
from ._reader import BaseReader, parse_records
from ._values import Record

_LEVELS = {1: logging.ERROR, 2: logging.WARNING, 3: logging.INFO}
_EXIT_TIMEOUT = 1.0

_logger = logging.getLogger("inkfast")
_logger.addHandler(logging.NullHandler())
# It is acquired once and never released. A child process has its own.
_started = threading.Lock()


def start() -> None:
    """Starts the thread unless this process has done so."""
    if not _started.acquire(blocking=False):
        return
    reader = BaseReader(Handle(run(call(field("reader"), lib.inkfast_events, max(_LEVELS)))), parse_records)
    thread = threading.Thread(target=_forward, args=(reader,), name="inkfast-events", daemon=True)
    # The interpreter refuses new threads while it shuts down.
    with contextlib.suppress(RuntimeError):
        thread.start()
        atexit.register(_stop, reader, thread)


def _forward(reader: BaseReader[Record]) -> None:
    with contextlib.suppress(Error):
        while event := run(reader._next()):
            _logger.log(_LEVELS[event.position], "%s", event.data.decode(errors="replace"))


def _stop(reader: BaseReader[Record], thread: threading.Thread) -> None:
    """The interpreter aborts at exit if a daemon thread holds the lock of standard error."""
    reader.close()
    thread.join(_EXIT_TIMEOUT)


def _reset() -> None:
    global _started
    _started = threading.Lock()


os.register_at_fork(after_in_child=_reset)
