"""The blocking API."""

import math
from collections.abc import Callable, Iterable
from typing import Self

from . import _batch, _convert
from ._callbacks import Callbacks
from ._calls import Operation, Result, Timeout, blocking, deadline_after, run
from ._client import BaseClient
from ._convert import Buffer
from ._errors import Error
from ._ledger import BaseLedgerReader
from ._log import BaseCursor, BaseLog
from ._native import lib
from ._reader import BaseConsumer, BaseReader, Source, parse_entries, parse_leaders, parse_records
from ._values import Entry, Leader, Record
from ._waiting_threads import WaitingThreads
from ._writer import BaseAppend, BaseLedgerWriter, BaseLogWriter, BaseWriter


class Append(BaseAppend):
    """A record or entry that was sent. Its `position` does not confirm it yet."""

    __slots__ = ()
    _writer: _Writer

    def result(self, timeout: Timeout = None) -> int:
        """Waits until the record is confirmed, and returns its position.

        After `timeout` seconds it raises `TimeoutError`, and the append continues.

        For a log, `UnknownOutcome` means that the record may be in it, and any other error of the writer that it is
        not. For a ledger, the entry may be in it after any error of the writer, even `Fenced`.
        """
        if timeout is not None or self.position >= self._writer._confirmed_end:
            self._wait(deadline_after(timeout))
        return self.position

    def exception(self, timeout: Timeout = None) -> Error | None:
        """Waits like `result`, and returns the error that it would raise, or None."""
        try:
            self.result(timeout)
        except Error as error:
            return error
        return None

    def add_done_callback(self, callback: Callable[[Append], object]) -> None:
        """Has a background thread call a function with this append once it is `done`.

        The callbacks of a writer run one at a time, in the order in which they were added, and its `flush` and `close`
        wait for them. An exception is logged. The call waits while 32,768 callbacks are queued.
        """
        _convert.check_callback(callback)
        self._writer._callbacks.add(self.exception, lambda: callback(self))

    def _wait(self, deadline: float) -> None:
        if self.position >= self._writer._confirmed_end:
            self._writer._waiting.wait(self._writer, self.position, deadline)
        if self.position >= self._writer._confirmed_end:
            run(self._writer._confirm(self.position, deadline))


class _Writer(BaseWriter):
    """What `LogWriter` and `LedgerWriter` share."""

    def __init__(self, result: Result, source: Source, start: int) -> None:
        super().__init__(result, source, start)
        self._callbacks = Callbacks(self._close_deadline)
        self._waiting = WaitingThreads()

    def append(self, record: Buffer, *, timeout: Timeout = None) -> int:
        """Appends a record, and returns its position once it is confirmed.

        After a timeout, the record may still be stored. `Append.result` says what the other errors mean.
        """
        deadline = deadline_after(timeout)
        data = record if type(record) is bytes else _convert.data("a record", record)
        position = self._waiting.append_in_group(self, data, deadline)
        append = Append(self, position) if position >= 0 else self._submit(data, True, deadline)
        append._wait(deadline)
        return append.position

    def submit(self, record: Buffer, *, wait: bool = True, timeout: Timeout = None) -> Append:
        """Sends a record without waiting for its confirmation.

        It waits while the client's budget is full, or raises `BudgetFull` if `wait` is false. After an `Error` or a
        timeout, nothing was appended. After the exception of a signal handler, such as Ctrl-C, it may have been.
        """
        deadline = math.inf if timeout is None else deadline_after(timeout)
        data = record if type(record) is bytes else _convert.data("a record", record)
        return self._submit(data, wait, deadline)

    def _submit(self, data: bytes, wait: bool, deadline: float) -> Append:
        position = lib.inkfast_append(self._handle.value, 0, data, len(data))
        if position < 0:
            position = run(self._resend(data, -position, wait, deadline))
        return Append(self, position)

    def flush(self, *, timeout: Timeout = None) -> int:
        """Waits for all appends so far, and fails like the first one that fails. Returns the next position."""
        deadline = deadline_after(timeout)
        return self._with_callbacks(self._flush(deadline), deadline)

    def close(self, *, timeout: Timeout = None) -> int:
        """Flushes and closes the writer.

        For a log, it withdraws the announcement, and returns the end of the log. For a ledger, it closes the ledger,
        and returns the number of entries.
        """
        deadline = deadline_after(timeout)
        return self._with_callbacks(self._finish(False, deadline), deadline)

    closed = blocking(BaseWriter._closed)

    def _with_callbacks[T](self, operation: Operation[T], deadline: float) -> T:
        """Runs an operation, and waits for the callbacks that were added before it."""
        count = self._callbacks.added
        try:
            value = run(operation)
        except Error:
            self._callbacks.wait(count, deadline)
            raise
        self._callbacks.wait(count, deadline)
        return value

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, error: object = None, *_: object) -> None:
        self._with_callbacks(self._exit(error or error_type), math.inf)


