"""The asyncio API, and the cancellation of its tasks."""

import asyncio
import contextlib
import functools
import inspect
import uuid
from unittest import mock

import inkfast
from inkfast import aio
from inkfast._native import lib

from support import PATIENT, TIMEOUT, TestCase, cluster, paused, times


def in_event_loop(test):
    """Runs a test with a log of an asyncio client that has a small budget. No callback of the loop may fail."""

    async def run(self, failures):
        asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
        async with await aio.connect(cluster().config, unconfirmed_bytes=256 << 10, **PATIENT) as client:
            await asyncio.wait_for(test(self, client.log(uuid.uuid4().hex)), TIMEOUT)

    @functools.wraps(test)
    def wrapper(self):
        failures = []
        asyncio.run(run(self, failures))
        self.assertEqual(failures, [])

    return wrapper


class AioTest(TestCase):
    async def maybe_cancel(self, work):
        """Cancels half of all work, some turns of the loop later. Returns its result, or None if it was cancelled."""
        task = asyncio.ensure_future(work)
        if self.random.random() < 0.5:
            for _ in range(self.random.choice([0, 1, 2, 3, 10, 50])):
                await asyncio.sleep(0)
            task.cancel()
        await asyncio.wait([task])
        return None if task.cancelled() else task.result()

    @in_event_loop
    async def test_cancelled_tasks_lose_and_repeat_no_record(self, log):
        writer, appended = await log.take_over(), {}

        async def write(task):
            for number in range(times(30, 1000)):
                record = b"%d %d " % (task, number) + bytes(self.random.randrange(60_000 if task < 4 else 10))
                if append := await self.maybe_cancel(writer.submit(record)):
                    appended[append.position] = record
                    while await self.maybe_cancel(append.result()) is None:
                        pass

        async def read(reader):
            async def next_or_end():
                return await reader.next() or "end"

            records = []
            while (record := await self.maybe_cancel(next_or_end())) != "end":
                if record:
                    records.append((record.position, record.data))
            return records

        readers = asyncio.gather(read(log.tail(0)), read(await log.consumer("c")))
        await asyncio.gather(*map(write, range(12)))
        self.assertEqual(await writer.seal(), len(appended))
        for records in await readers:
            self.assertTrue(records == sorted(appended.items()), [position for position, _ in records])

    @in_event_loop
    async def test_tasks_that_wait_for_the_budget_keep_their_order(self, log):
        writer = await log.take_over()
        with paused():
            appends = [asyncio.ensure_future(writer.append(bytes(100_000))) for _ in range(20)]
            await asyncio.sleep(0)
        for _ in range(20):
            appends.append(asyncio.ensure_future(writer.append(b"small")))
            await appends[len(appends) - 21]
        self.assertEqual(await asyncio.gather(*appends), list(range(40)))

    @in_event_loop
    async def test_cancelled_seek_is_completed_by_the_next_read(self, log):
        async with await log.take_over() as writer:
            for _ in range(20):
                await writer.submit(b"x")
        async with await log.consumer("c") as consumer:
            for _ in range(times(30, 500)):
                await self.maybe_cancel(consumer.seek(self.random.randrange(20)))
                if (position := consumer.position) < 20:
                    self.assertEqual((await anext(consumer)).position, position)

    @in_event_loop
    async def test_one_call_waits_for_many_appends(self, log):
        writer = await log.take_over()
        with mock.patch.object(lib, "inkfast_confirmed", wraps=lib.inkfast_confirmed) as confirmed:
            with paused():
                tasks = [asyncio.create_task(writer.append(b"x")) for _ in range(100)]
                await asyncio.sleep(0)
                self.assertEqual((writer.status().unconfirmed_records, confirmed.call_count), (100, 1))
            self.assertEqual(await asyncio.gather(*tasks), list(range(100)))

    @in_event_loop
    async def test_each_append_of_a_fenced_writer_has_its_outcome(self, log):
        writer = await log.take_over()
        first = await writer.submit(b"first")
        await writer.flush()
        async with await log.take_over():
            results = await asyncio.gather(*(writer.append(b"late") for _ in range(5)), return_exceptions=True)
        self.assertEqual([type(result) for result in results], [inkfast.Fenced] * 5)
        self.assertEqual(await first, 0)

    @in_event_loop
    async def test_exception_aborts_the_writer(self, log):
        writer = await log.take_over()
        with paused():
            with contextlib.suppress(KeyError):
                async with writer:
                    tasks = [asyncio.create_task(writer.append(b"x")) for _ in range(3)]
                    await asyncio.sleep(0)
                    raise KeyError
            errors = await asyncio.gather(*tasks, return_exceptions=True)
        self.assertEqual([(type(it), it.position) for it in errors], [(inkfast.UnknownOutcome, n) for n in range(3)])

    @in_event_loop
    async def test_timeouts_keep_the_order_and_close_waits_for_callbacks(self, log):
        reports, large = [], bytes(100_000)
        async with await log.take_over() as writer:
            with paused():
                first = await writer.submit(large)
                first.add_done_callback(lambda it: reports.append((it.done(), it.exception())))
                with contextlib.suppress(inkfast.BudgetFull):
                    while True:
                        await writer.submit(large, wait=False)
                end = writer.status().end
                timeouts = [None, 0.01, None]
                tasks = [asyncio.create_task(writer.append(large + b"%d" % n, timeout=timeouts[n])) for n in range(3)]
                for waiting in tasks[1], first.result(timeout=0.01), log.info(timeout=0.01):
                    with self.assertRaises(TimeoutError):
                        await waiting
            self.assertEqual([await tasks[0], await tasks[2]], [end, end + 1])
            (await writer.submit(b"last")).add_done_callback(lambda it: reports.append(it.position))
        self.assertEqual(reports, [(True, None), end + 2])

    def test_both_apis_have_the_same_names(self):
        def public(value):
            return {name for name in dir(value) if not name.startswith("_")}

        for name in aio.__all__:
            self.assertEqual(public(getattr(aio, name)), public(getattr(inkfast, name)), name)
        self.assertTrue(inspect.iscoroutinefunction(aio.Log.take_over))
