"""The operations of logs and cursors."""

from collections.abc import Callable
from types import EllipsisType
from typing import Any

from . import _convert
from ._calls import Operation, Result, Timeout, call, deadline_after, field, nothing, run
from ._convert import Buffer, Duration, Options, Time
from ._native import Handle, lib
from ._reader import BaseConsumer, read_options, tail_options
from ._values import LogInfo, LogOptions, Outcome, Properties, Record, Retention, Settings
from ._writer import BaseLogWriter

_Converters = dict[str, Callable[[str, Any], int | bytes]]

_YEAR_10000_US = 253_402_300_800_000_000


class BaseLog[W: BaseLogWriter, C: BaseConsumer]:
    _writer_type: type[W]
    _consumer_type: type[C]

    def __init__(self, client: Handle, name: str) -> None:
        self._client = client
        self._name = _convert.text("the name of a log", name)

    @property
    def name(self) -> str:
        """The name of the log."""
        return self._name.decode()

    def __repr__(self) -> str:
        return f"<inkfast.Log {self.name!r}>"

    def _call[T](
        self,
        decode: Callable[[Result], T],
        function: Callable[..., int],
        *arguments: int | bytes,
        options: Options | None = None,
        timeout: Timeout = None,
    ) -> Operation[T]:
        log = self._client.value, self._name, len(self._name)
        return call(decode, function, *log, *arguments, options=options, deadline=deadline_after(timeout))

    def _take_over(
        self,
        *,
        after: int | EllipsisType | None = ...,
        only_existing: bool = False,
        announce: Buffer | None = None,
        lease: Duration | None = None,
        options: LogOptions | None = None,
        timeout: Timeout = None,
    ) -> Operation[W]:
        """Becomes the log's only writer: creates the log if necessary, and fences the previous writer.

        With `after`, it raises `Fenced` unless the log has that epoch; None means that the log must not exist.
        With `only_existing`, it raises `NotFound` instead of creating the log.
        `announce` is published to `leaders` until the writer closes, or until `lease` seconds after a crash.
        The lease is 5 s by default. One below 0.5 s is raised to that, with a warning.
        The settings that `options` names replace the stored ones.
        """
        native = _writer_options(only_existing, lease, options) | _convert.options(_convert.data, announce=announce)
        if after is None:
            native["only_new"] = 1
        elif not isinstance(after, EllipsisType):
            native["after"] = _convert.number("after", after)
        return self._call(
            lambda it: self._writer_type(it, self.name), lib.inkfast_take_over, options=native, timeout=timeout
        )

    def _campaign(
        self,
        announce: Buffer,
        *,
        only_existing: bool = False,
        lease: Duration | None = None,
        options: LogOptions | None = None,
        timeout: Timeout = None,
    ) -> Operation[W]:
        """Waits until no writer has an announcement, and then takes over. Retries while servers are unavailable.

        Once it has seen the log, it raises `LogDeleted` if that is deleted.
        With `only_existing`, it raises `NotFound` instead of creating the log.
        """
        native = _writer_options(only_existing, lease, options) | {"announce": _convert.data("announce", announce)}
        return self._call(
            lambda it: self._writer_type(it, self.name), lib.inkfast_campaign, options=native, timeout=timeout
        )

    def _open_range(self, start: int | None, end: int | None, allow_incomplete: bool) -> Handle:
        return self._open(read_options(start, end, allow_incomplete))

    def _open_tail(self, start: int) -> Handle:
        return self._open(tail_options(start))

    def _open_tail_new(self) -> Handle:
        return self._open({"only_new": 1})

    def _open(self, options: Options) -> Handle:
        return run(self._call(_reader, lib.inkfast_read, options=options))

    def _open_leaders(self) -> Handle:
        return run(self._call(_reader, lib.inkfast_leaders))

    def _consumer(self, cursor: str, *, at_end: bool = False, timeout: Timeout = None) -> Operation[C]:
        """Follows the log from a cursor on. A new cursor starts at the first remaining record, or `at_end`."""
        name = _convert.text("the name of a cursor", cursor)
        return self._call(
            lambda result: self._consumer_type(_reader(result), self.name, cursor, result.number("position")),
            lib.inkfast_consumer,
            name,
            len(name),
            options={"at_end": _convert.flag("at_end", at_end)},
            timeout=timeout,
        )

    def _info(self, *, timeout: Timeout = None) -> Operation[LogInfo]:
        """Returns the state of the log."""
        return self._call(_decode_info, lib.inkfast_info, timeout=timeout)

    def _first(self, *, timeout: Timeout = None) -> Operation[int]:
        """Returns the first position that has not been trimmed."""
        return self._call(field("first"), lib.inkfast_first, timeout=timeout)

    def _end(self, *, timeout: Timeout = None) -> Operation[int]:
        """Returns the position of the next record. After a writer's crash, it may raise `Incomplete`."""
        return self._call(field("end"), lib.inkfast_end, timeout=timeout)

    def _last(self, *, timeout: Timeout = None) -> Operation[Record | None]:
        """Returns the last record that has not been trimmed, or None if there is none.

        Call it after a takeover. Before, it may raise `Incomplete` if the previous writer has crashed.
        """
        return self._call(_decode_last, lib.inkfast_last, timeout=timeout)

    def _created(self, *, timeout: Timeout = None) -> Operation[None]:
        """Waits until the log exists."""
        return self._call(nothing, lib.inkfast_created, timeout=timeout)

    def _position_at(self, time: Time, *, timeout: Timeout = None) -> Operation[int]:
        """Returns the position of the first record written at or after a `datetime`, or a Unix time in seconds."""
        time_us = _convert.unix_microseconds("time", time)
        return self._call(field("position"), lib.inkfast_position_at_us, time_us, timeout=timeout)

    def _outcome(self, epoch: int, position: int, *, timeout: Timeout = None) -> Operation[Outcome]:
        """Looks up the record that the writer with an epoch has appended at a position."""
        arguments = _convert.number("epoch", epoch), _convert.number("position", position)
        return self._call(
            lambda result: Outcome(result.number("outcome")), lib.inkfast_outcome, *arguments, timeout=timeout
        )

    def _trim(self, before: int, *, timeout: Timeout = None) -> Operation[int]:
        """Deletes the whole segments before a position. Returns the first remaining position.

        It keeps what a cursor or the archiver of the log's policy has not passed.
        """
        return self._call(field("first"), lib.inkfast_trim, _convert.number("before", before), timeout=timeout)

    def _trim_consumed(self, before: int, *, timeout: Timeout = None) -> Operation[int]:
        """The same as `trim`."""
        return self._trim(before, timeout=timeout)

    def _trim_forced(self, before: int, *, timeout: Timeout = None) -> Operation[int]:
        """Like `trim`, whatever the cursors and the archiver need."""
        return self._call(field("first"), lib.inkfast_trim_forced, _convert.number("before", before), timeout=timeout)

    def _trim_older(self, time: Time, *, timeout: Timeout = None) -> Operation[int]:
        """Like `trim`, for the segments whose records are all older than a time."""
        time_us = _convert.unix_microseconds("time", time)
        if time_us > _YEAR_10000_US:
            raise ValueError("time is beyond the year 9999: pass seconds, not milliseconds")
        return self._call(field("first"), lib.inkfast_trim_older_us, time_us, timeout=timeout)

    def _roll(self, *, timeout: Timeout = None) -> Operation[int]:
        """Ends the current segment, so that it can be trimmed. Returns the start of the next. The writer continues."""
        return self._call(field("position"), lib.inkfast_roll, timeout=timeout)

    def _seal(self, *, timeout: Timeout = None) -> Operation[int]:
        """Ends the log permanently, and fences its writer. Returns the end."""
        return self._call(field("end"), lib.inkfast_seal, timeout=timeout)

    def _delete(self, *, timeout: Timeout = None) -> Operation[None]:
        """Deletes the log with its records and cursors, and fences its writer."""
        return self._call(nothing, lib.inkfast_delete, timeout=timeout)

    def _options(self, *, timeout: Timeout = None) -> Operation[LogOptions]:
        """Returns the stored options."""
        return self._call(_decode_options, lib.inkfast_get_options, timeout=timeout)

    def _set_options(self, options: LogOptions, *, timeout: Timeout = None) -> Operation[None]:
        """Changes the settings that `options` names, from the next takeover on."""
        return self._call(nothing, lib.inkfast_set_options, options=_encode_options(options), timeout=timeout)

    def _retention(self, *, timeout: Timeout = None) -> Operation[Retention]:
        """Returns the retention policy."""
        return self._call(_decode_retention, lib.inkfast_retention, timeout=timeout)

    def _set_retention(self, retention: Retention, *, timeout: Timeout = None) -> Operation[None]:
        """Changes the settings that `retention` names. `Retention()` removes the policy."""
        return self._call(nothing, lib.inkfast_set_retention, options=_encode_retention(retention), timeout=timeout)

    def _properties(self, *, timeout: Timeout = None) -> Operation[Properties]:
        """Returns the values that applications have stored with the log."""
        return self._call(_decode_properties, lib.inkfast_properties, timeout=timeout)

    def _set_properties(self, properties: Properties, *, timeout: Timeout = None) -> Operation[None]:
        """Replaces the properties. Raises `PropertiesChanged` if they have changed since the object was read or set."""
        values, (log_id, version) = _encode_properties(properties), properties._revision
        arguments = field("version"), lib.inkfast_set_properties, log_id, version
        properties._revision = log_id, (yield from self._call(*arguments, options=values, timeout=timeout))

    def _cursors(self, *, timeout: Timeout = None) -> Operation[dict[str, int]]:
        """Returns the position of each cursor, by name."""
        return self._call(_decode_cursors, lib.inkfast_cursors, timeout=timeout)


