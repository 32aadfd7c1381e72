"""A SQLite database for one process, whose commits survive the loss of its machine. sqlite.md explains it.

The log is the database, and the local file only a cache of it. After each local commit, the primary appends the new
pages in SQLite's write-ahead log (WAL), and waits for their confirmation. A standby writes them to a file of its own.
"""

import contextlib
import io
import logging
import os
import sqlite3
import struct
import tempfile
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn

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
# A step of a snapshot waits this long for the metastore. After a failure, it is repeated after RETRY_SECONDS.
HOUSEKEEPING_TIMEOUT, RETRY_SECONDS = 5, 60
# No other connection can see a commit before it is confirmed, and only this class empties the WAL.
PRAGMAS = {"page_size": str(PAGE_BYTES), "locking_mode": "exclusive", "journal_mode": "wal", "wal_autocheckpoint": "0"}
# A block cannot change these either. SQLite would ignore the first two, and this class needs the third.
FIXED_PRAGMAS = PRAGMAS | {"auto_vacuum": "0", "encoding": "utf-8", "query_only": "0"}
PRAGMA_VALUES = dict.fromkeys(("on", "true", "yes"), "1") | dict.fromkeys(("off", "false", "no", "none"), "0")

ONLY_THE_BLOCK_COMMITS = "only the end of the block commits, and only an exception rolls it back"
OUTSIDE_A_BLOCK = "outside `with database.transaction()`, a write would not reach the log"

logger = logging.getLogger(__name__)
# A program may respond to a failed call by creating a new database, which must then not wait for the one that is open.
databases_with_a_failed_call: dict[tuple[Path, str], Database] = {}
# If one of these logs is missing, it was deleted, and this process must not replace it with an empty one.
seen_logs: set[tuple[Path, str]] = set()


def refusal(reason: str) -> sqlite3.DatabaseError:
    return sqlite3.DatabaseError(f"not authorized: {reason}")


def guarded(method: Callable[..., Any]) -> Any:
    """Makes a method of a connection or a cursor work only in a block, and say why a statement is refused."""

    def call(self: Any, *arguments: Any, **options: Any) -> Any:
        connection: Connection = self if isinstance(self, Connection) else self.connection
        if connection.block_thread != threading.get_ident() and self is not connection.block_cursor:
            raise refusal(OUTSIDE_A_BLOCK)
        # After `insert or rollback`, SQLite would commit each further statement on its own.
        if not connection.in_transaction:
            raise refusal("an earlier statement has rolled back the transaction")
        connection.reason = None
        try:
            result = method(self, *arguments, **options)
        except sqlite3.DatabaseError as error:
            if connection.reason:
                error.args = refusal(connection.reason).args
            raise
        if hasattr(result, "close"):
            connection.opened.add(result)
        return result

    return call


class Cursor(sqlite3.Cursor):
    execute = guarded(sqlite3.Cursor.execute)
    executemany = guarded(sqlite3.Cursor.executemany)
    executescript = guarded(sqlite3.Cursor.executescript)


