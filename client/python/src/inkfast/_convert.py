"""Checks arguments, and converts them for the native library. ctypes alone would silently wrap a number around."""

import inspect
import operator
import os
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta

type Buffer = bytes | bytearray | memoryview
type FilePath = str | os.PathLike[str]
type Duration = float | timedelta
type Time = float | datetime
type Options = dict[str, int | bytes]

_LIMIT = 1 << 63


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def number(name: str, value: int) -> int:
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise wrong_type(name, "an integer", value)
    value = operator.index(value)
    if not 0 <= value < _LIMIT:
        raise ValueError(f"{name} must be at least 0 and less than 2**63")
    return value


def milliseconds(name: str, duration: Duration) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise wrong_type(name, "a number of seconds or a timedelta", seconds)
    if not 0 <= seconds * 1000 < _LIMIT:
        raise ValueError(f"{name} must be at least 0 and less than 2**63 milliseconds")
    return round(seconds * 1000)


def unix_microseconds(name: str, time: Time) -> int:
    seconds = time.timestamp() if isinstance(time, datetime) else time
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise wrong_type(name, "a Unix time in seconds or a datetime", seconds)
    if not 0 <= seconds * 1000 < _LIMIT:
        raise ValueError(f"{name} must be at least 0 and less than 2**63 milliseconds")
    return min(round(seconds * 1_000_000), _LIMIT - 1)


def check_callback(callback: object) -> None:
    if not callable(callback) or inspect.iscoroutinefunction(callback):
        raise TypeError("a callback must be a plain function, and not a coroutine function")


def flag(name: str, value: bool) -> int:
    if not isinstance(value, bool):
        raise wrong_type(name, "True or False", value)
    return int(value)


def text(name: str, value: str) -> bytes:
    if not isinstance(value, str):
        raise wrong_type(name, "a string", value)
    return value.encode()


def path(name: str, value: FilePath) -> bytes:
    if not isinstance(value, str | os.PathLike):
        raise wrong_type(name, "a path", value)
    return os.fsencode(value)


def data(name: str, value: Buffer) -> bytes:
    if type(value) is bytes:
        return value
    try:
        return memoryview(value).tobytes()
    except TypeError:
        raise wrong_type(name, "a bytes-like object", value) from None


def named_values(noun: str, values: Mapping[str, Buffer]) -> Options:
    """Converts values whose names the application has chosen. `noun` says what they are, such as "property"."""
    converted: Options = {}
    for name, value in values.items():
        # The library takes a name as a C string.
        if b"\0" in text(f"the name of a {noun}", name):
            raise ValueError(f"the name of a {noun} must not contain a NUL")
        converted[name] = data(f"the {noun} {name}", value)
    return converted


def options[T](convert: Callable[[str, T], int | bytes], **values: T | None) -> Options:
    """Converts the options that are not None."""
    return {name: convert(name, value) for name, value in values.items() if value is not None}
