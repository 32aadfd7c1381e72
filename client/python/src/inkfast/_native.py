"""Loads the native library, and declares the functions of inkfast.h."""

import ctypes
import os
from ctypes import c_char_p, c_int32, c_int64, c_uint64, c_void_p
from pathlib import Path
from typing import Any, NoReturn

VERSION = "0.2.0"

_HANDLE = _NUMBER = c_uint64
_BYTES = (c_char_p, c_uint64)
_BUFFER = (c_void_p, c_uint64)
_LOG = (_HANDLE, *_BYTES)

# The type of each function's result, and then those of its arguments.
SIGNATURES: dict[str, tuple[Any, ...]] = {
    "inkfast_version": (c_int64, *_BUFFER),
    "inkfast_free": (c_int32, _HANDLE),
    "inkfast_options_new": (_HANDLE,),
    "inkfast_options_number": (c_int32, _HANDLE, c_char_p, c_int64),
    "inkfast_options_bytes": (c_int32, _HANDLE, c_char_p, *_BYTES),
    "inkfast_wait": (c_int32, _HANDLE, c_int64),
    "inkfast_result_number": (c_int64, _HANDLE, c_char_p, _NUMBER),
    "inkfast_result_bytes": (c_int64, _HANDLE, c_char_p, _NUMBER, *_BUFFER),
    "inkfast_queue_new": (_HANDLE,),
    "inkfast_queue_fd": (c_int32, _HANDLE),
    "inkfast_notify": (c_int32, _HANDLE, _HANDLE),
    "inkfast_queue_next": (c_int64, _HANDLE, c_int64),
    "inkfast_connect": (_HANDLE, _HANDLE),
    "inkfast_disconnect": (_HANDLE, _HANDLE),
    "inkfast_list_logs": (_HANDLE, _HANDLE),
    "inkfast_list_bookies": (_HANDLE, _HANDLE),
    "inkfast_metrics": (_HANDLE, _HANDLE),
    "inkfast_create_ledger": (_HANDLE, _HANDLE, _HANDLE, _HANDLE),
    "inkfast_open_ledger": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_recover_ledger": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_delete_ledger": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_list_ledgers": (_HANDLE, _HANDLE, _HANDLE),
    "inkfast_ledger_metadata": (_HANDLE, _HANDLE),
    "inkfast_last_add_confirmed": (_HANDLE, _HANDLE),
    "inkfast_ledger_read": (_HANDLE, _HANDLE, _HANDLE),
    "inkfast_ledger_fetch": (_HANDLE, _HANDLE, _NUMBER, _NUMBER),
    "inkfast_ledger_length": (_HANDLE, _HANDLE),
    "inkfast_writer_metadata": (_HANDLE, _HANDLE),
    "inkfast_writer_fetch": (_HANDLE, _HANDLE, _NUMBER, _NUMBER),
    "inkfast_close_at_last_add_confirmed": (_HANDLE, _HANDLE),
    "inkfast_take_over": (_HANDLE, *_LOG, _HANDLE),
    "inkfast_campaign": (_HANDLE, *_LOG, _HANDLE),
    "inkfast_append": (c_int64, _HANDLE, _HANDLE, *_BYTES),
    "inkfast_append_grouped": (c_int64, _HANDLE, *_BYTES),
    "inkfast_reserve": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_confirmed": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_flush": (_HANDLE, _HANDLE),
    "inkfast_ensure_linearizable": (_HANDLE, _HANDLE),
    "inkfast_closed": (_HANDLE, _HANDLE),
    "inkfast_close": (_HANDLE, _HANDLE, _HANDLE),
    "inkfast_status": (_HANDLE, _HANDLE),
    "inkfast_read": (_HANDLE, *_LOG, _HANDLE),
    "inkfast_writer_read": (_HANDLE, _HANDLE, _HANDLE),
    "inkfast_leaders": (_HANDLE, *_LOG),
    "inkfast_events": (_HANDLE, c_int32),
    "inkfast_consumer": (_HANDLE, *_LOG, *_BYTES, _HANDLE),
    "inkfast_ready": (_HANDLE, _HANDLE),
    "inkfast_take": (c_int64, _HANDLE, *_BUFFER),
    "inkfast_commit": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_lag": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_records_behind": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_seek": (_HANDLE, _HANDLE, _NUMBER),
    "inkfast_info": (_HANDLE, *_LOG),
    "inkfast_first": (_HANDLE, *_LOG),
    "inkfast_end": (_HANDLE, *_LOG),
    "inkfast_last": (_HANDLE, *_LOG),
    "inkfast_created": (_HANDLE, *_LOG),
    "inkfast_position_at": (_HANDLE, *_LOG, _NUMBER),
    "inkfast_position_at_us": (_HANDLE, *_LOG, _NUMBER),
    "inkfast_outcome": (_HANDLE, *_LOG, _NUMBER, _NUMBER),
    "inkfast_trim_forced": (_HANDLE, *_LOG, _NUMBER),
    "inkfast_trim": (_HANDLE, *_LOG, _NUMBER),
    "inkfast_trim_consumed": (_HANDLE, *_LOG, _NUMBER),
    "inkfast_trim_older_us": (_HANDLE, *_LOG, _NUMBER),
    "inkfast_roll": (_HANDLE, *_LOG),
    "inkfast_seal": (_HANDLE, *_LOG),
    "inkfast_delete": (_HANDLE, *_LOG),
    "inkfast_get_options": (_HANDLE, *_LOG),
    "inkfast_set_options": (_HANDLE, *_LOG, _HANDLE),
    "inkfast_retention": (_HANDLE, *_LOG),
    "inkfast_set_retention": (_HANDLE, *_LOG, _HANDLE),
    "inkfast_properties": (_HANDLE, *_LOG),
    "inkfast_set_properties": (_HANDLE, *_LOG, _NUMBER, _NUMBER, _HANDLE),
    "inkfast_cursors": (_HANDLE, *_LOG),
    "inkfast_cursor_get": (_HANDLE, *_LOG, *_BYTES),
    "inkfast_cursor_set": (_HANDLE, *_LOG, *_BYTES, _NUMBER, _NUMBER),
    "inkfast_cursor_delete": (_HANDLE, *_LOG, *_BYTES),
}