class BaseCursor:
    def __init__(self, log: BaseLog[Any, Any], name: str) -> None:
        self._call = log._call
        encoded = _convert.text("the name of a cursor", name)
        self._name, self._log = (encoded, len(encoded)), log.name

    def __repr__(self) -> str:
        return f"<inkfast.Cursor {self._name[0].decode()!r} log={self._log!r}>"

    def _get(self, *, timeout: Timeout = None) -> Operation[tuple[int, int]]:
        """Returns the position and the version. Both are 0 if the cursor does not exist."""
        return self._call(
            lambda it: (it.number("position"), it.number("version")),
            lib.inkfast_cursor_get,
            *self._name,
            timeout=timeout,
        )

    def _set(self, position: int, version: int, *, timeout: Timeout = None) -> Operation[int]:
        """Moves the cursor if it still has a version, and returns the new version. Otherwise raises `CursorMoved`."""
        arguments = _convert.number("position", position), _convert.number("version", version)
        return self._call(field("version"), lib.inkfast_cursor_set, *self._name, *arguments, timeout=timeout)

    def _delete(self, *, timeout: Timeout = None) -> Operation[None]:
        """Deletes the cursor."""
        return self._call(nothing, lib.inkfast_cursor_delete, *self._name, timeout=timeout)


def _reader(result: Result) -> Handle:
    return Handle(result.number("reader"))


