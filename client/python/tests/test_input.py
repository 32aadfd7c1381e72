"""Bad input and closed objects raise exceptions."""

import array
import copy
import math
import pickle

import inkfast
from inkfast import LogOptions, Retention

from support import TestCase


class InputTest(TestCase):
    def check(self, uses, type_errors, value_errors):
        for index, use in enumerate(uses):
            for error, values in (TypeError, type_errors), (ValueError, value_errors):
                for value in values:
                    with self.subTest(use=index, value=value):
                        self.assertRaises(error, use, value)

    def test_numbers(self):
        log = self.log
        writer, consumer = log.take_over(), log.consumer("c")
        uses = [
            log.read,
            log.tail,
            log.trim,
            consumer.seek,
            self.client.open_ledger,
            self.client.recover_ledger,
            self.client.delete_ledger,
            lambda it: self.client.create_ledger(ensemble=it),
            lambda it: log.read(0, it),
            lambda it: log.take_over(after=it),
            lambda it: log.outcome(it, 0),
            lambda it: log.outcome(writer.epoch, it),
            lambda it: log.cursor("c").set(it, 0),
            lambda it: log.cursor("c").set(0, it),
            lambda it: log.set_options(LogOptions(ensemble=it)),
            lambda it: log.set_retention(Retention(bytes=it)),
            lambda it: self.connect(threads=it),
        ]
        self.check(uses, ["1", 1.0, True, b"1"], [-1, 1 << 63, 1 << 64, 10**5000])
        self.assertEqual((writer.append(b"x"), next(consumer).position), (0, 0))

    def test_durations(self):
        log = self.log
        writer = log.take_over()
        uses = [
            log.position_at,
            log.tail(0).next,
            writer.submit(b"x").result,
            lambda it: log.take_over(announce=b"x", lease=it),
            lambda it: log.set_options(LogOptions(segment_age=it)),
            lambda it: log.set_retention(Retention(age=it)),
            lambda it: self.connect(add_deadline=it),
        ]
        self.check(uses, ["1", True], [-1, -0.001, math.nan, math.inf, 1e300, 10**400])

    def test_records(self):
        writer = self.log.take_over()
        uses = [writer.append, writer.submit, lambda it: writer.append_commands([it]), self.log.campaign]
        self.check(uses, ["text", 5, None, [1]], [])
        self.check([writer.append_commands], [b"bytes", "text", None], [[]])
        self.assertRaisesRegex(ValueError, "16777217", writer.append, bytes((16 << 20) + 1))
        for record in b"", b"a\0b", bytearray(b"c"), memoryview(b"dxe")[::2], array.array("H", [0x6666]):
            writer.append(record)
        writer.close()
        self.assertEqual(self.contents(), [b"", b"a\0b", b"c", b"de", b"ff"])

    def test_names(self):
        self.log.take_over().close()
        uses = [lambda it: self.client.log(it).take_over(), self.log.consumer, lambda it: self.log.cursor(it).set(0, 0)]
        self.check(uses, [b"name", None, 1], ["", "a\0b", "\ud800"])

    def test_options(self):
        uses = [self.log.set_options, lambda it: self.log.take_over(options=it)]
        self.check(uses, [{}], [LogOptions(write_quorum=3, ack_quorum=4)])
        self.check([self.log.set_retention], [None, Retention(ignores_cursors="no")], [])
        self.check([inkfast.connect], [5], ["/nonexistent/client.toml"])
        self.check([lambda it: inkfast.connect(metastore=it)], ["127.0.0.1:1", [1], 5], [[]])

    def test_options_of_a_ledger(self):
        create = self.client.create_ledger
        wrong_types = [[("name", b"value")], {"name": "text"}, {b"name": b"value"}]
        wrong_values = [{"inkfast.log": b"orders"}, {"a\0b": b""}]
        self.check([lambda it: create(custom_metadata=it)], wrong_types, wrong_values)
        self.check([lambda it: create(namespace=it), self.client.list_ledgers], [b"name", 1], [])
        self.assertRaisesRegex(inkfast.Invalid, "no slash", create, namespace="a/b")
        self.assertRaisesRegex(inkfast.Invalid, "too large", create, custom_metadata={"large": bytes(65 << 10)})
        self.check([lambda it: create(strict_racks=it)], ["no", 1], [])

    def test_closed_objects(self):
        writer, consumer = self.log.take_over(), self.log.consumer("c")
        writer.append(b"first")
        writer.append(b"second")
        next(consumer)
        for _ in range(2):
            writer.abort()
            consumer.close()
            self.client.close()
        uses = [writer.flush, writer.close, writer.status, lambda: writer.append(b"x"), consumer.next, consumer.commit]
        for use in [*uses, consumer.lag, self.log.read, self.log.info, self.log.take_over, self.client.list_logs]:
            self.assertRaises(inkfast.Closed, use)
        self.assertTrue(writer.is_closed)

    def test_handles_cannot_be_duplicated(self):
        for value in self.client, self.log, self.log.take_over(), self.log.read():
            self.assertRaisesRegex(TypeError, "cannot be copied", pickle.dumps, value)
            self.assertRaisesRegex(TypeError, "cannot be copied", copy.deepcopy, value)
