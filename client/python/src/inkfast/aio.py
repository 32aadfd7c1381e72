"""The asyncio API. It shares its values and errors with the package `inkfast`.

Use each object in one event loop. Cancelling a wait for a confirmation or for a reader's item loses nothing. Any other
cancelled call may have taken effect.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Generator, Iterable
from typing import Any, Self

from . import _batch, _convert
from ._calls import Operation, Result, Timeout, deadline_after
from ._calls import run as run_now
from ._client import BaseClient
from ._confirmations import Confirmations
from ._convert import Buffer
from ._errors import Code, Error
from ._ledger import BaseLedgerReader
from ._log import BaseCursor, BaseLog
from ._loop import awaitable, despite_cancellation, exception_around_loop, run, until
from ._native import lib
from ._reader import BaseConsumer, BaseReader, Source, parse_entries, parse_leaders, parse_records
from ._values import Entry, Leader, Record
from ._writer import BaseAppend, BaseLedgerWriter, BaseLogWriter, BaseWriter, is_success

__all__ = [
    "Append",
    "Client",
    "Consumer",
    "Cursor",
    "LedgerReader",
    "LedgerWriter",
    "Log",
    "LogWriter",
    "Reader",
    "connect",
]


class Append(BaseAppend):
    """A record or entry that was sent. Its `position` does not confirm it yet: await the object, or its `result`."""

    __slots__ = ()
    _writer: _Writer

    async def result(self, timeout: Timeout = None) -> int:
        """Waits until the record is confirmed, and returns its position.

        After a timeout, or if the task is cancelled, the append continues.

        For a log, `UnknownOutcome` means that the record may be in it, and any other error of the writer that it is
        not. For a ledger, the entry may be in it after any error of the writer, even `Fenced`.
        """
        return await self._result(deadline_after(timeout))

    def exception(self) -> Error | None:
        """Returns the error of an append that is `done`, or None if it is confirmed."""
        if not self.done():
            raise asyncio.InvalidStateError("the append has no outcome yet")
        try:
            if self.position >= self._writer._confirmed_end:
                run_now(self._writer._confirm(self.position))
        except Error as error:
            return error
        return None

    def add_done_callback(self, callback: Callable[[Append], object]) -> None:
        """Has the event loop call a function with this append once it is `done`. `flush` and `close` wait for that."""
        _convert.check_callback(callback)

        async def report() -> None:
            with contextlib.suppress(Error):
                await self
            callback(self)

        task = asyncio.create_task(report())
        callbacks = self._writer._callbacks
        callbacks[task] = lambda: callback(self)
        task.add_done_callback(lambda _: task.cancelled() or callbacks.pop(task))

    async def _result(self, deadline: float) -> int:
        writer = self._writer
        if self.position >= writer._confirmed_end:
            end = await writer._confirmations.wait(self.position, deadline)
            writer._confirmed_end = max(writer._confirmed_end, end)
            if self.position >= writer._confirmed_end:
                # This record or an earlier one has failed. The outcomes can differ from there on, so ask for this one.
                await run(writer._confirm(self.position, deadline))
        return self.position

    def __await__(self) -> Generator[Any, None, int]:
        return self._result(math.inf).__await__()


class _Writer(BaseWriter):
    """What `LogWriter` and `LedgerWriter` share."""

    def __init__(self, result: Result, source: Source, start: int) -> None:
        super().__init__(result, source, start)
        self._confirmations = Confirmations(self._handle)
        self._callbacks: dict[asyncio.Task[None], Callable[[], object]] = {}
        # This future is done when all tasks that wait for the budget have had their turn.
        self._last_turn: asyncio.Future[None] | None = None
        self._queued = 0

    async def append(self, record: Buffer, *, timeout: Timeout = None) -> int:
        """Appends a record, and returns its position once it is confirmed.

        After a timeout, the record may still be stored. `Append.result` says what the other errors mean.
        """
        deadline = deadline_after(timeout)
        return await (await self._submit(record, True, deadline))._result(deadline)

    async def submit(self, record: Buffer, *, wait: bool = True, timeout: Timeout = None) -> Append:
        """Sends a record without waiting for its confirmation. If it fails or is cancelled, nothing was appended.

        It waits while the client's budget is full, or raises `BudgetFull` if `wait` is false.
        """
        return await self._submit(record, wait, deadline_after(timeout))

    async def _submit(self, record: Buffer, wait: bool, deadline: float) -> Append:
        data = _convert.data("a record", record)
        position = -Code.BUDGET_FULL if self._queued else lib.inkfast_append(self._handle.value, 0, data, len(data))
        if position == -Code.BUDGET_FULL and wait:
            position = await self._submit_in_turn(data, deadline)
        elif position < 0:
            position = await run(self._resend(data, -position, wait, deadline))
        return Append(self, position)

    async def _submit_in_turn(self, data: bytes, deadline: float) -> int:
        """Waits for the budget behind earlier tasks, so that records keep the order of their calls."""
        before, turn = self._last_turn, asyncio.get_running_loop().create_future()
        self._last_turn = turn
        self._queued += 1
        try:
            if before and not before.done():
                await until(asyncio.shield(before), deadline)
            position: int = lib.inkfast_append(self._handle.value, 0, data, len(data))
            return position if position >= 0 else await run(self._resend(data, -position, True, deadline))
        finally:
            self._queued -= 1
            if before and not before.done():
                before.add_done_callback(lambda _: turn.set_result(None))
            else:
                turn.set_result(None)

    async def flush(self, *, timeout: Timeout = None) -> int:
        """Waits for all appends so far, and fails like the first one that fails. Returns the next position."""
        deadline = deadline_after(timeout)
        return await self._with_callbacks(self._flush(deadline), deadline)

    async def close(self, *, timeout: Timeout = None) -> int:
        """Flushes and closes the writer.

        For a log, it withdraws the announcement, and returns the end of the log. For a ledger, it closes the ledger,
        and returns the number of entries.
        """
        deadline = deadline_after(timeout)
        return await self._with_callbacks(self._finish(False, deadline), deadline)

    closed = awaitable(BaseWriter._closed)

    async def _with_callbacks[T](self, operation: Operation[T], deadline: float) -> T:
        """Runs an operation, and waits for the callbacks that were added before it."""
        callbacks = list(self._callbacks)

        async def wait() -> None:
            if callbacks:
                await until(asyncio.ensure_future(asyncio.wait(callbacks)), deadline)
            # At the end of the program, `asyncio.run` cancels the callbacks' tasks too, so run those callbacks here.
            for task in callbacks:
                if task.cancelled() and (callback := self._callbacks.pop(task, None)):
                    callback()

        try:
            value = await run(operation)
        except Error:
            await wait()
            raise
        await wait()
        return value

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: object, error: object = None, *_: object) -> None:
        if isinstance(error, asyncio.CancelledError):
            # After `sys.exit` in a signal handler or another task, `asyncio.run` cancels all tasks.
            cause = await despite_cancellation(exception_around_loop())
            if cause and is_success(cause):
                await despite_cancellation(asyncio.create_task(self.__aexit__(None, cause)))
                return
        await self._with_callbacks(self._exit(error or error_type), math.inf)


class LogWriter(BaseLogWriter, _Writer):
    """The only writer of a log. Tasks can share it.

    An `async with` block closes the writer, and raises if that fails. After an exception other than `sys.exit(0)`, it
    aborts the writer.
    """

    async def append_commands(self, commands: Iterable[Buffer], *, timeout: Timeout = None) -> int:
        """Like `append`, for one record with several commands. `Record.commands` unpacks it."""
        return await self.append(_batch.encode(commands), timeout=timeout)

    async def submit_commands(
        self, commands: Iterable[Buffer], *, wait: bool = True, timeout: Timeout = None
    ) -> Append:
        """Like `submit`, for one record with several commands."""
        return await self.submit(_batch.encode(commands), wait=wait, timeout=timeout)

    def read(self, start: int | None = None, end: int | None = None) -> Reader[Record]:
        """Like `Log.read`, up to the last record that is confirmed to this writer now."""
        return Reader(self._open_range(start, end), parse_records, self._log)

    async def seal(self, *, timeout: Timeout = None) -> int:
        """Closes the writer and ends the log permanently. Returns the end of the log."""
        deadline = deadline_after(timeout)
        return await self._with_callbacks(self._finish(True, deadline), deadline)

    ensure_linearizable = awaitable(BaseLogWriter._ensure_linearizable)


class LedgerWriter(BaseLedgerWriter, _Writer):
    """The only writer of a ledger, from `Client.create_ledger`. Tasks can share it.

    Where its methods say record and position, they mean an entry and its id. An entry whose append has failed may still
    be in the ledger, even after `Fenced`: `Client.recover_ledger` decides that.

    An `async with` block closes the writer, and raises if that fails. After an exception other than `sys.exit(0)`, it
    aborts the writer.
    """

    def read(self, start: int | None = None, end: int | None = None) -> Reader[Entry]:
        """Like `LedgerReader.read`, up to the last entry that is confirmed to this writer now."""
        return Reader(self._open_range(start, end), parse_entries, self._id)

    async def close_at_last_add_confirmed(self, *, timeout: Timeout = None) -> int | None:
        """Closes the ledger without waiting for unconfirmed appends, and returns its last entry, or None.

        It also works after an append has failed. If it returns, the unconfirmed entries are not in the ledger, and
        their appends fail. After `TimedOut`, another call continues the close.
        """
        deadline = deadline_after(timeout)
        return await self._with_callbacks(self._close_without_flush(deadline), deadline)

    fetch = awaitable(BaseLedgerWriter._fetch)
    writable = awaitable(BaseLedgerWriter._writable)


class Reader[T](BaseReader[T]):
    """An async iterator over entries, records or leaders. After a retryable error, it continues at the same item."""

    async def next(self, timeout: Timeout = None) -> T | None:
        """Returns the next item, or None at the end. After `timeout` seconds it raises `TimeoutError`."""
        deadline = deadline_after(timeout)
        return self._pop() or await run(self._next(deadline))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        item = self._pop() or await run(self._next())
        if item is None:
            raise StopAsyncIteration
        return item

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Consumer(BaseConsumer, Reader[Record]):
    """A reader that follows a log from a cursor on, and continues through outages. Only `commit` moves the cursor."""

    commit = awaitable(BaseConsumer._commit)
    commit_at = awaitable(BaseConsumer._commit_at)
    seek = awaitable(BaseConsumer._seek)
    lag = awaitable(BaseConsumer._lag)
    records_behind = awaitable(BaseConsumer._records_behind)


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

    take_over = awaitable(_Log._take_over)
    campaign = awaitable(_Log._campaign)
    consumer = awaitable(_Log._consumer)
    info = awaitable(_Log._info)
    first = awaitable(_Log._first)
    end = awaitable(_Log._end)
    last = awaitable(_Log._last)
    created = awaitable(_Log._created)
    position_at = awaitable(_Log._position_at)
    outcome = awaitable(_Log._outcome)
    trim_consumed = awaitable(_Log._trim_consumed)
    trim_forced = awaitable(_Log._trim_forced)
    trim = awaitable(_Log._trim)
    trim_older = awaitable(_Log._trim_older)
    roll = awaitable(_Log._roll)
    seal = awaitable(_Log._seal)
    delete = awaitable(_Log._delete)
    options = awaitable(_Log._options)
    set_options = awaitable(_Log._set_options)
    retention = awaitable(_Log._retention)
    set_retention = awaitable(_Log._set_retention)
    properties = awaitable(_Log._properties)
    set_properties = awaitable(_Log._set_properties)
    cursors = awaitable(_Log._cursors)


class LedgerReader(BaseLedgerReader):
    """A ledger that is open for reading, from `Client.open_ledger` or `Client.recover_ledger`. Tasks can share it."""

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

    fetch = awaitable(BaseLedgerReader._fetch)
    last_add_confirmed = awaitable(BaseLedgerReader._last_add_confirmed)
    length = awaitable(BaseLedgerReader._length)


_Client = BaseClient[LedgerWriter, LedgerReader]


class Client(_Client):
    """A connection to a cluster, from `connect`. Tasks can share it. An `async with` block closes it."""

    _ledger_writer_type = LedgerWriter
    _ledger_reader_type = LedgerReader

    def log(self, name: str) -> Log:
        """Names a log. It sends no request."""
        return Log(self._handle, name)

    create_ledger = awaitable(_Client._create_ledger)
    open_ledger = awaitable(_Client._open_ledger)
    recover_ledger = awaitable(_Client._recover_ledger)
    delete_ledger = awaitable(_Client._delete_ledger)
    list_ledgers = awaitable(_Client._list_ledgers)
    list_bookies = awaitable(_Client._list_bookies)
    list_logs = awaitable(_Client._list_logs)
    metrics = awaitable(_Client._metrics)
    close = awaitable(_Client._close)

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


connect = awaitable(Client._connect)
