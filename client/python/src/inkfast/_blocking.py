"""The blocking API."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from . import _batch, _convert
from ._calls import blocking, deadline_after, run
from ._client import BaseClient
from ._convert import Buffer
from ._log import BaseCursor, BaseLog
from ._native import lib
from ._reader import BaseConsumer, BaseReader, parse_leaders, parse_records
from ._values import Leader, Record
from ._writer import BaseWriter

T = TypeVar("T")
R = TypeVar("R")


class Append:
    """A record that was sent. Its `position` does not confirm it yet."""

    __slots__ = ("_writer", "position")

    def __init__(self, writer: LogWriter, position: int) -> None:
        self._writer = writer
        self.position = position

    def result(self, timeout: float | None = None) -> int:
        """Waits until the record is confirmed, and returns its position.

        After `timeout` seconds it raises `TimeoutError`, and the append continues. `UnknownOutcome` means that the
        record may be in the log, and any other error of the writer that it is not.
        """
        deadline = deadline_after(timeout)
        if self.position >= self._writer._confirmed_end:
            run(self._writer._confirm(self.position), deadline)
        return self.position


class LogWriter(BaseWriter):
    """The only writer of a log. Threads can share it.

    A `with` block closes the writer, and raises if that fails. After an exception, it aborts the writer.
    """

    def append(self, record: Buffer) -> int:
        """Appends a record, and returns its position once it is confirmed."""
        return self.submit(record).result()

    def submit(self, record: Buffer, *, wait: bool = True) -> Append:
        """Sends a record without waiting for its confirmation.

        It waits while the client's budget is full, or raises `BudgetFull` if `wait` is false.
        """
        data = _convert.data("a record", record)
        position = lib.inkfast_append(self._handle.value, 0, data, len(data))
        if position < 0:
            position = run(self._resend(data, -position, wait))
        return Append(self, position)

    def append_commands(self, commands: Iterable[Buffer]) -> int:
        """Like `append`, for one record with several commands. `Record.commands` unpacks it."""
        return self.append(_batch.encode(commands))

    def submit_commands(self, commands: Iterable[Buffer], *, wait: bool = True) -> Append:
        """Like `submit`, for one record with several commands."""
        return self.submit(_batch.encode(commands), wait=wait)

    flush = blocking(BaseWriter._flush)
    ensure_linearizable = blocking(BaseWriter._ensure_linearizable)
    closed = blocking(BaseWriter._closed)
    close = blocking(BaseWriter._close)
    seal = blocking(BaseWriter._seal)

    def __enter__(self) -> LogWriter:
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        run(self._exit(has_failed=error_type is not None))


class Reader(BaseReader[T]):
    """An iterator over records or leaders. After a retryable error, it continues at the same item."""

    def next(self, timeout: float | None = None) -> T | None:
        """Returns the next item, or None at the end. After `timeout` seconds it raises `TimeoutError`."""
        return run(self._next(), deadline_after(timeout))

    def __iter__(self: R) -> R:
        return self

    def __next__(self) -> T:
        item = self._pop() or run(self._next())
        if item is None:
            raise StopIteration
        return item

    def __enter__(self: R) -> R:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Consumer(BaseConsumer, Reader[Record]):
    """A reader that follows a log from a cursor on, and continues through outages. Only `commit` moves the cursor."""

    commit = blocking(BaseConsumer._commit)
    seek = blocking(BaseConsumer._seek)
    lag = blocking(BaseConsumer._lag)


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

    def read(self, start: int | None = None, end: int | None = None) -> Reader[Record]:
        """Reads the confirmed records from `start` up to but excluding `end`; by default, all that remain."""
        return Reader(self._open_range(start, end), parse_records)

    def tail(self, start: int) -> Reader[Record]:
        """Reads from a position on, and waits for new records until the log is sealed."""
        return Reader(self._open_tail(start), parse_records)

    def tail_new(self) -> Reader[Record]:
        """Like `tail`, from where the log ends when the first record is requested."""
        return Reader(self._open_tail_new(), parse_records)

    def leaders(self) -> Reader[Leader]:
        """Returns the current writer, and then each change."""
        return Reader(self._open_leaders(), parse_leaders)

    def cursor(self, name: str) -> Cursor:
        """Names a cursor. It sends no request."""
        return Cursor(self, name)

    take_over = blocking(_Log._take_over)
    campaign = blocking(_Log._campaign)
    consumer = blocking(_Log._consumer)
    info = blocking(_Log._info)
    end = blocking(_Log._end)
    created = blocking(_Log._created)
    position_at = blocking(_Log._position_at)
    outcome = blocking(_Log._outcome)
    trim = blocking(_Log._trim)
    seal = blocking(_Log._seal)
    delete = blocking(_Log._delete)
    options = blocking(_Log._options)
    set_options = blocking(_Log._set_options)
    retention = blocking(_Log._retention)
    set_retention = blocking(_Log._set_retention)
    cursors = blocking(_Log._cursors)


class Client(BaseClient):
    """A connection to a cluster, from `connect`. Threads can share it. A `with` block closes it."""

    def log(self, name: str) -> Log:
        """Names a log. It sends no request."""
        return Log(self._handle, name)

    list_logs = blocking(BaseClient._list_logs)
    metrics = blocking(BaseClient._metrics)
    close = blocking(BaseClient._close)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


connect = blocking(Client._connect)
