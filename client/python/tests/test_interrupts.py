"""Ctrl-C and timeouts end each blocking wait, and lose nothing."""

import inspect
import os
import signal
import threading
from datetime import timedelta
from unittest import mock

import inkfast
import inkfast.aio
from inkfast import _waits

from support import PATIENT, TIMEOUT, TestCase, cluster, paused


class InterruptTest(TestCase):
    def setUp(self):
        super().setUp()
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))

    def interrupt(self, function, *arguments):
        """Sends SIGINT once a function waits for the native library."""
        is_waiting, wait, main = threading.Event(), _waits._select, threading.current_thread()

        def announce_wait(*wait_arguments):
            if threading.current_thread() is main:
                is_waiting.set()
            return wait(*wait_arguments)

        def send():
            if is_waiting.wait(TIMEOUT):
                os.kill(os.getpid(), signal.SIGINT)

        sender = threading.Thread(target=send)
        sender.start()
        with mock.patch.object(_waits, "_select", announce_wait), self.assertRaises(KeyboardInterrupt):
            function(*arguments)
        sender.join(TIMEOUT)

    def test_waits_without_an_end(self):
        self.interrupt(self.log.created)
        writer = self.log.take_over(announce=b"leader", lease=TIMEOUT)
        tail, consumer, leaders = self.log.tail(0), self.log.consumer("c"), self.log.leaders()
        self.assertEqual(next(leaders), inkfast.Leader(epoch=writer.epoch, announcement=b"leader"))
        for reader in tail, consumer, leaders:
            self.interrupt(next, reader)
        self.interrupt(writer.closed)
        self.interrupt(self.log.campaign, b"standby")
        writer.append(b"first")
        self.assertEqual((next(tail).data, next(consumer).data), (b"first", b"first"))

    def test_waits_for_servers(self):
        log = self.connect(unconfirmed_bytes=1 << 20).log(self.log.name)
        writer, consumer, other = log.take_over(), log.consumer("c"), self.new_log().take_over()
        large = bytes(200_000)
        with paused():
            self.interrupt(writer.append, b"first")
            appends = []
            with self.assertRaises(inkfast.BudgetFull):
                for _ in range(10):
                    appends.append(writer.submit(large, wait=False))
            self.interrupt(writer.submit, large)
            other.submit(b"unconfirmed")
            for function in appends[0].result, writer.flush, writer.ensure_linearizable, other.close:
                self.interrupt(function)
            for function in log.info, self.new_log().take_over, log.read().next, consumer.lag, self.client.list_logs:
                self.interrupt(function)
            self.interrupt(lambda: inkfast.connect(cluster().config, **PATIENT))
            self.assertRaises(TimeoutError, appends[0].result, 0.01)
        self.assertEqual([append.result() for append in appends], list(range(1, len(appends) + 1)))
        writer.append(b"last")
        writer.close()
        self.assertEqual(self.contents(), [b"first", *[large] * len(appends), b"last"])

    def test_every_call_that_waits_has_a_timeout(self):
        writer, log = self.log.take_over(announce=b"leader", lease=TIMEOUT), self.log
        consumer, cursor, properties = log.consumer("c"), log.cursor("d"), log.properties()
        with paused():
            calls = [(log.campaign, b"standby"), (writer.append, b"x"), (writer.flush,), (writer.closed,)]
            calls += [(writer.close,), (consumer.commit_at, 1), (cursor.get,), (log.set_properties, properties)]
            for function, *arguments in [*calls, (self.new_log().created,), (inkfast.connect, cluster().config)]:
                self.assertRaises(TimeoutError, function, *arguments, timeout=timedelta(milliseconds=5))
        for name in inkfast.aio.__all__:
            for method, function in inspect.getmembers(getattr(inkfast.aio, name), inspect.iscoroutinefunction):
                for it in [function, getattr(getattr(inkfast, name), method)] if method[0] != "_" else []:
                    self.assertIn("timeout", inspect.signature(it).parameters, (name, method))

    def test_timeout_of_a_reader_loses_nothing(self):
        writer, tail = self.log.take_over(), self.log.tail(0)
        self.assertRaises(TimeoutError, tail.next, 0.01)
        writer.append(b"first")
        self.assertEqual(tail.next(TIMEOUT).data, b"first")

    def test_interrupt_while_records_are_decoded_loses_none(self):
        with self.log.take_over() as writer:
            for number in range(10):
                writer.submit(b"%d" % number)
        reader = self.log.read()
        parse = reader._parse

        def interrupted(*_):
            reader._parse = parse
            raise KeyboardInterrupt

        reader._parse = interrupted
        self.assertRaises(KeyboardInterrupt, next, reader)
        self.assertEqual([record.position for record in reader], list(range(10)))

    def test_a_close_that_times_out_aborts_the_writer(self):
        writer = self.connect(close_deadline=0.2).log(self.log.name).take_over()
        with paused(), self.assertRaises(inkfast.TimedOut), writer:
            writer.submit(b"unconfirmed")
        with self.assertRaises(inkfast.Closed):
            writer.status()

    def test_a_new_tail_finds_its_start_after_a_timeout(self):
        writer = self.log.take_over()
        tail = self.log.tail_new()
        with paused(), self.assertRaises(TimeoutError):
            tail.next(timeout=0)
        # There is no event for the start, which takes fewer round trips than these appends.
        last = [writer.append(b"record") for _ in range(200)][-1]
        writer.seal()
        self.assertEqual([record.position for record in tail][-1:], [last])
