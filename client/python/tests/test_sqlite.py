"""The example of a replicated SQLite."""

import contextlib
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import inkfast

from support import ROOT, SEED, TIMEOUT, TestCase, cluster, paused, times

sys.path.insert(0, str(ROOT / "examples"))
from sqlite_database import Database


class SqliteTest(TestCase):
    def open(self):
        database = Database(cluster().config, self.log.name, "test", lease=TIMEOUT)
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

    def test_statements_after_an_implicit_rollback_are_not_replicated(self):
        database = self.open()
        database.query("create table numbers (n primary key)")
        with self.assertRaisesRegex(sqlite3.OperationalError, "no such savepoint"), database.transaction() as sql:
            sql.execute("insert into numbers values (1)")
            self.assertRaises(sqlite3.IntegrityError, sql.execute, "insert or rollback into numbers values (1)")
            sql.execute("insert into numbers values (2)")
        self.assertRaises(inkfast.Closed, database.query, "select 1")
        self.assertEqual(self.open().query("select n from numbers"), [])

    def test_an_interrupt_after_the_local_commit_closes_the_database(self):
        database = self.open()
        with mock.patch.object(database, "ship", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, database.query, "create table numbers (n)")
        self.assertRaises(inkfast.Closed, database.query, "select n from numbers")

    def test_a_block_cannot_bypass_the_log(self):
        database = self.open()
        for statement in (
            "commit",
            "release own",
            "pragma Journal_Mode=delete",
            "pragma wal_checkpoint",
            "attach '' as other",
        ):
            self.assertRaisesRegex(sqlite3.DatabaseError, "not authorized", database.query, statement)
        self.assertEqual(database.query("select 1"), [(1,)])

    def test_another_log_is_refused(self):
        writer = self.log.take_over()
        writer.append(b"something else")
        self.assertRaisesRegex(ValueError, "other than a database", self.open)
        writer.ensure_linearizable()

    def test_a_former_primary_serves_no_read(self):
        database = self.open()
        self.log.take_over().close()
        self.assertRaises(inkfast.Fenced, database.query, "select * from missing")
