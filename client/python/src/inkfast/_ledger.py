"""The operations of a ledger's reader."""

from collections.abc import Callable

from . import _convert
from ._calls import Operation, Result, Timeout, call, deadline_after, field, run
from ._native import Handle, lib
from ._reader import parse_entries, read_options, tail_options
from ._values import Entry, Fragment, LedgerMetadata, LedgerState


class BaseLedgerReader:
    def __init__(self, result: Result, id: int) -> None:
        self._handle = Handle(result.number("ledger"))
        self._id = id

    def __repr__(self) -> str:
        return f"<inkfast.LedgerReader ledger={self._id}>"

    @property
    def id(self) -> int:
        """The id of the ledger."""
        return self._id

    @property
    def metadata(self) -> LedgerMetadata:
        """The metadata that this reader has last read. It sends no request."""
        return run(call(decode_metadata, lib.inkfast_ledger_metadata, self._handle.value))

    def _last_add_confirmed(self, *, timeout: Timeout = None) -> Operation[int | None]:
        """Returns the id of the highest entry that can be read, or None if there is none.

        If the writer has crashed, later entries may have been confirmed to it. `Client.recover_ledger` finds them.
        """
        return call(
            lambda result: result.optional("last_entry"),
            lib.inkfast_last_add_confirmed,
            self._handle.value,
            deadline=deadline_after(timeout),
        )

    def _length(self, *, timeout: Timeout = None) -> Operation[int]:
        """Returns the bytes of the entries up to the last add confirmed. For an open ledger, it reads that entry."""
        return call(field("length"), lib.inkfast_ledger_length, self._handle.value, deadline=deadline_after(timeout))

    def _fetch(self, start: int, end: int, *, timeout: Timeout = None) -> Operation[list[Entry]]:
        """Like `read`, but returns a list, of at most 1 GiB. That costs less for a short range."""
        return fetch(lib.inkfast_ledger_fetch, self._handle, start, end, timeout)

    def _open_range(self, start: int | None, end: int | None, allow_incomplete: bool) -> Handle:
        return self._open(read_options(start, end, allow_incomplete))

    def _open_tail(self, start: int) -> Handle:
        return self._open(tail_options(start))

    def _open(self, options: _convert.Options) -> Handle:
        return Handle(run(call(field("reader"), lib.inkfast_ledger_read, self._handle.value, options=options)))


def fetch(
    function: Callable[..., int], handle: Handle, start: int, end: int, timeout: Timeout
) -> Operation[list[Entry]]:
    def decode(result: Result) -> list[Entry]:
        items = result.data("items") or b""
        return parse_entries(items, len(items))

    bounds = _convert.number("start", start), _convert.number("end", end)
    return call(decode, function, handle.value, *bounds, deadline=deadline_after(timeout))


def decode_metadata(result: Result) -> LedgerMetadata:
    return LedgerMetadata(
        id=result.number("id"),
        state=LedgerState(result.number("state")),
        last_entry=result.optional("last_entry"),
        length=result.optional("length"),
        owner=result.text("owner"),
        log=result.text("log") or None,
        created_at=result.number("created_at") / 1000,
        ensemble=result.number("ensemble"),
        write_quorum=result.number("write_quorum"),
        ack_quorum=result.number("ack_quorum"),
        strict_racks=result.flag("strict_racks"),
        survive_rack_loss=result.flag("survive_rack_loss"),
        group=result.text("group") or None,
        namespace=result.text("namespace"),
        custom_metadata=_decode_custom_metadata(result),
        fragments=_decode_fragments(result),
        forced_end=None if result.data("forced_end") is None else result.text("forced_end"),
    )


def _decode_custom_metadata(result: Result) -> dict[str, bytes]:
    names = result.texts("custom_names")
    return {name: result.data("custom_values", index) or b"" for index, name in enumerate(names)}


def _decode_fragments(result: Result) -> tuple[Fragment, ...]:
    # The library returns the ensembles of all fragments in one list.
    all_bookies = result.texts("bookies")
    ensemble = result.number("ensemble")
    fragments = []
    for index, first_entry in enumerate(result.numbers("fragments")):
        bookies = all_bookies[index * ensemble : (index + 1) * ensemble]
        fragments.append(Fragment(first_entry=first_entry, bookies=tuple(bookies)))
    return tuple(fragments)
