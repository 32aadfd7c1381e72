"""The operations of the writers of logs and ledgers."""

import contextlib
import math
import weakref

from . import _convert, _errors
from ._calls import Operation, Result, Timeout, call, deadline_after, field, nothing, run
from ._errors import Code
from ._ledger import decode_metadata, fetch
from ._native import Handle, lib
from ._reader import Source, describe, range_options
from ._values import Entry, LedgerMetadata, WriterStatus

_END = field("end")

WRITERS: weakref.WeakValueDictionary[int, BaseWriter] = weakref.WeakValueDictionary()
"""All writers of the process, by handle."""


class BaseAppend:
    __slots__ = ("_writer", "position")

    def __init__(self, writer: BaseWriter, position: int) -> None:
        self._writer = writer
        self.position = position

    def __repr__(self) -> str:
        return f"<inkfast.Append {describe(self._writer._source)} position={self.position}>"

    def done(self) -> bool:
        """Returns whether the append has its outcome, so that `result` does not wait."""
        if self.position < self._writer._confirmed_end:
            return True
        confirmed = Handle(lib.inkfast_confirmed(self._writer._handle.value, self.position))
        return bool(lib.inkfast_wait(confirmed.value, 0) != Code.PENDING)


class BaseWriter:
    """What the writers of logs and ledgers share. For a ledger, a record is an entry, and a position is its id."""

    def __init__(self, result: Result, source: Source, start: int) -> None:
        self._handle = Handle(result.number("writer"))
        self._source = source
        self._close_deadline = result.number("close_deadline") / 1000
        # Records are confirmed in order, so no call is needed for those before this position.
        self._confirmed_end = start
        WRITERS[self._handle.value] = self

    def _logging_field(self) -> str:
        """Returns the field that names the log or ledger in a log message, in the format of the library."""
        raise NotImplementedError

    def _error_after_abort(self, position: int) -> _errors.Error:
        """Returns the error of an append whose confirmation was not seen before `abort`."""
        raise NotImplementedError

    def _state_in_repr(self) -> str:
        with contextlib.suppress(_errors.Forked):
            if self.is_closed:
                return " closed"
        return ""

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
        """Ends the writer at once, like a crash. A ledger stays open until it is recovered.

        Appends whose confirmation was not seen raise an error with `may_have_happened`: `UnknownOutcome` for a log, and
        `Closed` for a ledger.
        """
        self._handle.free()

    def _open_range(self, start: int | None, end: int | None) -> Handle:
        options = range_options(start, end)
        return Handle(run(call(field("reader"), lib.inkfast_writer_read, self._handle.value, options=options)))

    def _resend(self, data: bytes, code: int, wait: bool, deadline: float) -> Operation[int]:
        """Continues an append that the library has refused with a code, and returns its position."""
        writer = self._handle.value
        # A reservation for a record that is too large fails with the library's message.
        if code == Code.TOO_LARGE or (code == Code.BUDGET_FULL and wait):

            def append(reservation: Result) -> int:
                position: int = lib.inkfast_append(writer, reservation.call, data, len(data))
                return position

            position = yield from call(append, lib.inkfast_reserve, writer, len(data), deadline=deadline)
            if position >= 0:
                return position
            code = -position
        if code == Code.WRITER_ENDED:
            yield from call(nothing, lib.inkfast_closed, writer, deadline=deadline)
        raise _errors.of_code(code)

    def _note_confirmed(self, result: Result) -> int:
        end = _END(result)
        self._confirmed_end = max(self._confirmed_end, end)
        return end

    def _confirm(self, position: int, deadline: float = math.inf) -> Operation[None]:
        try:
            yield from call(
                self._note_confirmed, lib.inkfast_confirmed, self._handle.value, position, deadline=deadline
            )
        except _errors.Closed:
            # Another thread may have seen the confirmation before it aborted the writer.
            if position < self._confirmed_end:
                return
            if not self._handle.is_freed:
                raise
            raise self._error_after_abort(position) from None

    def _flush(self, deadline: float) -> Operation[int]:
        return call(self._note_confirmed, lib.inkfast_flush, self._handle.value, deadline=deadline)

    def _closed(self, *, timeout: Timeout = None) -> Operation[_errors.Error]:
        """Waits until the writer has terminated, and returns the reason."""
        try:
            yield from call(nothing, lib.inkfast_closed, self._handle.value, deadline=deadline_after(timeout))
        except _errors.Forked:
            raise
        except _errors.Error as reason:
            return reason.with_traceback(None)
        raise _errors.of_code(Code.INTERNAL)

    def _finish(self, seals: bool, deadline: float) -> Operation[int]:
        # The handle stays, so that each append can still report its outcome.
        options: _convert.Options = {"seal": 1} if seals else {}
        return call(self._note_confirmed, lib.inkfast_close, self._handle.value, options=options, deadline=deadline)

    def _exit(self, error: object) -> Operation[None]:
        """Leaves a `with` block, after an exception or None."""
        if not is_success(error) or self._handle.is_freed:
            self.abort()
            return
        try:
            yield from self._finish(False, math.inf)
        except GeneratorExit, _errors.TimedOut:
            self.abort()
            raise
        except _errors.Forked:
            # A child that exits inside its parent's block has nothing to close.
            if error is None:
                raise


