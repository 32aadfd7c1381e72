"""Operations: the logic that the blocking API and the asyncio API share.

An operation is a generator. It yields the handle and the deadline of each native call that it has to wait for, and is
resumed once that call has finished. Closing the generator cancels the call. `run` drives an operation in the current
thread, and `_loop.run` drives it in an event loop.
"""

import ctypes
import inspect
import math
import time
from collections.abc import Callable, Generator
from typing import Any

from . import _convert, _errors, _waits
from ._errors import Code
from ._native import lib

type Operation[T] = Generator[tuple[int, float], None, T]
type Timeout = _convert.Duration | None

# The fields of a failed call, each with the attribute of the exception.
_ERROR_FIELDS = {"epoch": "epoch", "position": "position", "first": "first", "from": "start", "to": "end"}


class Result:
    """The fields of a finished call."""

    __slots__ = ("call",)

    def __init__(self, call: int) -> None:
        self.call = call

    def number(self, name: str, index: int = 0) -> int:
        """Returns -1 if the field is absent."""
        value: int = lib.inkfast_result_number(self.call, name.encode(), index)
        return value

    def optional(self, name: str) -> int | None:
        value = self.number(name)
        return None if value < 0 else value

    def numbers(self, name: str) -> list[int]:
        numbers: list[int] = []
        while (item := self.number(name, len(numbers))) >= 0:
            numbers.append(item)
        return numbers

    def flag(self, name: str) -> bool:
        return self.number(name) == 1

    def seconds(self, name: str) -> float | None:
        value = self.number(name)
        return None if value < 0 else value / 1000

    def data(self, name: str, index: int = 0) -> bytes | None:
        size = lib.inkfast_result_bytes(self.call, name.encode(), index, None, 0)
        if size < 0:
            return None
        buffer = ctypes.create_string_buffer(size)
        lib.inkfast_result_bytes(self.call, name.encode(), index, buffer, size)
        return buffer.raw

    def text(self, name: str) -> str:
        return (self.data(name) or b"").decode(errors="replace")

    def texts(self, name: str) -> list[str]:
        texts: list[str] = []
        while (item := self.data(name, len(texts))) is not None:
            texts.append(item.decode(errors="replace"))
        return texts

    def error(self, code: int) -> _errors.Error:
        if code in (Code.BAD_HANDLE, Code.FORKED):
            return _errors.of_code(code)
        fields = {to: value for name, to in _ERROR_FIELDS.items() if (value := self.optional(name)) is not None}
        fields |= {name: self.flag(name) for name in ("retryable", "may_have_happened")}
        return _errors.create(code, self.text("message"), self.number("kind"), **fields)


def field(name: str) -> Callable[[Result], int]:
    """Returns a decoder for a result that is one number."""
    return lambda result: result.number(name)


def nothing(_: Result) -> None:
    """Decodes a result without fields."""


def call[T](
    decode: Callable[[Result], T],
    function: Callable[..., int],
    *arguments: int | bytes,
    options: _convert.Options | None = None,
    deadline: float = math.inf,
) -> Operation[T]:
    """Makes a native call, and returns its decoded result or raises its error. The options are the last argument."""
    handle = function(*arguments) if options is None else start(function, arguments, options)
    try:
        yield handle, deadline
        if code := lib.inkfast_wait(handle, 0):
            raise Result(handle).error(code)
        return decode(Result(handle))
    finally:
        lib.inkfast_free(handle)


def start(function: Callable[..., int], arguments: tuple[int | bytes, ...], options: _convert.Options) -> int:
    """Starts a native call whose last argument is a set of options, and returns its handle."""
    handle = lib.inkfast_options_new()
    try:
        for name, value in options.items():
            if isinstance(value, bytes):
                code = lib.inkfast_options_bytes(handle, name.encode(), value, len(value))
            else:
                code = lib.inkfast_options_number(handle, name.encode(), value)
            if code:
                raise _errors.of_code(code)
        return function(*arguments, handle)
    finally:
        lib.inkfast_free(handle)


def deadline_after(timeout: Timeout) -> float:
    return math.inf if timeout is None else time.monotonic() + _convert.milliseconds("timeout", timeout) / 1000


def run[T](operation: Operation[T]) -> T:
    """Blocks until an operation has finished. An exception, such as KeyboardInterrupt, cancels it."""
    try:
        while True:
            _waits.wait(*next(operation))
    except StopIteration as stop:
        value: T = stop.value
        return value
    finally:
        operation.close()


def publish[F: Callable[..., Any]](wrapper: F, operation: Callable[..., Any]) -> F:
    """Gives a wrapper the documentation and parameters of an operation, and its name without the underscore."""
    wrapper.__doc__ = operation.__doc__
    vars(wrapper)["__signature__"] = inspect.signature(operation).replace(return_annotation=inspect.Signature.empty)
    wrapper.__name__ = wrapper.__qualname__ = operation.__name__.removeprefix("_")
    return wrapper


def blocking[**P, T](operation: Callable[P, Operation[T]]) -> Callable[P, T]:
    """Turns an operation into a function that blocks."""

    def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        return run(operation(*args, **kwargs))

    return publish(wrapper, operation)
