"""An unmodified SQLite whose commits survive the loss of its machine. sqlite.md explains it.

The log is the database, and the local file only a cache of it. After each local commit, the primary appends the new
pages in SQLite's write-ahead log (WAL), and waits for their confirmation. A standby writes them to a file of its own.
"""

import contextlib
import io
import os
import sqlite3
import struct
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import inkfast

PAGE_BYTES = 4096
# The header of the WAL, and that of each frame: its page, and the number of all pages if it ends a transaction.
WAL_HEADER_BYTES, FRAME = 32, struct.Struct(">II16x")
# A record has MAGIC, its flags and the number of all pages, and then some pages, each after its number.
RECORD, PAGE = struct.Struct(">4sBI"), struct.Struct(f">I{PAGE_BYTES}s")
MAGIC = b"SQL1"
# A transaction, or a snapshot of all pages, takes the records from FIRST to LAST.
FIRST, LAST, SNAPSHOT = 1, 2, 4
RECORD_PAGES_MAX = 256
CHECKPOINT_BYTES = 4 << 20
# A snapshot is due when the log has grown by this much, and by twice the size of the database.
SNAPSHOT_BYTES = 4 << 20
# No other connection can see a commit before it is confirmed, and only this class empties the WAL.
PRAGMAS = {"page_size": PAGE_BYTES, "locking_mode": "exclusive", "journal_mode": "wal", "wal_autocheckpoint": 0}


class Replica:
    """A file with the complete transactions before a position of the log."""

    def __init__(self, file: io.BufferedRandom) -> None:
        self.file = file
        self.position = 0
        self.bytes_since_snapshot = 0
        self.needs_snapshot = False
        self.parts: list[bytes] = []

    def follow(self, read: Callable[[int], inkfast.Reader[inkfast.Record]]) -> None:
        """Applies the records from `position` on."""
        while True:
            try:
                with read(self.position) as records:
                    for record in records:
                        self.apply(record)
                return
            except inkfast.Trimmed as trimmed:
                self.position, self.needs_snapshot = trimmed.first, True

    def apply(self, record: inkfast.Record) -> None:
        _, flags, page_count = RECORD.unpack_from(record.data)
        if flags & FIRST:
            # A primary that crashed may have left the beginning of a transaction.
            self.parts = []
            self.needs_snapshot &= not flags & SNAPSHOT
        if self.needs_snapshot:
            raise RuntimeError("the log does not begin with a snapshot: only its primary may trim it")
        self.parts.append(record.data)
        self.bytes_since_snapshot += len(record.data)
        if flags & LAST:
            for part in self.parts:
                for number, page in PAGE.iter_unpack(part[RECORD.size :]):
                    self.file.seek((number - 1) * PAGE_BYTES)
                    self.file.write(page)
            self.file.truncate(page_count * PAGE_BYTES)
            self.bytes_since_snapshot *= not flags & SNAPSHOT
        self.position = record.position + 1


