"""The example of a replicated SQLite."""

import asyncio
import contextlib
import os
import sqlite3
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import inkfast

from support import ROOT, SEED, TIMEOUT, TestCase, cluster, command, paused, times

sys.path.insert(0, str(ROOT / "examples"))
from sqlite_database import FIRST, LAST, MAGIC, PAGE, PAGE_BYTES, RECORD, RETRY_SECONDS, SNAPSHOT, Database, Replica


class SqliteTest(TestCase):
    def open(self, **options):
        database = Database(cluster().config, self.log.name, "test", lease=TIMEOUT, **options)
        self.addCleanup(database.close)
        return database

    def test_random_faults_lose_no_payment(self):
        output = self.python("examples/sqlite_failover.py", "--faults", times(4, 40), "--seed", SEED)
        self.assertRegex(output, r"payments acknowledged, 0 lost; integrity check: ok\n$")

    def test_a_transaction_larger_than_a_record_is_atomic(self):
        first = self.open()
        first.query("create table blobs (data)")
        with contextlib.suppress(KeyError), first.transaction() as sql:
            sql.execute("insert into blobs values (randomblob(5000000))")
            raise KeyError
        first.query("insert into blobs values (randomblob(17000000))")
        first.query("select 1")
        # The primary fails before the last record of the next transaction.
        submit = first.writer.submit

        def submit_once(record):
            first.writer.submit = mock.Mock(side_effect=KeyError)
            submit(record).result()

        first.writer.submit = submit_once
        self.assertRaises(KeyError, first.query, "insert into blobs values (randomblob(2000000))")
        second = self.open()
        second.query("insert into blobs values ('after')")
        second.close()
        third = self.open()
        self.assertEqual(third.query("select length(data) from blobs"), [(17000000,), (5,)])
        self.assertEqual(third.query("pragma integrity_check"), [("ok",)])
        self.assertGreater(self.log.info().first, 0)

    def test_no_reader_sees_an_unconfirmed_commit(self):
        database = self.open()
        database.query("create table numbers (n)")
        path = database.query("pragma database_list")[0][2]
        is_sent, flush = threading.Event(), database.writer.flush
        database.writer.flush = lambda: (is_sent.set(), flush())
        with ThreadPoolExecutor(2) as pool, contextlib.closing(sqlite3.connect(path, timeout=0)) as other:
            with paused():
                pool.submit(database.query, "insert into numbers values (1)")
                self.assertTrue(is_sent.wait(TIMEOUT))
                read = pool.submit(database.query, "select n from numbers")
                self.assertRaisesRegex(sqlite3.OperationalError, "locked", other.execute, "select n from numbers")
                self.assertFalse(read.done())
            self.assertEqual(read.result(TIMEOUT), [(1,)])

    def test_statements_after_an_implicit_rollback_are_refused(self):
        database = self.open()
        database.query("create table numbers (n primary key)")
        with self.assertRaisesRegex(sqlite3.OperationalError, "no such savepoint"), database.transaction() as sql:
            sql.execute("insert into numbers values (1)")
            self.assertRaises(sqlite3.IntegrityError, sql.execute, "insert or rollback into numbers values (1)")
            self.assertRaisesRegex(sqlite3.DatabaseError, "rolled back", sql.execute, "insert into numbers values (2)")
        self.assertEqual(database.query("select n from numbers"), [])

    def test_a_commit_that_a_failed_block_leaves_behind_closes_the_database(self):
        database = self.open()
        with contextlib.closing(sqlite3.connect(":memory:")) as source:
            source.execute("create table imported (n)")
            with self.assertRaises(KeyError), database.transaction() as sql:
                source.backup(sql.connection)
                raise KeyError
        self.assertRaises(inkfast.Closed, database.query, "select 1")
        self.assertEqual(self.open().query("select name from sqlite_master"), [])

    def test_an_interrupt_after_the_local_commit_closes_the_database(self):
        database = self.open()
        with mock.patch.object(database, "ship", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, database.query, "create table numbers (n)")
        self.assertRaises(inkfast.Closed, database.query, "select n from numbers")

    def test_a_statement_without_its_effect_is_refused_with_a_reason(self):
        database = self.open()
        for statement, reason in {
            "commit": "the end of the block",
            "release own": "the end of the block",
            "pragma Journal_Mode=delete": "journal_mode is fixed",
            "pragma wal_checkpoint": "checkpoints",
            "pragma auto_vacuum=full": "auto_vacuum is fixed",
            "pragma encoding='utf-16'": "encoding is fixed",
            "pragma query_only=on": "query_only is fixed",
            "pragma foreign_keys=off": r"transaction\(foreign_keys=False\)",
            "pragma main.Foreign_Keys('no')": r"transaction\(foreign_keys=False\)",
            "attach '' as other": "not replicated",
        }.items():
            self.assertRaisesRegex(sqlite3.DatabaseError, f"not authorized: .*{reason}", database.query, statement)
        self.assertEqual(database.query("pragma foreign_keys=ON"), [])

    def test_the_migration_of_the_page_keeps_the_rows_of_other_tables(self):
        database = self.open()
        with database.transaction() as sql:
            sql.execute("create table customers (id integer primary key, name)")
            sql.execute("create table orders (customer references customers on delete cascade)")
            sql.execute("insert into customers values (1, 'a'), (2, 'b')")
            sql.execute("insert into orders values (1), (1), (2)")
        page = (ROOT / "examples/sqlite.md").read_text()
        exec(page.split("## Changing a table")[1].split("```python")[1].split("```")[0], {"database": database})
        # Foreign keys are enforced again.
        database.query("delete from customers where id = 2")
        database.close()
        successor = self.open()
        self.assertEqual(successor.query("select * from orders"), [(1,), (1,)])
        self.assertRaises(sqlite3.IntegrityError, successor.query, "insert into customers values (3, null)")

    def test_the_connection_cannot_bypass_the_log(self):
        database = self.open()
        insert = "insert into blobs values (x'01')"
        with database.transaction() as sql, ThreadPoolExecutor(1) as pool:
            sql.execute("create table blobs (data)")
            connection, cursor, plain = sql.connection, sql.connection.cursor(), sqlite3.Cursor(sql.connection)
            for each in (connection, cursor, plain):
                each.execute(insert)
            pool.submit(sql.execute, insert).result(TIMEOUT)
            for each in (connection, connection.execute("select 1")):
                self.assertRegex(str(pool.submit(each.execute, insert).exception(TIMEOUT)), "outside")
            unfinished = connection.execute("select * from blobs")
            for call in (connection.commit, connection.rollback, connection.close):
                self.assertRaisesRegex(sqlite3.DatabaseError, "not authorized: ", call)
            self.assertRaisesRegex(sqlite3.DatabaseError, "not authorized: ", connection.set_authorizer, None)
        for each in (connection, cursor):
            self.assertRaisesRegex(sqlite3.DatabaseError, "outside", each.execute, insert)
        self.assertRaisesRegex(sqlite3.DatabaseError, "closed", unfinished.fetchall)
        self.assertRaisesRegex(sqlite3.DatabaseError, "not authorized", plain.execute, "pragma query_only=off")
        self.assertRaisesRegex(sqlite3.DatabaseError, "not authorized|readonly", plain.execute, insert)
        with contextlib.closing(sqlite3.connect(":memory:")) as source:
            self.assertRaisesRegex(sqlite3.DatabaseError, "in use", source.backup, connection)
        self.assertEqual(database.query("select count(*) from blobs"), [(4,)])
        database.close()
        self.assertEqual(self.open().query("select count(*) from blobs"), [(4,)])

    def test_a_cancelled_block_rolls_back_and_leaves_the_database_open(self):
        database = self.open()
        database.query("create table numbers (n)")
        for cancellation in (GeneratorExit, asyncio.CancelledError, KeyboardInterrupt):
            with self.assertRaises(cancellation), database.transaction() as sql:
                sql.execute("insert into numbers values (1)")
                raise cancellation
            self.assertEqual(database.query("select n from numbers"), [])

    def test_a_read_that_cannot_be_verified_leaves_the_database_open(self):
        database = self.open()
        verify = database.writer.ensure_linearizable
        with paused(), mock.patch.object(database.writer, "ensure_linearizable", lambda: verify(timeout=0.01)):
            self.assertRaises(TimeoutError, database.query, "select 1")
        self.assertEqual(database.query("select 1"), [(1,)])

    def test_a_new_database_replaces_one_whose_call_has_failed(self):
        database = self.open()
        with self.assertRaises(KeyboardInterrupt), database.transaction():
            raise KeyboardInterrupt
        self.assertEqual(self.open().query("select 1"), [(1,)])
        self.assertRaises(inkfast.Closed, database.query, "select 1")

    def test_the_row_factory_applies_to_later_blocks(self):
        database = self.open()
        with database.transaction() as sql:
            sql.connection.row_factory = sqlite3.Row
        self.assertEqual(database.query("select 1 as one")[0]["one"], 1)

    def test_housekeeping_that_fails_is_tried_again(self):
        database = self.open()
        database.query("create table state as select 0 as data")
        for step in ("roll", "trim"):
            first = self.log.info().first
            failing = mock.patch.object(database.log, step, side_effect=TimeoutError)
            with failing as call, self.assertLogs("sqlite_database", "WARNING"):
                for _ in range(12):
                    database.query("update state set data = randomblob(1000000)")
            self.assertEqual((call.call_count, self.log.info().first), (1, first))
            database.next_snapshot_at -= RETRY_SECONDS
            state = database.query("select data from state")
            self.assertGreater(self.log.info().first, first)
        database.close()
        self.assertEqual(self.open().query("select data from state"), state)

    def test_snapshots_leave_no_hole_in_the_archive_and_a_restored_log_opens_once_its_gap_is_accepted(self):
        database, name = self.open(), self.log.name
        database.query("create table state as select 0 as number, 0 as data")
        with tempfile.TemporaryDirectory() as archive, mock.patch.dict(os.environ, INKFAST_ARCHIVE=archive):
            command("archive", "init", archive)
            command("log", "retain", name, "--archived-by", "client")
            # The first snapshots precede the archiver, and the last one precedes its next pass.
            for number in range(1, 31):
                database.query("update state set number = ?, data = randomblob(1000000)", [number])
                if number in (12, 24):
                    command("archive", "copy", archive, name)
            database.close()
            self.assertGreater(self.log.first(), 0)
            successor = self.open()
            self.assertEqual(successor.query("select number from state"), [(30,)])
            successor.close()
            command("archive", "copy", archive, name)
            command("archive", "check", archive)
            command("log", "delete", name, "--yes")
            self.assertRaises(inkfast.NotFound, self.open)
            command("archive", "restore", archive, name, "--from", "3")
            with self.assertRaises(inkfast.Lost) as refusal:
                self.open()
            restored = self.open(accepted_gap=refusal.exception.end)
            restored.query("update state set number = number + 1")
            restored.close()
            self.assertEqual(self.open().query("select number from state"), [(31,)])

    def test_transactions_after_lost_ones_are_not_applied(self):
        with tempfile.TemporaryFile() as file:
            replica = Replica(file)
            replica.gap = inkfast.Lost.__new__(inkfast.Lost)
            for flags, size in ((FIRST | LAST, 0), (SNAPSHOT | LAST, 0), (SNAPSHOT | FIRST | LAST, PAGE_BYTES)):
                replica.apply(mock.Mock(position=0, data=RECORD.pack(MAGIC, flags, 1) + PAGE.pack(1, b"page")))
                self.assertEqual((file.seek(0, os.SEEK_END), replica.needs_snapshot), (size, size == 0))

    def test_an_unfinished_query_postpones_the_checkpoint(self):
        database = self.open()
        with database.transaction() as sql:
            sql.execute("create table state as select 0 as data union select 1 union select 2")
            unfinished = sqlite3.Cursor(sql.connection).execute("select * from state")
        database.query("insert into state values (randomblob(5000000))")
        with self.assertLogs("sqlite_database", "WARNING"):
            database.query("insert into state values (3)")
        unfinished.close()
        database.close()
        self.assertEqual(self.open().query("select count(*) from state"), [(5,)])

    def test_another_log_is_refused(self):
        writer = self.log.take_over()
        writer.append(b"something else")
        self.assertRaisesRegex(ValueError, "other than a database", self.open)
        writer.ensure_linearizable()

    def test_a_former_primary_serves_no_read(self):
        database = self.open()
        self.log.take_over().close()
        self.assertRaises(inkfast.Fenced, database.query, "select * from missing")
