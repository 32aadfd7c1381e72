"""The exceptions, and their mapping from the library's codes and kinds."""

from enum import IntEnum


class Code(IntEnum):
    """The codes of inkfast.h that the binding tells apart."""

    OK = 0
    FENCED = 1
    UNKNOWN = 2
    TRIMMED = 3
    LOST = 4
    LOG_NOT_FOUND = 5
    LOG_DELETED = 6
    CURSOR_MOVED = 8
    NOT_ENOUGH_BOOKIES = 9
    LEDGER_DELETED = 11
    TOO_LARGE = 13
    BEYOND_END = 14
    NOT_CONFIRMED = 15
    WRITER_ENDED = 18
    CLOSED = 19
    TIMED_OUT = 21
    INVALID = 22
    BUDGET_FULL = 26
    DENIED = 27
    SEALED = 28
    PROPERTIES_CHANGED = 29
    ENTRIES_LOST = 30
    DIVERGED = 32
    INCOMPLETE = 34
    PENDING = 100
    BAD_HANDLE = 101
    FORKED = 102
    INTERNAL = 103


class Error(Exception):
    """The base of all errors. Its six direct subclasses tell a program what to do."""

    code: int
    """The number of the error in inkfast.h."""
    retryable: bool = False
    """Whether the same call may succeed later."""
    may_have_happened: bool = False
    """Whether the call may have taken effect despite the error."""


class Unavailable(Error):
    """Servers or resources are unavailable. Retry."""


class TimedOut(Unavailable):
    """A deadline of the client has expired."""


class BudgetFull(Unavailable):
    """The client has too many unconfirmed bytes. Nothing was appended."""


class NotConfirmed(Unavailable):
    """The range ends beyond the last add confirmed of a ledger that is not closed. Retry, or use `tail`."""


class Incomplete(Unavailable):
    """Later records may be confirmed, because the writer has crashed. Take the log over or recover the ledger."""


class Ended(Error):
    """The writer or reader cannot continue. Create a new one."""


class Trimmed(Ended):
    """The next record was trimmed."""

    first: int
    """The first remaining position."""


class Lost(Ended):
    """The records from `start` up to `end` may have been lost. Resume at `end`."""

    start: int
    end: int


class EntriesLost(Lost):
    """An admin has accepted the loss of a ledger's entries from `start` up to `end`. Resume at `end`."""


class Diverged(Ended):
    """The archive has two histories from `start` up to `end`, after a restore of the metastore. Resume at `end`."""

    start: int
    end: int


class Closed(Ended):
    """The client, writer or reader is closed."""


class WriterEnded(Ended):
    """The writer has terminated."""


class Fenced(Error):
    """Another client has taken over the log, or has recovered the ledger.

    From an append to a log: the record is not in the log, and never will be. From an append to a ledger: the entry may
    be in the ledger, and `Client.recover_ledger` shows whether it is.
    """


class CursorMoved(Fenced):
    """Another client has moved the cursor."""


class PropertiesChanged(Fenced):
    """The properties have changed since they were read."""


class UnknownOutcome(Error):
    """The record may be in the log. Take over, and ask `Log.outcome(epoch, position)`. Only logs raise it."""

    epoch: int
    position: int


class NotFound(Error):
    """The log, ledger or entry does not exist."""


class LogDeleted(NotFound):
    """The log was deleted while it was in use."""


class LedgerDeleted(NotFound):
    """The ledger was deleted."""


class BeyondEnd(NotFound):
    """The range ends beyond the last entry of a closed ledger."""


class Invalid(Error):
    """Fix the program, its configuration or its permissions."""


class InvalidArgument(Invalid, ValueError):
    """The library has rejected a value, such as the name of a log."""


class TooLarge(Invalid, ValueError):
    """The record or entry exceeds 16 MiB."""


class Denied(Invalid):
    """The client lacks a permission."""


class Sealed(Invalid):
    """The log is sealed, and accepts no writer."""


class Forked(Invalid):
    """The object was inherited through fork. Connect a new client in the child."""


class Internal(Invalid):
    """A bug in the library. The call may have taken effect."""


_KINDS: dict[int, type[Error]] = {1: Unavailable, 2: Ended, 3: Fenced, 4: UnknownOutcome, 5: NotFound, 6: Invalid}
_CLASSES: dict[int, type[Error]] = {
    Code.UNKNOWN: UnknownOutcome,
    Code.TRIMMED: Trimmed,
    Code.LOST: Lost,
    Code.ENTRIES_LOST: EntriesLost,
    Code.DIVERGED: Diverged,
    Code.LOG_DELETED: LogDeleted,
    Code.LEDGER_DELETED: LedgerDeleted,
    Code.BEYOND_END: BeyondEnd,
    Code.NOT_CONFIRMED: NotConfirmed,
    Code.INCOMPLETE: Incomplete,
    Code.CURSOR_MOVED: CursorMoved,
    Code.TOO_LARGE: TooLarge,
    Code.WRITER_ENDED: WriterEnded,
    Code.CLOSED: Closed,
    Code.TIMED_OUT: TimedOut,
    Code.INVALID: InvalidArgument,
    Code.BUDGET_FULL: BudgetFull,
    Code.DENIED: Denied,
    Code.SEALED: Sealed,
    Code.PROPERTIES_CHANGED: PropertiesChanged,
    Code.FORKED: Forked,
    Code.INTERNAL: Internal,
}

# An exception that a test constructs has the usual code of its class.
Unavailable.code, Ended.code, Fenced.code = int(Code.NOT_ENOUGH_BOOKIES), int(Code.CLOSED), int(Code.FENCED)
NotFound.code, Invalid.code = int(Code.LOG_NOT_FOUND), int(Code.INVALID)
Unavailable.retryable = TimedOut.may_have_happened = UnknownOutcome.may_have_happened = True
for _code, _class in _CLASSES.items():
    _class.code = int(_code)


def create(code: int, message: str, kind: int = 0, **fields: int) -> Error:
    """Returns the exception for a code. A code without a class of its own gets that of its kind."""
    error = (_CLASSES.get(code) or _KINDS.get(kind, Invalid))(message)
    vars(error).update(fields, code=int(code))
    return error


def of_code(code: int) -> Error:
    """Returns the exception for a function that reports only a code."""
    match code:
        case Code.BAD_HANDLE:
            # The binding frees a handle only when it closes the object.
            return create(Code.CLOSED, "the client, writer or reader is closed")
        case Code.BUDGET_FULL:
            return create(code, "the budget for unconfirmed records is full", retryable=True)
        case Code.FORKED:
            return create(code, "the object belongs to the parent process; connect a new client after fork")
        case _:
            message = f"the native library failed with code {code}"
            return create(code, message, may_have_happened=code == Code.INTERNAL)
