"""What the golden scripts in tests/bindings do not cover."""

import logging
import logging.handlers
import pickle
import queue
import re
import threading
from dataclasses import replace
from datetime import timedelta

import inkfast
from inkfast import _batch, _errors
from inkfast.testing import Cluster

from support import PATIENT, TIMEOUT, TestCase, cluster, paused


class ApiTest(TestCase):
    def test_with_block_confirms_all_appends(self):
        with self.log.take_over() as writer:
            appends = [writer.submit(b"x") for _ in range(100)]
        self.assertEqual((writer.is_closed, writer.status().unconfirmed_records), (True, 0))
        self.assertEqual([append.result() for append in appends], list(range(100)))

    def test_one_confirmation_serves_all_earlier_appends(self):
        writer = self.log.take_over()
        appends = [writer.submit(b"x") for _ in range(100)]
        appends[-1].result()
        writer.abort()
        self.assertEqual([append.result() for append in appends], list(range(100)))

    def test_with_block_raises_if_an_append_fails(self):
        with self.assertRaises(inkfast.Fenced), self.log.take_over() as writer:
            self.log.take_over().close()
            writer.submit(b"late")

    def test_exception_aborts_the_writer(self):
        writer = self.log.take_over()
        with paused(), self.assertRaises(KeyError), writer:
            append = writer.submit(b"x")
            raise KeyError
        with self.assertRaises(inkfast.UnknownOutcome) as raised:
            append.result()
        error = pickle.loads(pickle.dumps(raised.exception))
        self.assertEqual((error.epoch, error.position, error.may_have_happened), (writer.epoch, 0, True))
        end = self.log.take_over().start
        expected = inkfast.Outcome.IN_LOG if end else inkfast.Outcome.NOT_IN_LOG
        self.assertEqual(self.log.outcome(error.epoch, error.position), expected)

    def test_consumer_commits_only_what_it_has_returned(self):
        with self.log.take_over() as writer:
            for _ in range(100):
                writer.submit(b"x")
        with self.log.consumer("c") as consumer:
            self.assertEqual([next(consumer).position for _ in range(3)], [0, 1, 2])
            consumer.commit()
            self.assertEqual((self.log.cursors(), consumer.lag(), consumer.records_behind()), ({"c": 3}, 97, 97))
            consumer.seek(1)
            self.assertEqual(next(consumer).position, 1)

    def test_record_has_its_epoch_and_time(self):
        with self.log.take_over() as writer:
            writer.append(b"x")
        [record] = self.log.read()
        self.assertEqual(record.epoch, writer.epoch)
        self.assertEqual(self.log.last(), record)
        self.assertAlmostEqual(record.time, self.log.info().segment_created_at, delta=3 * TIMEOUT)
        self.assertEqual((self.log.position_at(record.time), self.log.position_at(record.time + 1)), (0, 1))

    def test_datetime_and_timedelta(self):
        options = inkfast.LogOptions(segment_age=timedelta(minutes=2))
        self.log.take_over(options=options, announce=b"here", lease=timedelta(minutes=1)).append(b"x")
        self.assertEqual(self.log.options(), inkfast.LogOptions(segment_age=120))
        [record] = self.log.read()
        self.assertEqual([self.log.position_at(record.datetime + timedelta(milliseconds=it)) for it in (0, 1)], [0, 1])

    def test_repr_names_the_object(self):
        writer, name = self.log.take_over(), self.log.name
        objects = self.log, writer, writer.submit(b"x"), self.log.read(), self.log.consumer("c"), self.log.cursor("c")
        for it in objects:
            self.assertRegex(repr(it), f"^<inkfast.{type(it).__name__} .*'{name}'")
        self.assertIn(str(cluster().config), repr(self.client))

    def test_close_waits_for_callbacks_which_may_use_the_writer(self):
        writer, reports = self.log.take_over(), []
        with paused():
            appends = [writer.submit(b"x") for _ in range(2000)]
            self.assertFalse(appends[0].done())
            appends[0].add_done_callback(lambda _: (writer.append(b"from a callback"), writer.flush()))
            for append in appends:
                append.add_done_callback(lambda it: reports.append((it.done(), it.result())))
        writer.flush()
        self.assertEqual((reports, writer.close()), ([(True, it) for it in range(2000)], 2001))

    def test_the_wait_for_a_blocked_callback_has_a_deadline(self):
        writer = self.connect(close_deadline=0.05).log(self.log.name).take_over()
        release = threading.Event()
        self.addCleanup(release.set)
        writer.submit(b"x").add_done_callback(lambda _: release.wait())
        self.assertRaisesRegex(inkfast.TimedOut, "no callback", writer.flush)

    def test_a_cluster_can_cause_an_unknown_outcome(self):
        with Cluster() as own, inkfast.connect(own.config, **PATIENT | {"quorum_deadline": 1}) as client:
            log = client.log("orders")
            writer = log.take_over()
            own.stop_bookie(0)
            own.pause_bookie(1)
            with self.assertRaises(inkfast.UnknownOutcome) as raised:
                writer.append(b"x")
            self.assertRegex(str(raised.exception), "cause: the writer of .* has failed.*bookie")
            own.resume_bookie(1)
            own.start_bookie(0)
            with inkfast.connect(own.config, **PATIENT) as next_client:
                next_client.log("orders").campaign(b"next").close()
            self.assertNotEqual(log.outcome(raised.exception.epoch, 0), inkfast.Outcome.UNDECIDED)
            self.assertRaisesRegex(RuntimeError, "from 0 to 2", own.kill_bookie, 3)

    def test_tail_new_skips_earlier_records(self):
        writer = self.log.take_over()
        writer.append(b"old")
        writer = self.log.take_over()
        tail, record = self.log.tail_new(), None
        while record is None:
            writer.append(b"new")
            try:
                record = tail.next(0.05)
            except TimeoutError:
                continue
        self.assertEqual(record.data, b"new")

    def test_options_and_retention_are_stored(self):
        self.log.take_over().close()
        self.assertEqual(self.log.options(), inkfast.LogOptions())
        options = inkfast.LogOptions(
            write_quorum=2, strict_racks=True, survive_rack_loss=True, group="ssd", segment_bytes=5000, segment_age=90.5
        )
        retention = inkfast.Retention(age=86400.25, bytes=1 << 40, ignores_cursors=True, archived_by="archiver")
        self.log.set_options(options)
        self.log.set_retention(retention)
        self.assertEqual((self.log.options(), self.log.retention()), (options, retention))

        # A copy with changes does not turn the other settings into given ones.
        self.log.set_options(replace(inkfast.LogOptions(group=None), segment_bytes=7000))
        self.log.set_retention(replace(inkfast.Retention(age=1e6), age=None))
        self.assertEqual(self.log.options(), replace(options, group=None, segment_bytes=7000))
        self.assertEqual(self.log.retention(), replace(retention, age=None))

    def test_connect_without_a_file(self):
        self.log.take_over().close()
        config = cluster().config
        metastore = re.findall(r"127\.0\.0\.1:\d+", config.read_text())
        certs = config.parent / re.search(r'certs = "(.*)"', config.read_text())[1]
        files = {"authority": "ca.pem", "certificate": "client.pem", "key": "client.key"}
        for options in {"certs": certs}, {name: (certs / file).read_bytes() for name, file in files.items()}:
            with inkfast.connect(metastore=metastore, metastore_deadline=TIMEOUT, **options) as client:
                self.assertIn(self.log.name, client.list_logs())

    def test_metrics(self):
        client = self.connect(metrics=True)
        with client.log(self.log.name).take_over() as writer:
            writer.append(b"x")
        self.assertIn("# TYPE inkfast_", client.metrics())

    def test_events_reach_logging(self):
        logger, events = logging.getLogger("inkfast"), queue.SimpleQueue()
        handler = logging.handlers.QueueHandler(events)
        logger.addHandler(handler)
        self.addCleanup(logger.removeHandler, handler)
        self.addCleanup(logger.setLevel, logger.level)
        logger.setLevel(logging.INFO)
        writer = self.log.take_over(options=inkfast.LogOptions(segment_bytes=4096))
        while self.log.info().segments == 1:
            writer.append(bytes(4096))
        while f"log rolled log={self.log.name}" not in (event := events.get(timeout=TIMEOUT)).getMessage():
            pass
        self.assertEqual(event.levelno, logging.INFO)

    def test_unknown_code_gets_the_class_of_its_kind(self):
        self.assertIs(type(_errors.create(99, "new", 3)), inkfast.Fenced)

    def test_batch_format(self):
        commands = [b"", b"a", bytes(300)]
        encoded = b"\x0a\x00\x0a\x01a\x0a\xac\x02" + bytes(300)
        self.assertEqual((_batch.encode(commands), _batch.decode(encoded)), (encoded, commands))
        for record in b"", b"text", b"\x0a", b"\x0a\x80", b"\x0a\x80\x00", b"\x0a" + b"\xff" * 20, encoded[:-1]:
            self.assertIsNone(_batch.decode(record), record)