class Connection(sqlite3.Connection):
    """Lets statements run only inside a block, and lets only the end of the block commit."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.block_thread: int | None = None
        self.block_cursor: sqlite3.Cursor | None = None
        # The cursors and blobs of a block are closed at its end, or they could read later, unconfirmed commits.
        self.opened: weakref.WeakSet[Any] = weakref.WeakSet()
        self.foreign_keys, self.is_own_statement = True, False
        # This is why `authorize` has denied the current statement.
        self.reason: str | None = None
        super().set_authorizer(self.authorize)

    backup = guarded(sqlite3.Connection.backup)
    blobopen = guarded(sqlite3.Connection.blobopen)
    serialize = guarded(sqlite3.Connection.serialize)

    @guarded
    def cursor(self, factory: type[sqlite3.Cursor] = Cursor) -> sqlite3.Cursor:
        return super().cursor(factory)

    def execute(self, *arguments: Any) -> Any:
        return self.cursor().execute(*arguments)

    def executemany(self, *arguments: Any) -> Any:
        return self.cursor().executemany(*arguments)

    def commit(self, *_: object) -> NoReturn:
        raise refusal(OUTSIDE_A_BLOCK if self.block_thread is None else ONLY_THE_BLOCK_COMMITS)

    rollback = executescript = __enter__ = commit

    def close(self) -> None:
        raise refusal("the connection belongs to the database: call `database.close()`")

    def set_authorizer(self, _: object) -> None:
        raise refusal("the database needs its own authorizer")

    def begin_block(self, foreign_keys: bool) -> sqlite3.Cursor:
        self.abort()
        # SQLite ignores this pragma inside a transaction.
        self.execute_own(f"pragma foreign_keys={foreign_keys:d}")
        self.execute_own("pragma query_only=off")
        # Its release commits, and fails if a statement has rolled the transaction back.
        self.execute_own("savepoint own")
        self.foreign_keys, self.block_thread = foreign_keys, threading.get_ident()
        cursor: sqlite3.Cursor = self.cursor()
        self.block_cursor = cursor
        return cursor

    def close_opened(self) -> None:
        while self.opened:
            self.opened.pop().close()

    def end_block(self) -> None:
        """Rolls back what is not committed, and makes SQLite itself refuse the writes that `guarded` cannot see."""
        self.block_thread = self.block_cursor = None
        self.close_opened()
        self.execute_own("pragma query_only=on")
        self.abort()
        # `other.backup(connection)` ignores `query_only`, but cannot overwrite a database that is being read.
        self.execute_own("begin")
        self.execute_own("pragma schema_version")

    def abort(self) -> None:
        if self.in_transaction:
            self.execute_own("rollback")

    def execute_own(self, statement: str) -> list[Any]:
        self.is_own_statement = True
        try:
            # The comment keeps a caller's statement from matching this one in the cache, which skips `authorize`.
            return sqlite3.Cursor(self).execute(f"{statement} /* own */").fetchall()
        finally:
            self.is_own_statement = False

    def authorize(self, action: int, name: str | None, value: str | None, *_: object) -> int:
        if self.is_own_statement or not (reason := self.objection(action, str(name).lower(), value and value.lower())):
            return sqlite3.SQLITE_OK
        self.reason = reason
        return sqlite3.SQLITE_DENY

    def objection(self, action: int, name: str, value: str | None) -> str | None:
        """Returns why a statement would bypass the log or have no effect, if it would."""
        if self.block_thread is None:
            return OUTSIDE_A_BLOCK
        if action == sqlite3.SQLITE_TRANSACTION or (action == sqlite3.SQLITE_SAVEPOINT and value == "own"):
            return ONLY_THE_BLOCK_COMMITS
        if action == sqlite3.SQLITE_ATTACH:
            return "an attached database is not replicated"
        if action == sqlite3.SQLITE_PRAGMA and name == "wal_checkpoint":
            return "the database makes its own checkpoints"
        if action == sqlite3.SQLITE_PRAGMA and value is not None:
            value = PRAGMA_VALUES.get(value, value)
            if name == "foreign_keys" and value != f"{self.foreign_keys:d}":
                if self.foreign_keys:
                    return "SQLite would ignore it here: use `database.transaction(foreign_keys=False)`"
                return "SQLite would ignore it here: omit it, because foreign keys are on again after the block"
            if value != FIXED_PRAGMAS.get(name, value):
                return f"{name} is fixed at {FIXED_PRAGMAS[name]}"
        return None


class Replica:
    """A file with the complete transactions before a position of the log."""

    def __init__(self, file: io.BufferedRandom) -> None:
        self.file = file
        self.position = 0
        self.bytes_since_snapshot = 0
        # The file is outdated until the next snapshot.
        self.needs_snapshot = False
        # The file lacks these records, unless a snapshot follows.
        self.gap: inkfast.Lost | None = None
        # These are the records of an incomplete transaction, or None while they are skipped.
        self.parts: list[bytes] | None = None

    def follow(self, log: inkfast.Log, read: Callable[[int], inkfast.Reader[inkfast.Record]]) -> None:
        """Applies the records from `position` on. It skips trimmed ones, also if an archive has them."""
        while True:
            if self.position < (first := log.first()):
                self.position, self.needs_snapshot, self.parts = first, True, None
            try:
                with read(self.position) as records:
                    for record in records:
                        self.apply(record)
                return
            except inkfast.Trimmed as trimmed:
                self.position, self.needs_snapshot, self.parts = trimmed.first, True, None
            except inkfast.Lost as lost:
                self.position, self.gap, self.parts = lost.end, lost, None

    def apply(self, record: inkfast.Record) -> None:
        _, flags, page_count = RECORD.unpack_from(record.data)
        # A transaction after a gap may build on the lost ones.
        self.needs_snapshot |= self.gap is not None and not flags & SNAPSHOT
        if flags & FIRST:
            # A primary that crashed may have left the beginning of a transaction.
            self.parts = [] if flags & SNAPSHOT or not self.needs_snapshot else None
        self.bytes_since_snapshot += len(record.data)
        if self.parts is not None:
            self.parts.append(record.data)
            if flags & LAST:
                self.write(self.parts, page_count)
            if flags & LAST and flags & SNAPSHOT:
                self.bytes_since_snapshot, self.needs_snapshot, self.gap = 0, False, None
        self.position = record.position + 1

    def write(self, parts: list[bytes], page_count: int) -> None:
        for part in parts:
            for number, page in PAGE.iter_unpack(part[RECORD.size :]):
                self.file.seek((number - 1) * PAGE_BYTES)
                self.file.write(page)
        self.file.truncate(page_count * PAGE_BYTES)


class Database:
    """The primary. Threads can share it. It closes when it is fenced, or cannot tell whether a commit is in the log."""

    def __init__(
        self,
        config: str | Path,
        log: str,
        name: str,
        directory: str | None = None,
        lease: float = 5,
        accepted_gap: int = 0,
    ) -> None:
        """Follows a log as a standby, and returns when this instance has become the primary.

        Raises `Lost` if the log ends with a gap, as after a restore, unless `accepted_gap` is the end of that gap.
        Raises `NotFound` if the log was deleted after this process has seen it.
        """
        self.key = (Path(config).resolve(), log)
        if previous := databases_with_a_failed_call.pop(self.key, None):
            previous.close()
        self.lock = threading.RLock()
        self.is_closed = self.is_ahead = False
        self.pending_trim: int | None = None
        self.next_snapshot_at = time.monotonic()
        with contextlib.ExitStack() as resources:
            path = Path(resources.enter_context(tempfile.TemporaryDirectory(dir=directory)), "cache.db")
            # It stays open: closing any descriptor of the file would release SQLite's locks.
            self.file = resources.enter_context(path.open("w+b"))
            self.log = resources.enter_context(inkfast.connect(config)).log(log)
            unreadable = inkfast.NotFound, inkfast.Trimmed, inkfast.Lost
            with contextlib.suppress(*unreadable), self.log.read(allow_incomplete=True) as records:
                if (first := records.next()) and not first.data.startswith(MAGIC):
                    raise ValueError(f"the log {log} holds something other than a database")
            if self.key not in seen_logs:
                create_if_missing(self.log)
                seen_logs.add(self.key)
            replica = Replica(self.file)
            with following(config, log, replica):
                self.writer = self.log.campaign(name.encode(), only_existing=True, lease=lease)
            replica.follow(self.log, lambda position: self.log.read(position, self.writer.start))
            if replica.gap and (replica.needs_snapshot or replica.gap.end > accepted_gap):
                raise replica.gap
            if replica.needs_snapshot:
                raise RuntimeError("the log has no snapshot: only its primary may trim it")
            self.file.flush()
            self.bytes_since_snapshot = replica.bytes_since_snapshot
            self._sql = sqlite3.connect(path, isolation_level=None, check_same_thread=False, factory=Connection)
            resources.callback(sqlite3.Connection.close, self._sql)
            for pragma, value in (PRAGMAS | {"synchronous": "off"}).items():
                self._sql.execute_own(f"pragma {pragma}={value}")
            # This reads the database, which creates the WAL.
            self._sql.end_block()
            self.wal = resources.enter_context(open(f"{path}-wal", "rb", buffering=0))
            self.shipped = WAL_HEADER_BYTES
            if replica.gap:
                # This records the decision: the next primary begins at the snapshot.
                self.snapshot()
            self.resources = resources.pop_all()

    @contextlib.contextmanager
    def transaction(self, *, foreign_keys: bool = True) -> Iterator[sqlite3.Cursor]:
        """Commits at the end of the block, and waits until that is confirmed. An exception rolls back."""
        with self.lock:
            if not self.is_closed and self._sql.block_thread is not None:
                raise RuntimeError("transactions cannot be nested: use the cursor of the block")
            if self.is_closed or self.is_ahead:
                self.discard()
                raise inkfast.Closed("the database is closed: create a new one")
            try:
                self.maintain()
                # It stays set if anything, even Ctrl-C, comes between a local commit and its confirmation.
                self.is_ahead = True
                try:
                    yield self._sql.begin_block(foreign_keys)
                    self._sql.close_opened()
                    self._sql.execute_own("release own")
                except BaseException as error:
                    self.roll_back()
                    # An error is a result too, such as "no such table", and must not come from a former primary.
                    if isinstance(error, Exception) and not self.is_ahead:
                        self.writer.ensure_linearizable()
                    raise
                self.ship()
            except BaseException as error:
                if isinstance(error, inkfast.Error) or not isinstance(error, Exception):
                    databases_with_a_failed_call[self.key] = self
                raise
            finally:
                if self.is_ahead or self.writer.is_closed:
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

    def ship(self) -> None:
        """Waits until the last local commit is confirmed."""
        self._sql.end_block()
        pages, page_count = self.read_commits()
        if pages:
            self.append(0, page_count, len(pages), pages.items())
        self.is_ahead = False
        if not pages:
            # What the transaction has read is current only if no other primary has taken over.
            self.writer.ensure_linearizable()

    def roll_back(self) -> None:
        self._sql.end_block()
        # `other.backup(connection)` commits immediately, so a block that fails can leave a commit behind.
        self.is_ahead = bool(self.read_commits()[0])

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
        """Keeps the WAL and the log short. Commits do not depend on that, so a failure only postpones it."""
        is_due = self.bytes_since_snapshot > max(SNAPSHOT_BYTES, 2 * os.fstat(self.file.fileno()).st_size)
        if os.fstat(self.wal.fileno()).st_size > CHECKPOINT_BYTES:
            self.checkpoint()
        if time.monotonic() < self.next_snapshot_at:
            return
        try:
            self.trim()
            if is_due:
                self.snapshot()
                self.trim()
        except (inkfast.Error, TimeoutError, sqlite3.OperationalError) as error:
            if self.writer.is_closed or self.is_ahead:
                raise
            self.next_snapshot_at = time.monotonic() + RETRY_SECONDS
            logger.warning("the log is not trimmed, retrying in %s s: %r", RETRY_SECONDS, error)

    def checkpoint(self) -> bool:
        """Moves all pages from the WAL into the file. Returns false if a plain `sqlite3.Cursor` still reads."""
        # If this is interrupted, `shipped` may be wrong, and later commits would be missed.
        self.is_ahead = True
        self._sql.abort()
        try:
            if self.read_commits()[0] or self._sql.execute_own("pragma wal_checkpoint(truncate)")[0][0]:
                raise RuntimeError("the connection was used outside a transaction")
            self.shipped, is_done = WAL_HEADER_BYTES, True
        except sqlite3.OperationalError as error:
            if "table is locked" not in str(error):
                raise
            is_done = False
        self._sql.end_block()
        self.is_ahead = False
        return is_done

    def snapshot(self) -> None:
        """Appends all pages of the database."""
        if not self.checkpoint():
            raise sqlite3.OperationalError("cannot checkpoint: close the cursors of earlier blocks")
        # A trim deletes only whole segments, so the snapshot starts a new one.
        self.log.roll(timeout=HOUSEKEEPING_TIMEOUT)
        begin, file = self.writer.flush(), self.file.fileno()
        count = os.fstat(file).st_size // PAGE_BYTES
        pages = ((index + 1, os.pread(file, PAGE_BYTES, index * PAGE_BYTES)) for index in range(count))
        self.append(SNAPSHOT, count, count, pages)
        self.pending_trim, self.bytes_since_snapshot = begin, 0

    def trim(self) -> None:
        """Deletes the records before the last snapshot. Those that a cursor needs stay until the next one."""
        if self.pending_trim is not None:
            # The log may have been deleted since the snapshot, and another one may have its name.
            self.writer.ensure_linearizable(timeout=HOUSEKEEPING_TIMEOUT)
            self.log.trim(self.pending_trim, timeout=HOUSEKEEPING_TIMEOUT)
            self.pending_trim = None


def create_if_missing(log: inkfast.Log) -> None:
    """Creates the log of a new database. It fences no writer."""
    while True:
        try:
            log.take_over(after=None).close()
            return
        except inkfast.Fenced:
            # The log exists already.
            return
        except inkfast.Unavailable as error:
            logger.warning("failed to create the log, retrying: %r", error)
            time.sleep(1)


@contextlib.contextmanager
def following(config: str | Path, name: str, replica: Replica) -> Iterator[None]:
    """Applies new records in another thread, so that few are left to apply after a takeover."""

    def follow(log: inkfast.Log) -> None:
        while True:
            try:
                replica.follow(log, log.tail)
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