class Database:
    """The primary. Threads can share it. After an error of Inkfast it is closed, and a commit may have taken effect."""

    def __init__(self, config: str | Path, log: str, name: str, directory: str | None = None, lease: float = 5) -> None:
        """Follows a log as a standby, and returns when this instance has become the primary."""
        self.lock = threading.RLock()
        self.is_closed = self.is_ahead = self.is_own_statement = False
        with contextlib.ExitStack() as resources:
            path = Path(resources.enter_context(tempfile.TemporaryDirectory(dir=directory)), "cache.db")
            # It stays open: closing any descriptor of the file would release SQLite's locks.
            self.file = resources.enter_context(path.open("w+b"))
            self.log = resources.enter_context(inkfast.connect(config)).log(log)
            with contextlib.suppress(inkfast.NotFound, inkfast.Trimmed), self.log.read() as records:
                if (first := records.next()) and not first.data.startswith(MAGIC):
                    raise ValueError(f"the log {log} holds something other than a database")
            replica = Replica(self.file)
            with following(config, log, replica):
                self.writer = self.log.campaign(name.encode(), lease=lease)
            replica.follow(lambda position: self.log.read(position, self.writer.start))
            if replica.needs_snapshot:
                raise RuntimeError("the log has no snapshot: only its primary may trim it")
            self.file.flush()
            self.bytes_since_snapshot = replica.bytes_since_snapshot
            self._sql = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
            resources.callback(self._sql.close)
            for pragma, value in (PRAGMAS | {"synchronous": "off", "foreign_keys": "on"}).items():
                self.execute_own(f"pragma {pragma}={value}")
            # The first read creates the WAL.
            self.execute_own("pragma schema_version")
            self._sql.set_authorizer(self.authorize)
            self.wal = resources.enter_context(open(f"{path}-wal", "rb", buffering=0))
            self.shipped = WAL_HEADER_BYTES
            self.resources = resources.pop_all()

    @contextlib.contextmanager
    def transaction(self) -> Iterator[sqlite3.Cursor]:
        """Commits at the end of the block, and waits until that is confirmed. An exception rolls back."""
        with self.lock:
            if not self.is_closed and self._sql.in_transaction:
                raise RuntimeError("transactions cannot be nested: use the cursor of the block")
            if self.is_closed or self.is_ahead:
                self.discard()
                raise inkfast.Closed("the database is closed: create a new one")
            # It stays set if anything, even Ctrl-C, comes between a local commit and its confirmation.
            self.is_ahead = True
            try:
                self.maintain()
                # Its release commits, and fails if a statement has rolled the transaction back.
                self.execute_own("savepoint own")
                try:
                    with contextlib.closing(self._sql.cursor()) as cursor:
                        yield cursor
                    self.execute_own("release own")
                except Exception:
                    self.roll_back()
                    raise
                self.ship()
            finally:
                if self.is_ahead:
                    self.discard()

    def query(self, statement: str, parameters: Sequence[object] = ()) -> list[Any]:
        """Returns rows that reflect every confirmed commit, of any primary, and no other."""
        with self.transaction() as sql:
            return sql.execute(statement, parameters).fetchall()

    def close(self) -> None:
        """Steps down, and deletes the local file."""
        with self.lock, contextlib.suppress(inkfast.Error):
            self.writer.close()
        self.discard()

    def discard(self) -> None:
        with self.lock:
            self.is_closed = True
            self.resources.close()

    def authorize(self, action: int, name: str | None, value: str | None, *_: object) -> int:
        """Denies the statements that could commit or move pages without this class."""
        key = str(name).lower()
        is_reserved = (
            action in (sqlite3.SQLITE_TRANSACTION, sqlite3.SQLITE_ATTACH)
            or (action == sqlite3.SQLITE_SAVEPOINT and str(value).lower() == "own")
            or (action == sqlite3.SQLITE_PRAGMA and (key == "wal_checkpoint" or (key in PRAGMAS and value is not None)))
        )
        return sqlite3.SQLITE_DENY if is_reserved and not self.is_own_statement else sqlite3.SQLITE_OK

    def execute_own(self, statement: str) -> list[Any]:
        self.is_own_statement = True
        try:
            # The comment keeps a caller's statement from matching this one in the cache, which skips `authorize`.
            return self._sql.execute(f"{statement} /* own */").fetchall()
        finally:
            self.is_own_statement = False

    def ship(self) -> None:
        """Waits until the last local commit is confirmed."""
        pages, page_count = self.read_commits()
        if pages:
            self.append(0, page_count, len(pages), pages.items())
        else:
            # What the transaction has read is current only if no other primary has taken over.
            self.writer.ensure_linearizable()
        self.is_ahead = False

    def roll_back(self) -> None:
        if self._sql.in_transaction:
            self.execute_own("rollback")
        # After `insert or rollback`, the remaining statements of the block run in autocommit mode.
        if not self.read_commits()[0]:
            self.ship()

    def read_commits(self) -> tuple[dict[int, bytes], int]:
        """Returns the pages that were committed since the last call, and the number of all pages."""
        self.wal.seek(self.shipped)
        frames, start = self.wal.readall(), self.shipped
        pages: dict[int, bytes] = {}
        uncommitted: dict[int, bytes] = {}
        page_count = 0
        for end in range(FRAME.size + PAGE_BYTES, len(frames) + 1, FRAME.size + PAGE_BYTES):
            number, count = FRAME.unpack_from(frames, end - PAGE_BYTES - FRAME.size)
            uncommitted[number] = frames[end - PAGE_BYTES : end]
            # The frames after the last commit are from a transaction that was rolled back.
            if count:
                pages, uncommitted, page_count, self.shipped = pages | uncommitted, {}, count, start + end
        return pages, page_count

    def append(self, flags: int, page_count: int, count: int, pages: Iterable[tuple[int, bytes]]) -> None:
        """Appends `count` pages of a database with `page_count` pages, and waits until all are confirmed."""
        remaining = iter(pages)
        for start in range(0, count, RECORD_PAGES_MAX):
            end = min(start + RECORD_PAGES_MAX, count)
            header = RECORD.pack(MAGIC, flags | FIRST * (start == 0) | LAST * (end == count), page_count)
            self.writer.submit(b"".join([header, *(PAGE.pack(*next(remaining)) for _ in range(start, end))]))
        self.writer.flush()
        self.bytes_since_snapshot += count * PAGE.size

    def maintain(self) -> None:
        """Keeps the WAL and the log short."""
        size = os.fstat(self.file.fileno()).st_size
        needs_snapshot = self.bytes_since_snapshot > max(SNAPSHOT_BYTES, 2 * size)
        if needs_snapshot or os.fstat(self.wal.fileno()).st_size > CHECKPOINT_BYTES:
            if self.read_commits()[0] or self.execute_own("pragma wal_checkpoint(truncate)")[0][0]:
                raise RuntimeError("the connection was used outside a transaction")
            self.shipped = WAL_HEADER_BYTES
        if needs_snapshot:
            # A trim deletes only whole segments, so the snapshot starts a new one.
            self.log.roll()
            begin, file = self.writer.flush(), self.file.fileno()
            count = os.fstat(file).st_size // PAGE_BYTES
            pages = ((index + 1, os.pread(file, PAGE_BYTES, index * PAGE_BYTES)) for index in range(count))
            self.append(SNAPSHOT, count, count, pages)
            self.log.trim(begin)
            self.bytes_since_snapshot = 0


@contextlib.contextmanager
def following(config: str | Path, name: str, replica: Replica) -> Iterator[None]:
    """Applies new records in another thread, so that few are left to apply after a takeover."""

    def follow(log: inkfast.Log) -> None:
        while True:
            try:
                log.created()
                replica.follow(log.tail)
                return
            except inkfast.Error as error:
                if not error.retryable:
                    return

    # Closing this client ends the thread.
    with contextlib.ExitStack() as stack, inkfast.connect(config) as client:
        thread = threading.Thread(target=follow, args=(client.log(name),))
        thread.start()
        stack.callback(thread.join)
        yield
