"""The operations of logs and cursors."""

from collections.abc import Callable
from types import EllipsisType
from typing import Generic, TypeVar

from . import _convert
from ._calls import Operation, Result, call, field, nothing, run
from ._convert import Buffer, Options
from ._native import Handle, lib
from ._reader import BaseConsumer
from ._values import LogInfo, LogOptions, Outcome, Retention
from ._writer import BaseWriter

T = TypeVar("T")
W = TypeVar("W", bound=BaseWriter)
C = TypeVar("C", bound=BaseConsumer)


class BaseLog(Generic[W, C]):
    _writer_type: type[W]
    _consumer_type: type[C]

    def __init__(self, client: Handle, name: str) -> None:
        self._client = client
        self._name = _convert.text("the name of a log", name)

    @property
    def name(self) -> str:
        """The name of the log."""
        return self._name.decode()

    def _call(
        self,
        decode: Callable[[Result], T],
        function: Callable[..., int],
        *arguments: int | bytes,
        options: Options | None = None,
    ) -> Operation[T]:
        return call(decode, function, self._client.value, self._name, len(self._name), *arguments, options=options)

    def _take_over(
        self,
        *,
        after: int | EllipsisType | None = ...,
        announce: Buffer | None = None,
        lease: float | None = None,
        options: LogOptions | None = None,
    ) -> Operation[W]:
        """Becomes the log's only writer: creates the log if necessary, and fences the previous writer.

        With `after`, it raises `Fenced` unless the log has that epoch; None means that the log must not exist.
        `announce` is published to `leaders` until the writer closes, or until `lease` seconds after a crash.
        `options` replace the log's stored options.
        """
        native = _writer_options(lease, options) | _convert.options(_convert.data, announce=announce)
        if after is None:
            native["only_new"] = 1
        elif not isinstance(after, EllipsisType):
            native["after"] = _convert.number("after", after)
        return self._call(self._writer_type, lib.inkfast_take_over, options=native)

    def _campaign(
        self, announce: Buffer, *, lease: float | None = None, options: LogOptions | None = None
    ) -> Operation[W]:
        """Waits until no writer has an announcement, and then takes over. Retries while servers are unavailable."""
        native = _writer_options(lease, options) | {"announce": _convert.data("announce", announce)}
        return self._call(self._writer_type, lib.inkfast_campaign, options=native)

    def _open_range(self, start: int | None, end: int | None) -> Handle:
        bounds = {"from": ("start", start), "to": ("end", end)}
        return self._open({key: _convert.number(name, at) for key, (name, at) in bounds.items() if at is not None})

    def _open_tail(self, start: int) -> Handle:
        return self._open({"follow": 1, "from": _convert.number("start", start)})

    def _open_tail_new(self) -> Handle:
        return self._open({"only_new": 1})

    def _open(self, options: Options) -> Handle:
        return run(self._call(_reader, lib.inkfast_read, options=options))

    def _open_leaders(self) -> Handle:
        return run(self._call(_reader, lib.inkfast_leaders))

    def _consumer(self, cursor: str, *, at_end: bool = False) -> Operation[C]:
        """Follows the log from a cursor on. A new cursor starts at the first remaining record, or `at_end`."""
        name = _convert.text("the name of a cursor", cursor)
        return self._call(
            lambda result: self._consumer_type(_reader(result), result.number("position"), self._end),
            lib.inkfast_consumer,
            name,
            len(name),
            options={"at_end": _convert.flag("at_end", at_end)},
        )

    def _info(self) -> Operation[LogInfo]:
        """Returns the state of the log."""
        return self._call(_decode_info, lib.inkfast_info)

    def _end(self) -> Operation[int]:
        """Returns the position of the next record."""
        return self._call(field("end"), lib.inkfast_end)

    def _created(self) -> Operation[None]:
        """Waits until the log exists."""
        return self._call(nothing, lib.inkfast_created)

    def _position_at(self, time: float) -> Operation[int]:
        """Returns the position of the first record written at or after a Unix time, in seconds."""
        return self._call(field("position"), lib.inkfast_position_at, _convert.milliseconds("time", time))

    def _outcome(self, epoch: int, position: int) -> Operation[Outcome]:
        """Looks up the record that the writer with an epoch has appended at a position."""
        arguments = _convert.number("epoch", epoch), _convert.number("position", position)
        return self._call(lambda result: Outcome(result.number("outcome")), lib.inkfast_outcome, *arguments)

    def _trim(self, before: int) -> Operation[int]:
        """Deletes the whole segments before a position. Returns the first remaining position."""
        return self._call(field("first"), lib.inkfast_trim, _convert.number("before", before))

    def _seal(self) -> Operation[int]:
        """Ends the log permanently, and fences its writer. Returns the end."""
        return self._call(field("end"), lib.inkfast_seal)

    def _delete(self) -> Operation[None]:
        """Deletes the log with its records and cursors, and fences its writer."""
        return self._call(nothing, lib.inkfast_delete)

    def _options(self) -> Operation[LogOptions]:
        """Returns the stored options."""
        return self._call(_decode_options, lib.inkfast_get_options)

    def _set_options(self, options: LogOptions) -> Operation[None]:
        """Replaces the stored options, from the next takeover on."""
        return self._call(nothing, lib.inkfast_set_options, options=_encode_options(options))

    def _retention(self) -> Operation[Retention]:
        """Returns the retention policy."""
        return self._call(_decode_retention, lib.inkfast_retention)

    def _set_retention(self, retention: Retention) -> Operation[None]:
        """Replaces the retention policy."""
        return self._call(nothing, lib.inkfast_set_retention, options=_encode_retention(retention))

    def _cursors(self) -> Operation[dict[str, int]]:
        """Returns the position of each cursor, by name."""
        return self._call(_decode_cursors, lib.inkfast_cursors)