class LogWriter(BaseLogWriter, _Writer):
    """The only writer of a log. Threads can share it.

    A `with` block closes the writer, and raises if that fails. After an exception other than `sys.exit(0)`, it aborts
    the writer.
    """

    def append_commands(self, commands: Iterable[Buffer], *, timeout: Timeout = None) -> int:
        """Like `append`, for one record with several commands. `Record.commands` unpacks it."""
        return self.append(_batch.encode(commands), timeout=timeout)

    def submit_commands(self, commands: Iterable[Buffer], *, wait: bool = True, timeout: Timeout = None) -> Append:
        """Like `submit`, for one record with several commands."""
        return self.submit(_batch.encode(commands), wait=wait, timeout=timeout)

    def read(self, start: int | None = None, end: int | None = None) -> Reader[Record]:
        """Like `Log.read`, up to the last record that is confirmed to this writer now."""
        return Reader(self._open_range(start, end), parse_records, self._log)

    def seal(self, *, timeout: Timeout = None) -> int:
        """Closes the writer and ends the log permanently. Returns the end of the log."""
        deadline = deadline_after(timeout)
        return self._with_callbacks(self._finish(True, deadline), deadline)

    ensure_linearizable = blocking(BaseLogWriter._ensure_linearizable)


class LedgerWriter(BaseLedgerWriter, _Writer):
    """The only writer of a ledger, from `Client.create_ledger`. Threads can share it.

    Where its methods say record and position, they mean an entry and its id. An entry whose append has failed may still
    be in the ledger, even after `Fenced`: `Client.recover_ledger` decides that.

    A `with` block closes the writer, and raises if that fails. After an exception other than `sys.exit(0)`, it aborts
    the writer.
    """

    def read(self, start: int | None = None, end: int | None = None) -> Reader[Entry]:
        """Like `LedgerReader.read`, up to the last entry that is confirmed to this writer now."""
        return Reader(self._open_range(start, end), parse_entries, self._id)

    def close_at_last_add_confirmed(self, *, timeout: Timeout = None) -> int | None:
        """Closes the ledger without waiting for unconfirmed appends, and returns its last entry, or None.

        It also works after an append has failed. If it returns, the unconfirmed entries are not in the ledger, and
        their appends fail. After `TimedOut`, another call continues the close.
        """
        deadline = deadline_after(timeout)
        return self._with_callbacks(self._close_without_flush(deadline), deadline)

    fetch = blocking(BaseLedgerWriter._fetch)
    writable = blocking(BaseLedgerWriter._writable)


class Reader[T](BaseReader[T]):
    """An iterator over entries, records or leaders. After a retryable error, it continues at the same item."""

    def next(self, timeout: Timeout = None) -> T | None:
        """Returns the next item, or None at the end. After `timeout` seconds it raises `TimeoutError`."""
        return run(self._next(deadline_after(timeout)))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        item = self._pop() or run(self._next())
        if item is None:
            raise StopIteration
        return item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Consumer(BaseConsumer, Reader[Record]):
    """A reader that follows a log from a cursor on, and continues through outages. Only `commit` moves the cursor."""

    commit = blocking(BaseConsumer._commit)
    commit_at = blocking(BaseConsumer._commit_at)
    seek = blocking(BaseConsumer._seek)
    lag = blocking(BaseConsumer._lag)
    records_behind = blocking(BaseConsumer._records_behind)


class Cursor(BaseCursor):
    """A named position in a log. It protects the later records from retention."""

    get = blocking(BaseCursor._get)
    set = blocking(BaseCursor._set)
    delete = blocking(BaseCursor._delete)


