"""The example of a replicated service, through failovers."""

import asyncio
import os
import sys
import tempfile
from unittest import mock

import inkfast
from inkfast import aio

from support import PATIENT, ROOT, TestCase, cluster, command

sys.path.insert(0, str(ROOT / "examples"))
from replicated_service import Leader, Replica


class ReplicatedServiceTest(TestCase):
    def play(self, scenario):
        async def run():
            async with await aio.connect(cluster().config, **PATIENT) as client:
                log = client.log(self.log.name)
                await scenario(log, lambda replica: Leader.elect(log, b"address", replica))

        asyncio.run(run())

    def test_the_example_runs(self):
        expected = "the first leader serves nothing any more\nthe second leader has counted 2001 visits\n"
        self.assertEqual(self.python("examples/replicated_service.py"), expected)

    def test_a_snapshot_keeps_request_ids_and_a_lagging_standby_forgets_deleted_counters(self):
        async def scenario(log, elect):
            first, lagging = await elect(Replica()), Replica()
            await first.add("a", 1, "deleted", 1)
            await lagging.follow(log, first.writer.read)
            await first.delete("a", 2, "deleted")
            self.assertEqual(await first.add("b", 1, "kept", 5), 5)
            await first.add("a", 3, "kept", 1)
            await first.snapshot()
            self.assertEqual((await log.info()).first, 4)
            first.writer.abort()

            second = await elect(lagging)
            self.assertEqual(await second.add("b", 1, "kept", 5), 5)
            with self.assertRaisesRegex(ValueError, "outdated"):
                await second.add("a", 1, "kept", 1)
            self.assertEqual([await second.get("kept"), await second.get("deleted")], [6, None])

        self.play(scenario)

    def test_a_standby_does_not_replace_a_deleted_log(self):
        async def scenario(log, elect):
            first, standby = await elect(Replica()), Replica()
            await standby.follow(log, first.writer.read)
            await log.delete()
            with self.assertRaises(inkfast.NotFound):
                await elect(standby)

        self.play(scenario)
        self.assertRaises(inkfast.NotFound, self.log.first)

    def test_a_gap_stops_the_service_until_it_is_accepted(self):
        async def scenario(_, elect):
            first = await elect(Replica())
            await first.add("a", 1, "visits", 1)
            await first.writer.close()
            self.restore_from_an_archive()
            with self.assertRaises(inkfast.Lost) as refusal:
                await elect(Replica())

            second = await elect(Replica(accepted_gap=refusal.exception.end))
            await second.add("a", 2, "visits", 1)
            await second.writer.close()
            self.assertEqual(await (await elect(Replica())).get("visits"), 2)

        self.play(scenario)

    def test_a_restored_log_without_a_snapshot_is_refused(self):
        async def scenario(_, elect):
            first = await elect(Replica())
            await first.add("a", 1, "left out", 1)
            await first.add("a", 2, "visits", 1)
            await first.writer.close()
            self.restore_from_an_archive("--from", "1")
            with self.assertRaisesRegex(RuntimeError, "no complete snapshot"):
                await elect(Replica(accepted_gap=1 << 40))

        self.play(scenario)

    def test_a_hole_in_the_archive_does_not_stop_a_replay(self):
        async def scenario(log, elect):
            first = await elect(Replica())
            for number in (1, 2, 3):
                await first.add("a", number, "visits", 1)
                if number == 1:
                    command("archive", "copy", archive, log.name)
                await first.snapshot()
            # Only the first segment is archived, and the archive's cursor keeps the others.
            self.assertEqual(await log.first(), 1)
            await log.trim(await log.end())
            await first.writer.close()
            self.assertEqual(await (await elect(Replica())).get("visits"), 3)

        with tempfile.TemporaryDirectory() as archive, mock.patch.dict(os.environ, INKFAST_ARCHIVE=archive):
            command("archive", "init", archive)
            self.play(scenario)

    def restore_from_an_archive(self, *options):
        with tempfile.TemporaryDirectory() as archive:
            command("archive", "init", archive)
            command("archive", "copy", archive, self.log.name)
            command("log", "delete", self.log.name, "--yes")
            command("archive", "restore", archive, self.log.name, *options)
