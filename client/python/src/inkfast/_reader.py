"""The operations of readers and consumers."""

import ctypes
import math
import struct
from collections import deque
from collections.abc import Callable
from itertools import starmap

from . import _convert
from ._calls import Operation, Result, Timeout, call, deadline_after, field, nothing
from ._native import Handle, lib
from ._values import Entry, Leader, Record

type Parser[T] = Callable[[bytes, int], list[T]]
type Source = str | int
"""The name of a log, or the id of a ledger."""

# A record's header: position, epoch, time and length. An absent field has all bits set, and so reads as -1.
_HEADER = struct.Struct("<qqqi")


def range_options(start: int | None, end: int | None) -> _convert.Options:
    bounds = {"from": ("start", start), "to": ("end", end)}
    return {key: _convert.number(name, at) for key, (name, at) in bounds.items() if at is not None}


def read_options(start: int | None, end: int | None, allow_incomplete: bool) -> _convert.Options:
    return range_options(start, end) | {"allow_incomplete": _convert.flag("allow_incomplete", allow_incomplete)}


def tail_options(start: int) -> _convert.Options:
    return {"follow": 1, "from": _convert.number("start", start)}


def describe(source: Source) -> str:
    """Returns the field that names a log or a ledger in a `repr`."""
    if isinstance(source, str):
        return f"log={source!r}"
    return f"ledger={source}"


def parse_entries(buffer: bytes, size: int) -> list[Entry]:
    entries = []
    offset = 0
    while offset < size:
        entry_id, _, time, length = _HEADER.unpack_from(buffer, offset)
        start = offset + _HEADER.size
        offset = start + length
        entries.append(Entry(entry_id, time / 1000, buffer[start:offset]))
    return entries


def parse_records(buffer: bytes, size: int) -> list[Record]:
    records, offset, unpack, header_size = [], 0, _HEADER.unpack_from, _HEADER.size
    while offset < size:
        position, epoch, time, length = unpack(buffer, offset)
        start = offset + header_size
        offset = start + length
        records.append(Record(position, epoch, time / 1000, buffer[start:offset]))
    return records


def parse_leaders(buffer: bytes, size: int) -> list[Leader]:
    leaders, offset = [], 0
    while offset < size:
        _, epoch, _, length = _HEADER.unpack_from(buffer, offset)
        start = offset + _HEADER.size
        offset = start + max(length, 0)
        announcement = None if length < 0 else buffer[start:offset]
        leaders.append(Leader(epoch=None if epoch < 0 else epoch, announcement=announcement))
    return leaders


class BaseReader[T]:
    def __init__(self, handle: Handle, parse: Parser[T], source: Source) -> None:
        self._handle = handle
        self._source = source
        self._parse = parse
        self._items: deque[T] = deque()
        self._opening: Handle | None = None
        self._may_be_incomplete = False

    def __repr__(self) -> str:
        return f"<inkfast.Reader {describe(self._source)}{' closed' if self._handle.is_freed else ''}>"

    @property
    def may_be_incomplete(self) -> bool:
        """Whether a read with `allow_incomplete` may have omitted the last confirmed records.

        It is False until the reader has reached its end, and keeps its value after `close`.
        """
        return self._may_be_incomplete

    def close(self) -> None:
        """Closes the reader without waiting. A thread or task that waits for an item gets `Closed`."""
        self._handle.free()
        self._items.clear()

    def _pop(self) -> T | None:
        """Returns an item that has already arrived."""
        try:
            return self._items.popleft()
        except IndexError:
            return None

    def _next(self, deadline: float = math.inf) -> Operation[T | None]:
        # Keep one call pending across timeouts, so that `tail_new` finds its start even if each wait is short.
        self._opening = self._opening or Handle(lib.inkfast_ready(self._handle.value))
        while (item := self._pop()) is None:
            size = yield from call(self._note_ready, lib.inkfast_ready, self._handle.value, deadline=deadline)
            if size == 0:
                return self._pop()
            self._take(size)
        return item

    def _note_ready(self, result: Result) -> int:
        """Returns the size of the items that are ready. Only the result at the end has the flag."""
        size = result.number("size")
        if size == 0:
            self._may_be_incomplete = result.flag("may_be_incomplete")
        return size

    def _take(self, size: int) -> None:
        """Moves items out of the library. A KeyboardInterrupt in between must not lose them."""
        buffer, items = ctypes.create_string_buffer(size), None
        taken: list[int] = []
        try:
            # `extend` calls the function and stores its result without running bytecode in between, so no signal
            # handler can interrupt it there.
            taken.extend(starmap(lib.inkfast_take, [(self._handle.value, buffer, size)]))
            # After an error, the size is negative, and the next call of `inkfast_ready` reports it.
            items = self._parse(buffer.raw, sum(taken))
        finally:
            self._items.extend(self._parse(buffer.raw, sum(taken)) if items is None else items)


class BaseConsumer(BaseReader[Record]):
    def __init__(self, handle: Handle, log: str, cursor: str, position: int) -> None:
        super().__init__(handle, parse_records, log)
        self._position = position
        self._cursor = cursor
        self._is_seeking = False

    def __repr__(self) -> str:
        closed = " closed" if self._handle.is_freed else ""
        return f"<inkfast.Consumer {self._cursor!r} {describe(self._source)} position={self._position}{closed}>"

    @property
    def position(self) -> int:
        """The position after the last record that the consumer has returned."""
        return self._position

    def _pop(self) -> Record | None:
        record = super()._pop()
        if record is not None:
            self._position = record.position + 1
        return record

    def _next(self, deadline: float = math.inf) -> Operation[Record | None]:
        if self._is_seeking:
            # The last seek was cancelled and may not have reached the library, so send it again.
            yield from self._send_seek(deadline)
        return (yield from super()._next(deadline))

    def _commit(self, *, timeout: Timeout = None) -> Operation[None]:
        """Stores `position` in the cursor. Raises `CursorMoved` if another client has moved the cursor."""
        return self._commit_at(self._position, timeout=timeout)

    def _commit_at(self, position: int, *, timeout: Timeout = None) -> Operation[None]:
        """Like `commit`, but stores the position after the last record that you have processed."""
        position = _convert.number("position", position)
        return call(nothing, lib.inkfast_commit, self._handle.value, position, deadline=deadline_after(timeout))

    def _seek(self, position: int, *, timeout: Timeout = None) -> Operation[None]:
        """Continues at a position, for example after `Trimmed` or `Lost`. It does not commit."""
        deadline = deadline_after(timeout)
        self._position, self._is_seeking, self._items = _convert.number("position", position), True, deque()
        yield from self._send_seek(deadline)

    def _send_seek(self, deadline: float) -> Operation[None]:
        yield from call(nothing, lib.inkfast_seek, self._handle.value, self._position, deadline=deadline)
        self._is_seeking = False

    def _lag(self, *, timeout: Timeout = None) -> Operation[int]:
        """Returns the number of positions between `position` and the end of the log, including those of gaps."""
        deadline = deadline_after(timeout)
        return call(field("lag"), lib.inkfast_lag, self._handle.value, self._position, deadline=deadline)

    def _records_behind(self, *, timeout: Timeout = None) -> Operation[int]:
        """Like `lag`, but counts records: it leaves out gaps and trimmed positions."""
        deadline = deadline_after(timeout)
        return call(field("records"), lib.inkfast_records_behind, self._handle.value, self._position, deadline=deadline)
