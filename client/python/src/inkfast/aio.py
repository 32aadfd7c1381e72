"""The asyncio API. It shares its values and errors with the package `inkfast`.

Use each object in one event loop. Cancelling a wait for a confirmation or for a reader's item loses nothing. Any other
cancelled call may have taken effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Generator, Iterable
from typing import Any, TypeVar

from . import _batch, _convert
from ._calls import Result
from ._client import BaseClient
from ._confirmations import Confirmations
from ._convert import Buffer
from ._errors import Code
from ._log import BaseCursor, BaseLog
from ._loop import awaitable, run
from ._native import lib
from ._reader import BaseConsumer, BaseReader, parse_leaders, parse_records
from ._values import Leader, Record
from ._writer import BaseWriter

__all__ = ["Append", "Client", "Consumer", "Cursor", "Log", "LogWriter", "Reader", "connect"]

T = TypeVar("T")
R = TypeVar("R")


class Append:
    """A record that was sent. Its `position` does not confirm it yet: await the object, or its `result`."""

    __slots__ = ("_writer", "position")

    def __init__(self, writer: LogWriter, position: int) -> None:
        self._writer = writer
        self.position = position

    async def result(self) -> int:
        """Waits until the record is confirmed, and returns its position.

        If the task is cancelled, the append continues. `UnknownOutcome` means that the record may be in the log, and
        any other error of the writer that it is not.
        """
        writer = self._writer
        if self.position >= writer._confirmed_end:
            end = await writer._confirmations.wait(self.position)
            writer._confirmed_end = max(writer._confirmed_end, end)
            if self.position >= writer._confirmed_end:
                # A record has failed, and the outcomes of the later ones can differ.
                await run(writer._confirm(self.position))
        return self.position

    def __await__(self) -> Generator[Any, None, int]:
        return self.result().__await__()


class LogWriter(BaseWriter):
    """The only writer of a log. Tasks can share it.

    An `async with` block closes the writer, and raises if that fails. After an exception, it aborts the writer.
    """

    def __init__(self, result: Result) -> None:
        super().__init__(result)
        self._confirmations = Confirmations(self._handle)
        self._turn = asyncio.Lock()
        self._queued = 0

    async def append(self, record: Buffer) -> int:
        """Appends a record, and returns its position once it is confirmed."""
        return await (await self.submit(record)).result()

    async def submit(self, record: Buffer, *, wait: bool = True) -> Append:
        """Sends a record without waiting for its confirmation. If it is cancelled, nothing was appended.

        It waits while the client's budget is full, or raises `BudgetFull` if `wait` is false.
        """
        data = _convert.data("a record", record)
        position = -Code.BUDGET_FULL if self._queued else lib.inkfast_append(self._handle.value, 0, data, len(data))
        if position == -Code.BUDGET_FULL and wait:
            position = await self._submit_in_turn(data)
        elif position < 0:
            position = await run(self._resend(data, -position, wait))
        return Append(self, position)

    async def _submit_in_turn(self, data: bytes) -> int:
        """Waits for the budget behind earlier tasks, so that records keep the order of their calls."""
        self._queued += 1
        try:
            async with self._turn:
                position: int = lib.inkfast_append(self._handle.value, 0, data, len(data))
                return position if position >= 0 else await run(self._resend(data, -position, True))
        finally:
            self._queued -= 1

    async def append_commands(self, commands: Iterable[Buffer]) -> int:
        """Like `append`, for one record with several commands. `Record.commands` unpacks it."""
        return await self.append(_batch.encode(commands))

    async def submit_commands(self, commands: Iterable[Buffer], *, wait: bool = True) -> Append:
        """Like `submit`, for one record with several commands."""
        return await self.submit(_batch.encode(commands), wait=wait)

    flush = awaitable(BaseWriter._flush)
    ensure_linearizable = awaitable(BaseWriter._ensure_linearizable)
    closed = awaitable(BaseWriter._closed)
    close = awaitable(BaseWriter._close)
    seal = awaitable(BaseWriter._seal)

    async def __aenter__(self) -> LogWriter:
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        await run(self._exit(has_failed=error_type is not None))


class Reader(BaseReader[T]):
    """An asynchronous iterator over records or leaders. After a retryable error, it continues at the same item."""

    async def next(self) -> T | None:
        """Returns the next item, or None at the end."""
        return self._pop() or await run(self._next())

    def __aiter__(self: R) -> R:
        return self

    async def __anext__(self) -> T:
        item = self._pop() or await run(self._next())
        if item is None:
            raise StopAsyncIteration
        return item

    async def __aenter__(self: R) -> R:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Consumer(BaseConsumer, Reader[Record]):
    """A reader that follows a log from a cursor on, and continues through outages. Only `commit` moves the cursor."""

    commit = awaitable(BaseConsumer._commit)
    seek = awaitable(BaseConsumer._seek)
    lag = awaitable(BaseConsumer._lag)


class Cursor(BaseCursor):
    """A named position in a log. It protects the later records from retention."""

    get = awaitable(BaseCursor._get)
    set = awaitable(BaseCursor._set)
    delete = awaitable(BaseCursor._delete)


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

    take_over = awaitable(_Log._take_over)
    campaign = awaitable(_Log._campaign)
    consumer = awaitable(_Log._consumer)
    info = awaitable(_Log._info)
    end = awaitable(_Log._end)
    created = awaitable(_Log._created)
    position_at = awaitable(_Log._position_at)
    outcome = awaitable(_Log._outcome)
    trim = awaitable(_Log._trim)
    seal = awaitable(_Log._seal)
    delete = awaitable(_Log._delete)
    options = awaitable(_Log._options)
    set_options = awaitable(_Log._set_options)
    retention = awaitable(_Log._retention)
    set_retention = awaitable(_Log._set_retention)
    cursors = awaitable(_Log._cursors)


class Client(BaseClient):
    """A connection to a cluster, from `connect`. Tasks can share it. An `async with` block closes it."""

    def log(self, name: str) -> Log:
        """Names a log. It sends no request."""
        return Log(self._handle, name)

    list_logs = awaitable(BaseClient._list_logs)
    metrics = awaitable(BaseClient._metrics)
    close = awaitable(BaseClient._close)

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


connect = awaitable(Client._connect)