class BaseLogWriter(BaseWriter):
    def __init__(self, result: Result, log: str) -> None:
        self._log = log
        self._epoch = result.number("epoch")
        self._start = result.number("next")
        super().__init__(result, log, self._start)

    def __repr__(self) -> str:
        return f"<inkfast.LogWriter log={self._log!r} epoch={self._epoch}{self._state_in_repr()}>"

    @property
    def epoch(self) -> int:
        """Increases with each takeover, so it can serve as a fencing token."""
        return self._epoch

    @property
    def start(self) -> int:
        """The position of this writer's first record."""
        return self._start

    def _ensure_linearizable(self, *, timeout: Timeout = None) -> Operation[int]:
        """Like `flush`, and verifies that no other client has taken over. Call it before responding to a read."""
        return call(_END, lib.inkfast_ensure_linearizable, self._handle.value, deadline=deadline_after(timeout))

    def _logging_field(self) -> str:
        return f'log="{self._log}"'

    def _error_after_abort(self, position: int) -> _errors.Error:
        message = f"the writer was aborted; the record at position {position} may be in the log"
        return _errors.create(Code.UNKNOWN, message, epoch=self._epoch, position=position, may_have_happened=True)


class BaseLedgerWriter(BaseWriter):
    def __init__(self, result: Result) -> None:
        self._id = result.number("id")
        self._is_closed_without_flush = False
        super().__init__(result, self._id, 0)

    def __repr__(self) -> str:
        return f"<inkfast.LedgerWriter ledger={self._id}{self._state_in_repr()}>"

    @property
    def id(self) -> int:
        """The id of the ledger."""
        return self._id

    @property
    def length(self) -> int:
        """The bytes of the entries that were appended, or confirmed if the writer has failed. It sends no request."""
        return run(call(field("length"), lib.inkfast_status, self._handle.value))

    @property
    def last_add_confirmed(self) -> int | None:
        """The id of the highest confirmed entry, or None if there is none. It sends no request."""
        return run(call(_last_entry, lib.inkfast_status, self._handle.value))

    @property
    def metadata(self) -> LedgerMetadata:
        """The metadata, with this writer's ensemble changes and its close. It sends no request."""
        return run(call(decode_metadata, lib.inkfast_writer_metadata, self._handle.value))

    def _fetch(self, start: int, end: int, *, timeout: Timeout = None) -> Operation[list[Entry]]:
        """Like `read`, but returns a list, of at most 1 GiB. That costs less for a short range."""
        return fetch(lib.inkfast_writer_fetch, self._handle, start, end, timeout)

    def _writable(self, length: int, *, timeout: Timeout = None) -> Operation[None]:
        """Waits until the budget has room for an entry of this length. Another append may take the room first."""
        length = _convert.number("length", length)
        return call(nothing, lib.inkfast_reserve, self._handle.value, length, deadline=deadline_after(timeout))

    def _close_without_flush(self, deadline: float) -> Operation[int | None]:
        function = lib.inkfast_close_at_last_add_confirmed
        last_entry = yield from call(_last_entry, function, self._handle.value, deadline=deadline)
        self._is_closed_without_flush = True
        return last_entry

    def _exit(self, error: object) -> Operation[None]:
        if not self._is_closed_without_flush:
            yield from super()._exit(error)

    def _resend(self, data: bytes, code: int, wait: bool, deadline: float) -> Operation[int]:
        # The library sets `may_have_happened` whenever an append fails because the writer of a ledger has terminated.
        # It cannot do so for an aborted writer, whose handle is freed.
        if code == Code.BAD_HANDLE:
            raise self._aborted_error()
        return super()._resend(data, code, wait, deadline)

    def _flush(self, deadline: float) -> Operation[int]:
        return self._report_abort(super()._flush(deadline))

    def _finish(self, seals: bool, deadline: float) -> Operation[int]:
        return self._report_abort(super()._finish(seals, deadline))

    def _report_abort(self, operation: Operation[int]) -> Operation[int]:
        """Runs an operation that waits for all appends. After `abort`, their entries may be in the ledger."""
        try:
            return (yield from operation)
        except _errors.Closed:
            if not self._handle.is_freed:
                raise
            raise self._aborted_error() from None

    def _aborted_error(self) -> _errors.Error:
        return _errors.create(Code.CLOSED, f"the writer of ledger {self._id} was aborted", may_have_happened=True)

    def _logging_field(self) -> str:
        return f"ledger={self._id}"

    def _error_after_abort(self, position: int) -> _errors.Error:
        message = f"the writer was aborted; entry {position} may be in ledger {self._id}: recover it to find out"
        return _errors.create(Code.CLOSED, message, may_have_happened=True)


def is_success(error: object) -> bool:
    """Returns whether a block that has ended with an exception, or with None, has succeeded."""
    return error is None or (isinstance(error, SystemExit) and error.code in (None, 0))


def _last_entry(result: Result) -> int | None:
    return result.optional("last_entry")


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
