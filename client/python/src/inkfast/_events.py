"""Forwards the library's log messages to the logger `inkfast`, in one daemon thread for each process."""

import atexit
import contextlib
import logging
import os
import sys
import threading

from . import _callbacks
from ._calls import call, deadline_after, run
from ._errors import Error
from ._native import Handle, lib
from ._reader import BaseReader, parse_records
from ._writer import WRITERS

_LEVELS = {1: logging.ERROR, 2: logging.WARNING, 3: logging.INFO}
_EXIT_TIMEOUT = 1.0

_logger = logging.getLogger("inkfast")
_logger.addHandler(logging.NullHandler())


class _Forwarder:
    def start(self) -> None:
        fields = "reader", "subscription"
        reader, self._subscription = run(
            call(lambda result: [Handle(result.number(it)) for it in fields], lib.inkfast_events, max(_LEVELS))
        )
        self._reader = BaseReader(reader, parse_records, "")
        self._thread = threading.Thread(target=self._forward, name="inkfast-events", daemon=True)
        # The interpreter refuses new threads while it shuts down.
        with contextlib.suppress(RuntimeError):
            self._thread.start()

    def stop(self) -> None:
        """Forwards the last messages. The interpreter aborts if a daemon thread holds the lock of standard error."""
        with contextlib.suppress(AttributeError, RuntimeError):
            self._subscription.free()
            self._thread.join(_EXIT_TIMEOUT)
            self._reader.close()

    def _forward(self) -> None:
        with contextlib.suppress(Error, OSError):
            while event := run(self._reader._next()):
                _logger.log(_LEVELS[event.position], "%s", event.data.decode(errors="replace"))


# A forked child has its own.
_forwarders: dict[int, _Forwarder] = {}


def start() -> None:
    """Starts the thread unless this process has done so."""
    new = _Forwarder()
    if _forwarders.setdefault(os.getpid(), new) is new:
        new.start()
        # A forked child of `multiprocessing` runs only its own exit handlers.
        module = sys.modules.get("multiprocessing")
        if module and module.parent_process() and module.get_start_method(allow_none=True) != "spawn":
            module.util.Finalize(None, _on_end_of_child, exitpriority=0)


def _on_end_of_child() -> None:
    _report()
    # Other threads may continue.
    _forwarders.setdefault(os.getpid(), _Forwarder()).start()


# It runs after the handlers that the program registers later, which may close writers.
@atexit.register
def _on_exit() -> None:
    _callbacks.stop_all(deadline_after(_EXIT_TIMEOUT))
    _report()


def _report() -> None:
    """Logs the last messages, and the records that the exit may lose."""
    if (forwarder := _forwarders.pop(os.getpid(), None)) is None:
        return
    forwarder.stop()
    for reference in WRITERS.valuerefs():
        with contextlib.suppress(Error):
            if (writer := reference()) and (status := writer.status()).unconfirmed_records and not status.is_closed:
                message = "exiting with unconfirmed records, which may be lost: close the writer first"
                _logger.warning("%s %s records=%d", message, writer._logging_field(), status.unconfirmed_records)