_Log = BaseLog[LogWriter, Consumer]


class Log(_Log):
    """A named sequence of records with one writer at a time."""

    _writer_type = LogWriter
    _consumer_type = Consumer

    def read(
        self, start: int | None = None, end: int | None = None, *, allow_incomplete: bool = False
    ) -> Reader[Record]:
        """Reads the confirmed records from `start` up to but excluding `end`; by default, all that remain.

        After a writer's crash, it may end with `Incomplete` until a takeover, unless `allow_incomplete` is set.
        """
        return Reader(self._open_range(start, end, allow_incomplete), parse_records, self.name)

    def tail(self, start: int) -> Reader[Record]:
        """Reads from a position on, and waits for new records until the log is sealed."""
        return Reader(self._open_tail(start), parse_records, self.name)

    def tail_new(self) -> Reader[Record]:
        """Like `tail`, from where the log ends when the first record is requested."""
        return Reader(self._open_tail_new(), parse_records, self.name)

    def leaders(self) -> Reader[Leader]:
        """Returns the current writer, and then each change."""
        return Reader(self._open_leaders(), parse_leaders, self.name)

    def cursor(self, name: str) -> Cursor:
        """Names a cursor. It sends no request."""
        return Cursor(self, name)

    take_over = blocking(_Log._take_over)
    campaign = blocking(_Log._campaign)
    consumer = blocking(_Log._consumer)
    info = blocking(_Log._info)
    first = blocking(_Log._first)
    end = blocking(_Log._end)
    last = blocking(_Log._last)
    created = blocking(_Log._created)
    position_at = blocking(_Log._position_at)
    outcome = blocking(_Log._outcome)
    trim_consumed = blocking(_Log._trim_consumed)
    trim_forced = blocking(_Log._trim_forced)
    trim = blocking(_Log._trim)
    trim_older = blocking(_Log._trim_older)
    roll = blocking(_Log._roll)
    seal = blocking(_Log._seal)
    delete = blocking(_Log._delete)
    options = blocking(_Log._options)
    set_options = blocking(_Log._set_options)
    retention = blocking(_Log._retention)
    set_retention = blocking(_Log._set_retention)
    properties = blocking(_Log._properties)
    set_properties = blocking(_Log._set_properties)
    cursors = blocking(_Log._cursors)


class LedgerReader(BaseLedgerReader):
    """A ledger that is open for reading, from `Client.open_ledger` or `Client.recover_ledger`. Threads can share it."""

    def read(
        self, start: int | None = None, end: int | None = None, *, allow_incomplete: bool = False
    ) -> Reader[Entry]:
        """Reads the entries from `start` up to but excluding `end`; by default, from 0 through the last add confirmed.

        If `end` is beyond that, the iterator raises `BeyondEnd`, or `NotConfirmed` while the ledger is not closed.
        After a writer's crash, it may end with `Incomplete` until a recovery, unless `allow_incomplete` is set.
        """
        return Reader(self._open_range(start, end, allow_incomplete), parse_entries, self._id)

    def tail(self, start: int) -> Reader[Entry]:
        """Reads from an entry on, and waits for new entries until the ledger is closed."""
        return Reader(self._open_tail(start), parse_entries, self._id)

    fetch = blocking(BaseLedgerReader._fetch)
    last_add_confirmed = blocking(BaseLedgerReader._last_add_confirmed)
    length = blocking(BaseLedgerReader._length)


_Client = BaseClient[LedgerWriter, LedgerReader]


class Client(_Client):
    """A connection to a cluster, from `connect`. Threads can share it. A `with` block closes it."""

    _ledger_writer_type = LedgerWriter
    _ledger_reader_type = LedgerReader

    def log(self, name: str) -> Log:
        """Names a log. It sends no request."""
        return Log(self._handle, name)

    create_ledger = blocking(_Client._create_ledger)
    open_ledger = blocking(_Client._open_ledger)
    recover_ledger = blocking(_Client._recover_ledger)
    delete_ledger = blocking(_Client._delete_ledger)
    list_ledgers = blocking(_Client._list_ledgers)
    list_bookies = blocking(_Client._list_bookies)
    list_logs = blocking(_Client._list_logs)
    metrics = blocking(_Client._metrics)
    close = blocking(_Client._close)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


connect = blocking(Client._connect)