def _writer_options(only_existing: bool, lease: Duration | None, options: LogOptions | None) -> Options:
    native = _convert.options(_convert.milliseconds, lease=lease)
    if _convert.flag("only_existing", only_existing):
        native["only_existing"] = 1
    if options is not None:
        native |= _encode_options(options)
    return native


def _encode_options(options: LogOptions) -> Options:
    if not isinstance(options, LogOptions):
        raise _convert.wrong_type("options", "LogOptions", options)
    numbers = dict.fromkeys(("ensemble", "write_quorum", "ack_quorum", "segment_bytes"), _convert.number)
    flags = dict.fromkeys(("strict_racks", "survive_rack_loss"), _convert.flag)
    converters: _Converters = {**numbers, **flags, "group": _convert.text, "segment_age": _convert.milliseconds}
    return _encode_given(options, converters, removable={"group"})


def _encode_given(settings: Settings, converters: _Converters, removable: set[str]) -> Options:
    """Converts the settings that were passed to the constructor. None removes a stored setting that is `removable`."""
    native: Options = {}
    for name in vars(settings)["_given"]:
        value = getattr(settings, name)
        if value is None and name in removable:
            native[f"no_{name}"] = 1
        else:
            native[name] = converters[name](name, value)
    return native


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
    converters: _Converters = {
        "age": _convert.milliseconds,
        "bytes": _convert.number,
        "archived_by": _convert.text,
        "ignores_cursors": _convert.flag,
    }
    return _encode_given(retention, converters, removable={"age", "bytes", "archived_by"})


def _decode_retention(result: Result) -> Retention:
    return Retention(
        age=result.seconds("age"),
        bytes=result.optional("bytes"),
        ignores_cursors=result.flag("ignores_cursors"),
        archived_by=result.text("archived_by") or None,
    )


def _encode_properties(properties: Properties) -> Options:
    if not isinstance(properties, Properties):
        raise _convert.wrong_type("properties", "the result of `properties`", properties)
    return _convert.named_values("property", properties.values)


def _decode_properties(result: Result) -> Properties:
    values = {name: result.data("values", index) or b"" for index, name in enumerate(result.texts("names"))}
    return Properties(values, (result.number("log_id"), result.number("version")))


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
        may_be_incomplete=result.flag("may_be_incomplete"),
    )


def _decode_last(result: Result) -> Record | None:
    data = result.data("record")
    if data is None:
        return None
    return Record(result.number("position"), result.number("epoch"), result.number("time") / 1000, data)


def _decode_cursors(result: Result) -> dict[str, int]:
    return {name: result.number("positions", index) for index, name in enumerate(result.texts("names"))}
