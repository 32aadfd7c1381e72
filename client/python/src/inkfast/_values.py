"""Plain values. Durations are in seconds, and points in time are Unix time in seconds, like `time.time()`."""

import builtins
from collections.abc import Mapping
from dataclasses import InitVar, dataclass, field
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import TYPE_CHECKING

from . import _batch, _errors


# Entries and records are not frozen, which would triple the cost of creating one.
@dataclass(slots=True)
class Entry:
    """A confirmed entry of a ledger."""

    id: int
    """The entries of a ledger are numbered from 0."""
    time: float
    payload: bytes

    @property
    def datetime(self) -> datetime:
        """The `time` in UTC."""
        return datetime.fromtimestamp(self.time, UTC)


@dataclass(slots=True)
class Record:
    """A confirmed record of a log."""

    position: int
    epoch: int
    """The epoch of the writer that appended it."""
    time: float
    data: bytes

    @property
    def datetime(self) -> datetime:
        """The `time` in UTC."""
        return datetime.fromtimestamp(self.time, UTC)

    def commands(self) -> list[bytes]:
        """Returns the commands of a batch. Raises `InvalidArgument` if the record is not exactly a batch."""
        commands = _batch.decode(self.data)
        if commands is None:
            raise _errors.create(_errors.Code.INVALID, f"record {self.position} is not a batch of commands")
        return commands


class LedgerState(Enum):
    """Whether a ledger can still grow."""

    OPEN = 1
    """The writer may append, unless it has crashed."""
    IN_RECOVERY = 2
    """A recovery has started, and has not yet determined the last entry."""
    CLOSED = 3
    """The last entry is final."""


@dataclass(frozen=True, kw_only=True)
class BookieInfo:
    """A bookie of the cluster, as the metastore knows it. One that is not running has only an id."""

    id: str
    is_running: bool
    """A bookie that has crashed counts as running until its lease expires."""
    addresses: tuple[str, ...]
    rack: str | None
    read_only: str | None
    """Why it accepts no new entries, or None if it does."""
    capacity_bytes: int
    free_bytes: int


@dataclass(frozen=True, kw_only=True)
class Fragment:
    """The entries of a ledger from `first_entry` up to the next fragment, which are stored on one ensemble."""

    first_entry: int
    bookies: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class LedgerMetadata:
    """The metadata of a ledger. It includes the arguments of `Client.create_ledger`."""

    id: int
    state: LedgerState
    last_entry: int | None
    """None unless the ledger is closed and has entries."""
    length: int | None
    """The total size of the payloads in bytes. None unless the ledger is closed."""
    owner: str
    log: str | None
    """The name of the log, if the ledger is one of its segments."""
    created_at: float
    ensemble: int
    write_quorum: int
    ack_quorum: int
    strict_racks: bool
    survive_rack_loss: bool
    group: str | None
    namespace: str
    custom_metadata: Mapping[str, bytes] = field(hash=False)
    fragments: tuple[Fragment, ...]
    forced_end: str | None = None
    """Why confirmed entries may be missing at the end. None unless an admin has closed the ledger by force."""


@dataclass(frozen=True, kw_only=True)
class Leader:
    """The current writer of a log."""

    epoch: int | None
    """None if the log does not exist."""
    announcement: bytes | None


@dataclass(frozen=True, kw_only=True)
class LogInfo:
    """The state of a log."""

    first: int
    """The first remaining position."""
    end: int
    """The position of the next record."""
    epoch: int
    writer: str
    announcement: builtins.bytes | None
    segment_created_at: float
    segments: int
    deleted_segments: int
    bytes: int
    is_open: bool
    is_sealed: bool
    # The default and the exclusion from comparisons keep programs working that build a `LogInfo` without this field.
    may_be_incomplete: bool = field(default=False, compare=False)
    """Whether records from `end` on may be confirmed, as in `Reader.may_be_incomplete`. `==` ignores it."""


@dataclass(frozen=True, kw_only=True)
class Settings:
    """Remembers which arguments the constructor has got, because only these replace the stored settings of a log.

    In a copy from `dataclasses.replace`, a further setting counts as passed only if it differs from its default.
    """

    # This is no field, but `dataclasses.replace` passes the attribute with that name on.
    _given: InitVar[frozenset[str] | None] = None

    if not TYPE_CHECKING:

        def __new__(cls, *_positional: object, _given: frozenset[str] | None = None, **arguments: object) -> Settings:
            settings = super().__new__(cls)
            given = frozenset(arguments)
            if _given is not None:
                # `replace` passes every field, also those that have only their defaults.
                given = _given.union(name for name in given if arguments[name] != getattr(cls, name))
            object.__setattr__(settings, "_given", given)
            return settings


@dataclass(frozen=True, kw_only=True)
class LogOptions(Settings):
    """How a log is replicated, and when its writer starts a new segment. A `timedelta` is converted to seconds.

    A setting that is not passed keeps its stored value, so the defaults apply only to a new log.
    """

    ensemble: int = 3
    write_quorum: int = 3
    ack_quorum: int = 2
    strict_racks: bool = False
    survive_rack_loss: bool = False
    group: str | None = None
    segment_bytes: int = 1 << 30
    segment_age: float = 3600.0

    def __post_init__(self, _given: frozenset[str] | None) -> None:
        _store_seconds(self, "segment_age")

    if TYPE_CHECKING:

        def __init__(
            self,
            *,
            ensemble: int = ...,
            write_quorum: int = ...,
            ack_quorum: int = ...,
            strict_racks: bool = ...,
            survive_rack_loss: bool = ...,
            group: str | None = ...,
            segment_bytes: int = ...,
            segment_age: float | timedelta = ...,
        ) -> None: ...


@dataclass(frozen=True, kw_only=True)
class Retention(Settings):
    """When records are deleted. None is no limit. A `timedelta` is converted to seconds.

    A setting that is not passed keeps its stored value.
    """

    age: float | None = None
    bytes: int | None = None
    ignores_cursors: bool = False
    archived_by: str | None = None
    """The client that must have archived a record before it is deleted."""

    def __post_init__(self, _given: frozenset[str] | None) -> None:
        _store_seconds(self, "age")

    if TYPE_CHECKING:

        def __init__(
            self,
            *,
            age: float | timedelta | None = ...,
            bytes: int | None = ...,
            ignores_cursors: bool = ...,
            archived_by: str | None = ...,
        ) -> None: ...


def _store_seconds(frozen: object, name: str) -> None:
    if isinstance(value := getattr(frozen, name), timedelta):
        object.__setattr__(frozen, name, value.total_seconds())


@dataclass
class Properties:
    """The properties of a log as they were read. Change `values`, and pass the object to `Log.set_properties`."""

    values: dict[str, bytes]
    """At most 16 KiB, including the names. ACLs do not keep them secret."""
    _revision: tuple[int, int] = field(default=(0, 0), repr=False, compare=False)


@dataclass(frozen=True, kw_only=True)
class WriterStatus:
    """The state of a writer. For a ledger, a record is an entry, and a position is the id of an entry."""

    is_closed: bool
    end: int
    """The position of the next record."""
    unconfirmed_records: int
    unconfirmed_bytes: int
    oldest_unconfirmed: float | None
    """The age of the oldest unconfirmed record."""
    latency: float
    missing_bookies: int
    bookie_failures: int
    bookies: tuple[str, ...]


class Outcome(Enum):
    """What became of a record after `UnknownOutcome`."""

    IN_LOG = 1
    NOT_IN_LOG = 2
    UNDECIDED = 3
    """Take over, or wait until another client has, and ask again."""
    TRIMMED = 4
