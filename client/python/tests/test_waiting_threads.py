"""Threads that wait for one writer share a native call, but each has its own outcome and timeout."""

import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import inkfast
from inkfast import _waiting_threads, _waits
from inkfast._native import lib

from support import TIMEOUT, TestCase, paused

# These are more than are woken at once.
THREADS = 2 * _waiting_threads._WOKEN_MAX


class WaitingThreadsTest(TestCase):
    def setUp(self):
        self.pool = ThreadPoolExecutor(THREADS)
        self.addCleanup(self.pool.shutdown)
        super().setUp()
        self.writer = self.log.take_over()
        # A lost wake-up must fail a test, and not only delay it.
        self.set_patience(2 * TIMEOUT)

    def set_patience(self, seconds):
        patch = mock.patch.object(_waiting_threads, "_PATIENCE", seconds)
        patch.start()
        self.addCleanup(patch.stop)

    def start(self, function, *arguments, held_until=None, **options):
        """Calls a function in a thread, and returns its future once it waits. An event can keep it from running."""
        is_waiting = threading.Event()

        def announce_wait(deadline):
            is_waiting.set()
            if held_until:
                held_until.wait(TIMEOUT)
            return _waits.seconds_until(deadline)

        with mock.patch.object(_waiting_threads, "seconds_until", announce_wait):
            future = self.pool.submit(function, *arguments, **options)
            self.assertTrue(is_waiting.wait(TIMEOUT))
        return future

    def hold_woken_thread(self):
        """Appends one record, for which a thread is woken. Returns the event that lets that thread run."""
        may_run = threading.Event()
        with paused():
            append = self.writer.submit(b"a")
            watcher = self.start(append.result)
            self.start(append.result, held_until=may_run)
        watcher.result(TIMEOUT)
        return may_run

    def test_one_native_call_serves_all_threads(self):
        with mock.patch.object(lib, "inkfast_confirmed", wraps=lib.inkfast_confirmed) as confirmed:
            with paused():
                append = self.writer.submit(b"record")
                futures = [self.start(append.result) for _ in range(THREADS)]
            self.assertEqual([future.result(TIMEOUT) for future in futures], [0] * THREADS)
        self.assertEqual(confirmed.call_count, 1)

    def test_timeouts_leave_no_other_thread_behind(self):
        may_run = threading.Event()
        with paused():
            watcher = self.start(self.writer.append, b"a", timeout=0, held_until=may_run)
            sleeper = self.start(self.writer.append, b"b", timeout=0)
            patient = self.start(self.writer.append, b"c")
            self.assertIsInstance(sleeper.exception(TIMEOUT), TimeoutError)
            may_run.set()
            self.assertIsInstance(watcher.exception(TIMEOUT), TimeoutError)
        self.assertEqual(patient.result(TIMEOUT), 2)

    def test_each_thread_gets_the_error_of_its_own_record(self):
        with paused():
            futures = [self.start(self.writer.append, b"record") for _ in range(3)]
            self.writer.abort()
            for position, future in enumerate(futures):
                self.assertIsInstance(future.exception(TIMEOUT), inkfast.UnknownOutcome)
                self.assertEqual(future.exception().position, position)

    def test_an_earlier_record_does_not_wait_for_a_later_one(self):
        earlier = self.writer.submit(b"earlier")
        self.writer.ensure_linearizable()
        with paused():
            self.start(self.writer.append, b"later")
            self.assertEqual(self.pool.submit(earlier.result).result(TIMEOUT), 0)

    def test_records_are_staged_until_the_last_woken_thread_runs(self):
        may_run = self.hold_woken_thread()
        first = self.start(self.writer.append, b"b")
        refused = self.start(self.writer.append, bytes(17 << 20))
        second = self.start(self.writer.append, b"c")
        self.assertEqual(self.writer.status().end, 1)
        may_run.set()
        self.assertEqual((first.result(TIMEOUT), second.result(TIMEOUT)), (1, 2))
        self.assertIsInstance(refused.exception(TIMEOUT), inkfast.TooLarge)
        self.writer.close()
        self.assertEqual(self.contents(), [b"a", b"b", b"c"])

    def test_a_flushed_record_stays_confirmed_after_an_abort(self):
        may_run = threading.Event()
        futures = [self.start(self.writer.append, b"record", held_until=may_run) for _ in range(2)]
        self.writer.flush()
        self.writer.abort()
        may_run.set()
        self.assertEqual([future.result(TIMEOUT) for future in futures], [0, 1])

    def test_closing_the_client_leaves_all_outcomes_unknown(self):
        with paused():
            futures = [self.start(self.writer.append, b"record") for _ in range(3)]
            self.client.close()
            for future in futures:
                self.assertIsInstance(future.exception(TIMEOUT), inkfast.UnknownOutcome)

    def test_a_blocked_watcher_is_not_waited_for(self):
        may_run = threading.Event()
        watcher = self.start(self.writer.append, b"a", held_until=may_run)
        self.set_patience(0)
        self.assertEqual(self.pool.submit(self.writer.append, b"b").result(TIMEOUT / 2), 1)
        may_run.set()
        self.assertEqual(watcher.result(TIMEOUT), 0)

    def test_a_blocked_woken_thread_is_waited_for_only_once(self):
        self.addCleanup(self.hold_woken_thread().set)
        for position, patience in ((1, 0), (2, TIMEOUT)):
            self.set_patience(patience)
            self.assertEqual(self.pool.submit(self.writer.append, b"b").result(TIMEOUT / 2), position)

    def test_an_exception_in_the_sender_of_a_group_repeats_no_record(self):
        may_run = self.hold_woken_thread()
        sent = self.start(self.writer.append, b"b", timeout=TIMEOUT / 2)
        unsent = self.start(self.writer.append, b"c", timeout=TIMEOUT / 2)
        native_append = lib.inkfast_append

        def append_and_raise(*arguments):
            lib.inkfast_append = native_append
            native_append(*arguments)
            raise RuntimeError("a time limit has interrupted the thread")

        with mock.patch.object(lib, "inkfast_append", append_and_raise):
            may_run.set()
            error = sent.exception(TIMEOUT)
            unsent.exception(TIMEOUT)
        self.writer.close()
        self.assertEqual(self.contents(), [b"a", b"b", b"c"])
        self.assertTrue(error.may_have_happened)