def _declare(library: ctypes.CDLL, name: str) -> Any:
    function = getattr(library, name)
    function.restype, *function.argtypes = SIGNATURES[name]
    return function


def load(path: str, version: str) -> ctypes.PyDLL:
    """Loads a library that must have a version. Its functions keep the interpreter lock, so none may wait."""
    try:
        library = ctypes.PyDLL(path)
        buffer = ctypes.create_string_buffer(64)
        _declare(library, "inkfast_version")(buffer, len(buffer))
    except (OSError, AttributeError) as error:
        raise ImportError(f"cannot load Inkfast's native library: {error}") from error
    found = buffer.value.decode()
    if found != version:
        raise ImportError(f"the native library {path} has version {found}, but this package needs version {version}")
    for name in SIGNATURES:
        _declare(library, name)
    return library


PATH = os.environ.get("INKFAST_LIBRARY") or str(Path(__file__).with_name("libinkfast_c.so"))
lib = load(PATH, VERSION)


class Handle:
    """Owns an object of the library. The library never reuses a handle, so freeing one twice is harmless."""

    # Keep the function in the class, because the module's globals may be gone when a finalizer runs at exit.
    _free = lib.inkfast_free

    def __init__(self, value: int) -> None:
        self.value = value
        self.is_freed = False

    def free(self) -> None:
        self.is_freed = True
        self._free(self.value)

    __del__ = free

    def __reduce__(self) -> NoReturn:
        raise TypeError("Inkfast's clients, writers and readers cannot be copied or pickled; connect in each process")