class BaseCursor:
    def __init__(self, log: BaseLog[W, C], name: str) -> None:
        self._call = log._call
        encoded = _convert.text("the name of a cursor", name)
        self._name = encoded, len(encoded)

    def _get(self) -> Operation[tuple[int, int]]:
        """Returns the position and the version. Both are 0 if the cursor does not exist."""
        return self._call(lambda it: (it.number("position"), it.number("version")), lib.inkfast_cursor_get, *self._name)

    def _set(self, position: int, version: int) -> Operation[int]:
        """Moves the cursor if it still has a version, and returns the new version. Otherwise raises `CursorMoved`."""
        arguments = _convert.number("position", position), _convert.number("version", version)
        return self._call(field("version"), lib.inkfast_cursor_set, *self._name, *arguments)

    def _delete(self) -> Operation[None]:
        """Deletes the cursor."""
        return self._call(nothing, lib.inkfast_cursor_delete, *self._name)


def _reader(result: Result) -> Handle:
    return Handle(result.number("reader"))


def _writer_options(lease: float | None, options: LogOptions | None) -> Options:
    return _convert.options(_convert.milliseconds, lease=lease) | ({} if options is None else _encode_options(options))


def _encode_options(options: LogOptions) -> Options:
    if not isinstance(options, LogOptions):
        raise _convert.wrong_type("options", "LogOptions", options)
    return {
        "ensemble": _convert.number("ensemble", options.ensemble),
        "write_quorum": _convert.number("write_quorum", options.write_quorum),
        "ack_quorum": _convert.number("ack_quorum", options.ack_quorum),
        "strict_racks": _convert.flag("strict_racks", options.strict_racks),
        "survive_rack_loss": _convert.flag("survive_rack_loss", options.survive_rack_loss),
        **_convert.options(_convert.text, group=options.group),
        "segment_bytes": _convert.number("segment_bytes", options.segment_bytes),
        "segment_age": _convert.milliseconds("segment_age", options.segment_age),
    }


def _decode_options(result: Result) -> LogOptions:
    return LogOptions(
        ensemble=result.number("ensemble"),
        write_quorum=result.number("write_quorum"),
        ack_quorum=result.number("ack_quorum"),
        strict_racks=result.flag("strict_racks"),
        survive_rack_loss=result.flag("survive_rack_loss"),
        group=result.text("group") or None,
        segment_bytes=result.number("segment_bytes"),
        segment_age=result.number("segment_age") / 1000,
    )


def _encode_retention(retention: Retention) -> Options:
    if not isinstance(retention, Retention):
        raise _convert.wrong_type("retention", "Retention", retention)
    return {
        **_convert.options(_convert.milliseconds, age=retention.age),
        **_convert.options(_convert.number, bytes=retention.bytes),
        "ignores_cursors": _convert.flag("ignores_cursors", retention.ignores_cursors),
    }


def _decode_retention(result: Result) -> Retention:
    return Retention(
        age=result.seconds("age"), bytes=result.optional("bytes"), ignores_cursors=result.flag("ignores_cursors")
    )


def _decode_info(result: Result) -> LogInfo:
    return LogInfo(
        first=result.number("first"),
        end=result.number("end"),
        epoch=result.number("epoch"),
        writer=result.text("writer"),
        announcement=result.data("announcement"),
        segment_created_at=result.number("segment_created_at") / 1000,
        segments=result.number("segments"),
        deleted_segments=result.number("deleted_segments"),
        bytes=result.number("bytes"),
        is_open=result.flag("is_open"),
        is_sealed=result.flag("is_sealed"),
    )


def _decode_cursors(result: Result) -> dict[str, int]:
    return {name: result.number("positions", index) for index, name in enumerate(result.texts("names"))}
