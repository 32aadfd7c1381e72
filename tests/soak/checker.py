"""Records what clients were told about a log, and checks it against client/docs/guarantees.md and its policy.

It uses no code of Inkfast. A contradiction fails at once, and `verify` checks what only the end of the run decides.
"""

import itertools
import math
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from launcher.processes import Failure, require

# A restore may undo the last changes of the metadata. The manual's 200 ms do not hold on a busy machine.
MIRROR_LAG = 10


@dataclass(frozen=True, eq=False)
class Burst:
    """Records that a writer has submitted together. Each is `PAYLOAD.NUMBER.INDEX`."""

    number: int
    count: int
    checksum: int
    prefix_bytes: int
    epoch: int
    # Only the bursts of one task of the writer have an order.
    task: int
    submitted: float
    is_from_fenced_writer: bool


class Record(NamedTuple):
    burst: Burst
    offset: int

    def __str__(self) -> str:
        return f"record {self.burst.number}.{self.offset} of epoch {self.burst.epoch}"

    @property
    def size(self) -> int:
        return self.burst.prefix_bytes + len(str(self.offset))


@dataclass
class Cursor:
    """The bounds of a cursor's position: a commit without a response may have taken effect."""

    confirmed: int = 0
    requested: int = 0


@dataclass(eq=False)
class History:
    name: str
    max_age: int | None = None
    max_bytes: int | None = None

    bursts: list[Burst] = field(default_factory=list)
    # What a writer or a reader was told, in both directions.
    records: dict[int, Record] = field(default_factory=dict)
    positions: dict[Record, int] = field(default_factory=dict)
    refusals: dict[Record, float] = field(default_factory=dict)
    confirmations: int = 0
    # The position after the last confirmed record.
    confirmed_end: int = 0
    # When the newest confirmed record was submitted.
    newest_confirmed: float = 0
    # The first position of each epoch.
    takeovers: dict[int, int] = field(default_factory=dict)
    fenced_below: int = 0
    cursors: dict[str, Cursor] = field(default_factory=dict)
    # The position of the last snapshot, up to which the writer trims.
    snapshot: int = 0
    # When each first position was first reported.
    trims: dict[int, float] = field(default_factory=dict)
    # The periods in which a restore may have undone what clients were told.
    restores: list[tuple[float, float]] = field(default_factory=list)
    # The positions that the restore of the whole cluster has skipped, and the highest epoch before that restore.
    gap: range | None = None
    last_lost_epoch: int = -1

    def require(self, condition: object, message: str) -> None:
        require(condition, f"log {self.name}: {message}")

    def took_over(self, epoch: int, start: int) -> None:
        self.require(epoch not in self.takeovers, f"epoch {epoch} was given out twice")
        self.require(epoch > self.last_lost_epoch, f"epoch {epoch} is not above those of the lost cluster")
        self.takeovers[epoch] = start
        self.fenced_below = max(self.fenced_below, epoch)

    def next_prefix(self, payload: str) -> str:
        """Returns the prefix of the records of the next burst."""
        return f"{payload}.{len(self.bursts)}."

    def submit(
        self, epoch: int, payload: str, count: int, task: int = 0, submitted: float | None = None
    ) -> tuple[Burst, str]:
        """Returns a new burst, and the prefix of its records. By default, it is submitted now."""
        if submitted is None:
            submitted = time.monotonic()
        number, checksum = len(self.bursts), zlib.crc32(payload.encode())
        prefix = self.next_prefix(payload)
        burst = Burst(number, count, checksum, len(prefix), epoch, task, submitted, epoch < self.fenced_below)
        self.bursts.append(burst)
        return burst, prefix

    def confirm(self, record: Record, position: int) -> None:
        self.require(not record.burst.is_from_fenced_writer, f"{record} was submitted after a fence, and confirmed")
        self._place(record, position, "its writer")
        self.confirmations += 1
        self.confirmed_end = max(self.confirmed_end, position + 1)
        self.newest_confirmed = max(self.newest_confirmed, record.burst.submitted)

    def refuse(self, record: Record) -> None:
        self.refusals[record] = time.monotonic()

    def read(self, reader: str, expected: int, position: int, text: str) -> None:
        self.require(position == expected, f"{reader} got position {position} instead of {expected}")
        try:
            payload, number, offset = text.split(".")
            record = Record(self.bursts[int(number)], int(offset))
        except ValueError, IndexError:
            raise Failure(f"log {self.name}: {reader} read {text[-80:]!r} at {position}, which nobody wrote") from None
        is_intact = zlib.crc32(payload.encode()) == record.burst.checksum and record.offset < record.burst.count
        self.require(is_intact, f"{reader} read a corrupt {record} at {position}")
        self._place(record, position, reader)

    def _place(self, record: Record, position: int, witness: str) -> None:
        if (other := self.records.setdefault(position, record)) != record:
            raise Failure(f"log {self.name}: position {position} had {other}, but has {record} for {witness}")
        if (earlier := self.positions.setdefault(record, position)) != position:
            raise Failure(f"log {self.name}: {record} was at {earlier}, but is at {position} for {witness}")

    def starts_at(self, first: int) -> None:
        """Notes that the records before this position are trimmed."""
        if first > 0:
            may_trim = self.max_age or self.max_bytes or first <= self.snapshot
            self.require(may_trim, f"trimmed to {first} without a retention policy or a snapshot")
            self.trims.setdefault(first, time.monotonic())
        for name, cursor in self.cursors.items():
            self.require(first <= cursor.requested, f"trimmed to {first}, beyond cursor {name} at {cursor.requested}")

    def resumes_at(self, name: str, position: int) -> None:
        cursor = self.cursors[name]
        self.require(cursor.confirmed <= position <= cursor.requested, f"{name} resumes at {position}: {cursor}")

    def committed(self, name: str, position: int, asked: float) -> None:
        if not self._was_restored_since(asked):
            self.cursors[name].confirmed = position

    def cursor_moved(self, name: str, opened: float) -> None:
        """Only a restore can move a cursor behind the back of its consumer."""
        self.require(self._was_restored_since(opened), f"the commit of {name} failed with CursorMoved")

    def _was_restored_since(self, when: float) -> bool:
        return any(when <= to for _, to in self.restores)

    def restored(self, lost_at: float) -> None:
        """Applies what bookie/control/src/metastore_recovery.rs says that a recovery loses, and fences all writers."""
        self.restores.append((lost_at - MIRROR_LAG, time.monotonic()))
        self.fenced_below = max(self.takeovers, default=-1) + 1
        for cursor in self.cursors.values():
            cursor.confirmed = 0

    def verify(self, end: int) -> None:
        """Checks the whole history, once the log is sealed at `end` and all that remains of it was read."""
        self.verify_records(end)
        for first, when in self.trims.items():
            self._verify_trim(first, when, end)

    def verify_records(self, end: int) -> None:
        self.require(self.confirmations, "no record was confirmed")
        last = max(self.records)
        self.require(last < end, f"ends at {end}, but had {self.records[last]} at {last}")
        for record, when in self.refusals.items():
            if record in self.positions and not any(since <= when <= to for since, to in self.restores):
                raise Failure(f"log {self.name}: {record} was refused, but is at {self.positions[record]}")
        self._verify_order()

    def _verify_order(self) -> None:
        """Each task's records are in the order of their submission, between their takeover and the next."""
        epochs = sorted(self.takeovers)
        ends = {epoch: self.takeovers[successor] for epoch, successor in itertools.pairwise(epochs)}
        previous: dict[int, tuple[int, int, int]] = {}
        for position, record in sorted(self.records.items()):
            epoch = record.burst.epoch
            if not self.takeovers[epoch] <= position < ends.get(epoch, math.inf):
                raise Failure(f"log {self.name}: {record} is at {position}, outside its epoch: {self.takeovers}")
            if (current := (epoch, record.burst.number, record.offset)) <= previous.get(record.burst.task, ()):
                raise Failure(f"log {self.name}: {record} at {position} is out of order")
            previous[record.burst.task] = current

    def _between(self, first: int, end: int) -> Iterator[Record]:
        for position in range(first, end):
            self.require(position in self.records, f"no reader got position {position}, although cursors hold the log")
            yield self.records[position]

    def _verify_trim(self, first: int, when: float, end: int) -> None:
        if self.max_age:
            age = when - next(self._between(first - 1, first)).burst.submitted
            self.require(age >= self.max_age, f"position {first - 1} was trimmed after {age:.1f} s, before its time")
        if self.max_bytes:
            kept = itertools.takewhile(lambda record: record.burst.submitted <= when, self._between(first, end))
            size = sum(record.size for record in kept)
            self.require(size >= self.max_bytes, f"the trim to {first} kept {size} of {self.max_bytes} bytes")

    def trimmed_records(self) -> int:
        first = max(self.trims, default=0)
        return sum(1 for position in self.records if position < first)

    def retained_bytes(self) -> int:
        """Estimates the size of the records that are not known to be trimmed, with a header for each."""
        oldest = self.records.get(max(self.trims, default=0))
        return sum(it.count * (it.prefix_bytes + 100) for it in self.bursts[oldest.burst.number if oldest else 0 :])

    def overdue(self) -> int:
        """Returns a position up to which retention must trim: the newer records exceed twice the limit."""
        size, now = 0, time.monotonic()
        for position in sorted(self.records, reverse=True):
            record = self.records[position]
            size += record.size
            if size > 2 * (self.max_bytes or math.inf) or now - record.burst.submitted > 2 * (self.max_age or math.inf):
                return position
        return 0
