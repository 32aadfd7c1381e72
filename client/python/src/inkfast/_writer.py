"""The operations of a writer."""

from . import _convert, _errors
from ._calls import Operation, Result, call, field, nothing, run
from ._errors import Code
from ._native import Handle, lib
from ._values import WriterStatus

_END = field("end")


class BaseWriter:
    def __init__(self, result: Result) -> None:
        self._handle = Handle(result.number("writer"))
        self._epoch = result.number("epoch")
        self._start = result.number("next")
        # Records are confirmed in order, so no call is needed for those before this position.
        self._confirmed_end = self._start

    @property
    def epoch(self) -> int:
        """Increases with each takeover, so it can serve as a fencing token."""
        return self._epoch

    @property
    def start(self) -> int:
        """The position of this writer's first record."""
        return self._start

    @property
    def is_closed(self) -> bool:
        """Whether the writer has terminated, for any reason."""
        try:
            return self.status().is_closed
        except _errors.Closed:
            return True

    def status(self) -> WriterStatus:
        """Returns the state of the writer. It sends no request."""
        return run(call(_status, lib.inkfast_status, self._handle.value))

    def abort(self) -> None:
        """Ends the writer at once, like a crash. Appends whose confirmation was not seen raise `UnknownOutcome`."""
        self._handle.free()

    def _resend(self, data: bytes, code: int, wait: bool) -> Operation[int]:
        """Continues an append that the library has refused with a code, and returns its position."""
        writer = self._handle.value
        # A reservation for a record that is too large fails with the library's message.
        if code == Code.TOO_LARGE or (code == Code.BUDGET_FULL and wait):

            def append(reservation: Result) -> int:
                position: int = lib.inkfast_append(writer, reservation.call, data, len(data))
                return position

            position = yield from call(append, lib.inkfast_reserve, writer, len(data))
            if position >= 0:
                return position
            code = -position
        if code == Code.WRITER_ENDED:
            yield from call(nothing, lib.inkfast_closed, writer)
        raise _errors.of_code(code)

    def _note_confirmed(self, result: Result) -> int:
        end = _END(result)
        self._confirmed_end = max(self._confirmed_end, end)
        return end

    def _confirm(self, position: int) -> Operation[None]:
        try:
            yield from call(self._note_confirmed, lib.inkfast_confirmed, self._handle.value, position)
        except _errors.Closed:
            if not self._handle.is_freed:
                raise
            message = f"the writer was aborted; the record at position {position} may be in the log"
            fields = {"epoch": self._epoch, "position": position, "may_have_happened": True}
            raise _errors.create(Code.UNKNOWN, message, **fields) from None

    def _flush(self) -> Operation[int]:
        """Waits for all appends so far, and fails like the first one that fails. Returns the next position."""
        return call(self._note_confirmed, lib.inkfast_flush, self._handle.value)

    def _ensure_linearizable(self) -> Operation[int]:
        """Like `flush`, and verifies that no other client has taken over. Call it before responding to a read."""
        return call(_END, lib.inkfast_ensure_linearizable, self._handle.value)

    def _closed(self) -> Operation[_errors.Error]:
        """Waits until the writer has terminated, and returns the reason."""
        try:
            yield from call(nothing, lib.inkfast_closed, self._handle.value)
        except _errors.Forked:
            raise
        except _errors.Error as reason:
            return reason.with_traceback(None)
        raise _errors.of_code(Code.INTERNAL)

    def _close(self) -> Operation[int]:
        """Flushes and closes the writer, and withdraws its announcement. Returns the end of the log."""
        return self._finish({})

    def _seal(self) -> Operation[int]:
        """Closes the writer and ends the log permanently. Returns the end of the log."""
        return self._finish({"seal": 1})

    def _finish(self, options: _convert.Options) -> Operation[int]:
        # The handle stays, so that each append can still report its outcome.
        return call(self._note_confirmed, lib.inkfast_close, self._handle.value, options=options)

    def _exit(self, has_failed: bool) -> Operation[None]:
        """Leaves a `with` block."""
        if has_failed or self._handle.is_freed:
            self.abort()
            return
        try:
            yield from self._close()
        except (GeneratorExit, _errors.TimedOut):
            self.abort()
            raise


def _status(result: Result) -> WriterStatus:
    return WriterStatus(
        is_closed=result.flag("is_closed"),
        end=result.number("end"),
        unconfirmed_records=result.number("unconfirmed_records"),
        unconfirmed_bytes=result.number("unconfirmed_bytes"),
        oldest_unconfirmed=result.seconds("oldest_unconfirmed"),
        latency=result.number("latency_us") / 1e6,
        missing_bookies=result.number("missing_bookies"),
        bookie_failures=result.number("bookie_failures"),
        bookies=tuple(result.texts("bookies")),
    )
