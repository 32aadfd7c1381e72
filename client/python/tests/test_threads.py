"""Threads share clients and writers, and may close them at any time."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import inkfast

from support import TIMEOUT, TestCase, times


class ThreadTest(TestCase):
    def setUp(self):
        self.pool = ThreadPoolExecutor(16)
        # Cleanups run in reverse, so closing the clients first ends the waits of a failed test.
        self.addCleanup(self.pool.shutdown)
        super().setUp()

    def test_sixteen_threads_on_one_writer(self):
        # The budget is so small that most appends wait for a reservation.
        writer = self.connect(unconfirmed_bytes=64 << 10).log(self.log.name).take_over()

        def append(thread):
            records = [b"%d %d " % (thread, number) + bytes(1000) for number in range(times(50, 2000))]
            appends = [writer.submit(record) for record in records]
            positions = [append.result() for append in appends]
            self.assertEqual(positions, sorted(positions))
            return list(zip(positions, records, strict=True))

        appended = sorted(itertools.chain(*self.pool.map(append, range(16), timeout=TIMEOUT)))
        writer.close()
        self.assertEqual([(record.position, record.data) for record in self.log.read()], appended)

    def test_free_races_with_use(self):
        for number in range(times(6, 200)):
            self.race(closes_client=number % 2 == 1)

    def race(self, closes_client):
        client = self.connect()
        log = client.log(self.new_log().name)
        writer, tail = log.take_over(), log.tail(0)
        confirmed, refused, goal, is_reached = {}, [], self.random.randrange(1, 30), threading.Event()

        def append(thread):
            with self.assertRaises((inkfast.Closed, inkfast.UnknownOutcome)) as raised:
                for number in itertools.count():
                    record = b"%d %d" % (thread, number)
                    confirmed[writer.append(record)] = record
                    if len(confirmed) >= goal:
                        is_reached.set()
            if isinstance(raised.exception, inkfast.Closed):
                refused.append(record)

        def follow():
            self.assertRaises(inkfast.Closed, list, tail)

        uses = [self.pool.submit(follow), *(self.pool.submit(append, thread) for thread in range(4))]
        closed = self.pool.submit(writer.closed)
        self.assertTrue(is_reached.wait(TIMEOUT))
        frees = [client.close, client.close] if closes_client else [writer.abort, writer.abort, tail.close]
        for future in uses + [self.pool.submit(free) for free in frees]:
            future.result(TIMEOUT)
        self.assertIsInstance(closed.result(TIMEOUT), inkfast.Closed)
        client.close()
        log = self.client.log(log.name)
        log.take_over().close()
        contents = self.contents(log)
        self.assertLessEqual(confirmed.items(), dict(enumerate(contents)).items())
        self.assertEqual(set(refused) & set(contents), set())

    def test_closing_the_client_ends_waits_in_other_threads(self):
        leader = self.log.take_over(announce=b"leader", lease=TIMEOUT)
        client = self.connect()
        log = client.log(self.log.name)
        waits = [lambda: log.campaign(b"standby"), client.log("absent").created, log.consumer("c").next]
        futures = [self.pool.submit(wait) for wait in waits]
        leader.ensure_linearizable()
        client.close()
        for future in futures:
            self.assertIsInstance(future.exception(TIMEOUT), inkfast.Closed)
