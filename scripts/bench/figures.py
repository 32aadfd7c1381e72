#!/usr/bin/env -S python3 -B
"""Measures appends, reads, tails, failover and idle logs on a cluster of processes on this machine.

The script prints medians, and the limits of the machine. The cluster has a metastore and three bookies, with empty
directories for each measurement. The data is in a new directory in target, which is removed at the end.

The variables are ROUNDS, SECONDS_EACH, CATCH_UP_MIB (data that is read, more than the bookies' caches hold) and
IDLE_LOGS. INKFAST is the path of the command, and INKFAST_LIBRARY that of the C library; without them, they are built.
"""

import argparse
import asyncio
import contextlib
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path

from inkfast_cluster import find_inkfast, find_library
from launcher.processes import Failure, Process, Supervisor, require, within
from script import HERE, run_script, supervise_in_new_directory
from testbed import MeasuredCluster, Testbed, cpu_seconds, figure, open_pipe, peak_mib, setting

ROOT = HERE.parents[1]
MIB = 1 << 20
# With these options, a bookie's cache holds only 4 MiB.
SMALL_CACHE = ("--memory=32MiB", "--scrub-rate=0")
SMALL_APPENDS = ("append", "--logs", 1, "--entry-bytes", 128, "--rate", 50)
STEADY_APPENDS = ("append", "--rate", 10_000)
LANGUAGES = ("rust", "c", "java", "python")


@dataclass(frozen=True)
class Settings:
    rounds: int
    seconds: int
    catch_up_mib: int
    idle_logs: int


@dataclass
class Results:
    """Keeps the figure of each round by its row and column, rounded as it will be printed."""

    figures: dict[tuple[str, str], list[str]] = field(default_factory=lambda: defaultdict(list))

    def record(self, row: str, column: str, value: float, decimals: int = 0) -> None:
        self.figures[row, column].append(f"{value:.{decimals}f}")

    def record_bench(self, row: str, output: str) -> None:
        self.record(row, "rate", figure(output, "entries/s"))
        self.record(row, "mb", figure(output, "MB/s"))
        self.record(row, "p50", figure(output, "p50") / 1000, decimals=2)
        self.record(row, "p99", figure(output, "p99") / 1000, decimals=1)

    def first(self, row: str, column: str) -> str:
        return self.figures[row, column][0]

    def median(self, row: str, column: str) -> str:
        """Returns the lower median, or an empty text if the row has no such column."""
        ordered = sorted(self.figures[row, column], key=float)
        if not ordered:
            return ""
        return ordered[(len(ordered) - 1) // 2]


class Session:
    """Holds what the parts of one run share."""

    def __init__(self, testbed: Testbed, settings: Settings) -> None:
        self.testbed = testbed
        self.settings = settings
        self.results = Results()
        self.read_times = testbed.home / "read-times"

    def cluster_on_volumes(
        self, options: Sequence[str] = (), slowdown: int | None = None
    ) -> AbstractAsyncContextManager[MeasuredCluster]:
        """Gives each server a modelled cloud volume."""
        model = self.testbed.home / "volume.so"
        if not model.exists():
            subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-pthread", HERE / "volume.c", "-o", model], check=True)
            self.read_times.mkdir()
        variables: dict[str, object] = {"LD_PRELOAD": model, "VOLUME_READ_TIMES": self.read_times}
        if slowdown is not None:
            variables["VOLUME_SLOWDOWN"] = slowdown
        return self.testbed.cluster(options=options, variables=variables)

    async def bench(self, cluster: MeasuredCluster, *words: object, seconds: int | None = None) -> str:
        return await cluster.run("bench", *words, "--no-baseline", "--seconds", seconds or self.settings.seconds)

    async def bench_row(self, cluster: MeasuredCluster, row: str, *words: object, seconds: int | None = None) -> None:
        self.results.record_bench(row, await self.bench(cluster, *words, seconds=seconds))


def written_bytes(process: Process) -> float:
    return figure(Path(f"/proc/{process.child.pid}/io").read_text(), "write_bytes:")


async def pause_while_running(process: Process) -> None:
    """Waits between two polls for a state that the process must bring about."""
    require(process.is_running, process.describe_exit())
    await asyncio.sleep(0.1)


async def until_idle(bench: Process) -> None:
    while "are idle" not in bench.errors():
        await pause_while_running(bench)


def print_columns(title: str, *cells: str) -> None:
    widths = (9, 6, 7, 7, 7, 9, 4)
    padded = [*cells, *[""] * (len(widths) - len(cells))]
    print(title.ljust(40), *(cell.rjust(width) for cell, width in zip(padded, widths, strict=True)))


def print_rows(results: Results, columns: Sequence[str], titles: dict[str, str]) -> None:
    for row, title in titles.items():
        print_columns(title, *(results.median(row, column) for column in columns))


async def append_row(session: Session, row: str, entry_bytes: int, *load: object) -> None:
    results = session.results
    async with session.testbed.cluster() as cluster:
        bookie = cluster.bookies[0].running
        # The client's CPU time counts as that of this script, once the client has exited.
        pids = [os.getpid(), *cluster.pids]
        written_before = written_bytes(bookie)
        cpu_before = cpu_seconds(*pids)
        output = await session.bench(cluster, "append", "--entry-bytes", entry_bytes, *load)
        entries = figure(output, "entries/s") * session.settings.seconds
        results.record_bench(row, output)
        results.record(row, "cpu", (cpu_seconds(*pids) - cpu_before) * 1e6 / entries, decimals=1)
        results.record(row, "written", (written_bytes(bookie) - written_before) / entries / entry_bytes, decimals=2)
        results.record(row, "memory", peak_mib(bookie))


async def measure_appends(session: Session) -> None:
    for _ in range(session.settings.rounds):
        await append_row(session, "kib", 1024, "--logs", 1, "--window", 1000)
        await append_row(session, "small", 128, "--logs", 1, "--window", 1000)
        await append_row(session, "tasks", 128, "--logs", 1, "--tasks", 1000)
        await append_row(session, "stream", 128, "--logs", 1, "--window", 16_000)
        await append_row(session, "large", 65536, "--logs", 1, "--window", 32)
        await append_row(session, "alone", 1024, "--logs", 1, "--window", 1)
        await append_row(session, "spaced", 1024, "--logs", 1, "--window", 1, "--rate", 100)
        half_rate = int(session.results.median("kib", "rate")) // 2
        await append_row(session, "half", 1024, "--logs", 1, "--window", 1000, "--rate", half_rate)
        await append_row(session, "many", 1024, "--logs", 1000, "--window", 1000)
        await append_row(session, "most", 1024, "--logs", 10_000, "--window", 1000)


def print_appends(session: Session) -> None:
    print_columns("E=Qw=3, Qa=2", "entries/s", "MB/s", "p50 ms", "p99 ms", "CPU us", "disk/byte", "MiB")
    titles = {
        "kib": "1 KiB, window 1000",
        "half": "1 KiB, half the rate of the first",
        "small": "128 B, window 1000",
        "tasks": "128 B, 1,000 tasks",
        "stream": "128 B, window 16,000",
        "large": "64 KiB, window 32",
        "alone": "1 KiB, window 1",
        "spaced": "1 KiB, window 1, one every 10 ms",
        "many": "1 KiB, window 1000 over 1,000 logs",
        "most": "1 KiB, window 1000 over 10,000 logs",
    }
    print_rows(session.results, ("rate", "mb", "p50", "p99", "cpu", "written", "memory"), titles)


async def reads_and_tails(session: Session) -> None:
    async with session.testbed.cluster() as cluster:
        output = await cluster.run_pipeline(
            ["head", "-c", session.settings.catch_up_mib * MIB, "/dev/zero"],
            [cluster.inkfast, "ledger", "write", "--chunk-bytes", 1024],
        )
        read = ("read", "--ledger", output.split()[1], "--window", 1)
        await session.bench_row(cluster, "catch_up", *read, "--run", 65536)
        await session.bench_row(cluster, "steady", *STEADY_APPENDS)
        await asyncio.gather(
            session.bench_row(cluster, "throttled", *read, "--run", 65536),
            session.bench_row(cluster, "disturbed", *STEADY_APPENDS),
        )
        await session.bench_row(cluster, "random", *read, "--random")
        small_read = ("read", "--entry-bytes", 128, "--fill", 256, "--run", 1_000_000, "--window", 1)
        await session.bench_row(cluster, "small_read", *small_read)
        await session.bench_row(cluster, "tail", "tail")
        small_tail = ("tail", "--entry-bytes", 128, "--window", 16_000, "--rate", 200_000)
        await session.bench_row(cluster, "small_tail", *small_tail)
        await session.bench_row(cluster, "tails", "tail", "--ledgers", 1000)
        await session.bench_row(cluster, "busy_tails", "tail", "--ledgers", 1000, "--rate", 50_000)


async def read_open_log(session: Session, record_bytes: int) -> None:
    """Reads a log whose writer still runs, so that its tail catches up on an open segment."""
    size = 200 * MIB
    async with session.testbed.cluster() as cluster:
        # The writer runs for as long as this script keeps the write end open.
        with open_pipe() as (read_end, write_end):
            write = ("log", "write", "orders", "--chunk-bytes", record_bytes)
            await cluster.begin(*write, output="discard", source=read_end)
            read_end.close()
            await cluster.finish(await cluster.begin_program(["head", "-c", size + 32 * MIB, "/dev/zero"], write_end))
            # The bookies throttle long reads until the appends have ended.
            await asyncio.sleep(2)
            for command in ("read", "tail"):
                began = time.monotonic()
                reader = [cluster.inkfast, "log", command, "orders", "--from", 0]
                await cluster.run_pipeline(reader, ["head", "-c", size], output="discard")
                session.results.record(f"log{record_bytes}", command, size / record_bytes / (time.monotonic() - began))


async def measure_reads(session: Session) -> None:
    for _ in range(session.settings.rounds):
        await reads_and_tails(session)
        await read_open_log(session, 128)
        await read_open_log(session, 1024)


def print_reads(session: Session) -> None:
    median = session.results.median
    print_columns("reads and tails", "entries/s", "MB/s", "p50 ms", "p99 ms")
    titles = {
        "steady": "1 KiB, 10,000/s",
        "disturbed": "the same beside a catch-up read",
        "throttled": "that read, in runs of 64 MiB",
        "catch_up": "catch-up read alone",
        "small_read": "catch-up read of 128 B",
        "random": "single reads at random",
        "tail": "a tail, 1,000/s",
        "small_tail": "a tail of 128 B, 200,000/s",
        "tails": "1,000 tails, 1,000/s in all",
        "busy_tails": "1,000 tails, up to 50,000/s",
    }
    print_rows(session.results, ("rate", "mb", "p50", "p99"), titles)
    for record_bytes in (128, 1024):
        row = f"log{record_bytes}"
        print(
            f"records of {record_bytes} B per second: {median(row, 'read')} for log read,",
            f"{median(row, 'tail')} for log tail",
        )


async def replay(session: Session, row: str, *load: object) -> None:
    """Replays new logs on bookies with small caches: on the local disk, and on cloud volumes."""

    async def replay_on(cluster: MeasuredCluster, disk: str) -> None:
        output = await cluster.run("bench", "read", "--no-baseline", *load)
        session.results.record(row, disk, figure(output, "entries/s"))
        session.results.record(row, f"{disk}_read", figure(output, "read"), decimals=2)

    async with session.testbed.cluster(options=SMALL_CACHE) as cluster:
        await replay_on(cluster, "local")
    async with session.cluster_on_volumes(SMALL_CACHE) as cluster:
        await replay_on(cluster, "slow")


async def measure_replays(session: Session) -> None:
    for _ in range(session.settings.rounds):
        for record_bytes, fill_mib in ((1024, 128), (65536, 320)):
            for logs in (64, 640):
                load = ("--logs", logs, "--entry-bytes", record_bytes, "--fill", fill_mib, "--append-rate", 20)
                await replay(session, f"at_once-{logs}-{record_bytes}", *load)
                await replay(session, f"in_turn-{logs}-{record_bytes}", *load, "--window", 1)
        await replay(session, "one_of_20", "--logs", 20, "--replayed", 1, "--fill", 160)
        await replay(session, "even", "--logs", 1, "--entry-bytes", 1176, "--fill", 256)
        await replay(session, "mixed", "--logs", 1, "--entry-bytes", 128, "--large-every", 1000, "--fill", 256)
        await replay(session, "segments", "--logs", 1, "--segment-bytes", 4096, "--fill", 8)


def print_replays(session: Session) -> None:
    print_columns("replays: records/s, and bytes read per byte", "local", "", "volume")
    titles = {}
    for record_bytes in (1024, 65536):
        for logs in (64, 640):
            titles[f"at_once-{logs}-{record_bytes}"] = f"{logs} logs of {record_bytes} B, at once"
            titles[f"in_turn-{logs}-{record_bytes}"] = "the same, one after the other"
    titles["one_of_20"] = "one of 20 logs"
    titles["even"] = "one log of even records"
    titles["mixed"] = "128 B, and 1 MiB in 1,000"
    titles["segments"] = "segments of 4 KiB"
    print_rows(session.results, ("local", "local_read", "slow", "slow_read"), titles)


async def catch_up(cluster: MeasuredCluster, log: str, written_since: float) -> float:
    """Tails a log that receives 4 MiB/s. Returns the time at which the lag is below 0.5 s, or a minute has passed."""
    deadline = time.monotonic() + 60
    reached = written_since
    consumer = await cluster.begin("log", "tail", log, "--from", 0)
    while time.monotonic() - reached > 0.5 and time.monotonic() < deadline:
        try:
            await within(f"a read of {log}", consumer.stdout.readexactly(2 * MIB), seconds=60)
        except asyncio.IncompleteReadError:
            raise Failure(f"the tail of {log} has ended: {consumer.last_words()}") from None
        reached += 0.5
    await consumer.stop()
    return time.monotonic()


async def late_consumers(session: Session) -> None:
    """Two logs get 4 MiB/s each, and four consumers of one start 10 s late."""
    async with session.cluster_on_volumes() as cluster:
        load = ("--logs", 2, "--entry-bytes", 65536, "--rate", 128, "--seconds", 600)
        writer = await cluster.begin("bench", "append", "--no-baseline", *load, output="discard")
        while not (log := re.search(r"bench-\S*", await cluster.run("log", "list"))):
            await pause_while_running(writer)
        written_since = time.monotonic()
        await session.bench_row(cluster, "before_consumers", *SMALL_APPENDS, seconds=8)
        await asyncio.sleep(written_since + 10 - time.monotonic())

        began = time.monotonic()
        consumers = asyncio.gather(*(catch_up(cluster, log[0], written_since) for _ in range(4)))
        await session.bench_row(cluster, "beside_consumers", *SMALL_APPENDS)
        session.results.record("consumers", "seconds", max(await consumers) - began, decimals=1)


async def imports(session: Session, count: int) -> None:
    """Appends beside this many imports. At full speed, three volumes would take more than two cores can write."""
    row = f"imports{count}"
    load = ("append", "--logs", 1, "--entry-bytes", 65536, "--window", 256)
    seconds = session.settings.seconds + 4
    async with session.cluster_on_volumes(slowdown=5) as cluster:
        importers = asyncio.gather(*(session.bench(cluster, *load, seconds=seconds) for _ in range(count)))
        await asyncio.sleep(2)
        await session.bench_row(cluster, row, *SMALL_APPENDS)
        rates = [figure(output, "MB/s") for output in await importers]
        session.results.record(row, "imported", sum(rates), decimals=1)


async def shared_replay(session: Session, logs: int) -> None:
    """Replays logs at once. Records the busiest volume's time, divided by that for reading all records in sequence."""
    mib = 64
    sequential_seconds = mib * MIB / 125e6
    async with session.cluster_on_volumes(SMALL_CACHE) as cluster:
        await cluster.run("bench", "read", "--no-baseline", "--logs", logs, "--fill", mib)
        files = [session.read_times / str(bookie.running.child.pid) for bookie in cluster.bookies]
        busiest_ns = max(int.from_bytes(file.read_bytes(), sys.byteorder) for file in files)
        session.results.record("shared_replay", str(logs), busiest_ns / 1e9 / sequential_seconds, decimals=1)


async def measure_mixed(session: Session) -> None:
    """Measures clients that share cloud volumes."""
    for _ in range(session.settings.rounds):
        await late_consumers(session)
        for count in (0, 1, 3):
            await imports(session, count)
        for logs in (1, 64):
            await shared_replay(session, logs)


def print_mixed(session: Session) -> None:
    median = session.results.median
    print_columns("small appends on cloud volumes", "p50 ms", "p99 ms", "MB/s of imports")
    titles = {
        "before_consumers": "beside 8 MiB/s of appends",
        "beside_consumers": "the same, and four late consumers",
        "imports0": "alone, at a fifth of the volumes' speed",
        "imports1": "the same, beside one import",
        "imports3": "the same, beside three imports",
    }
    print_rows(session.results, ("p50", "p99", "imported"), titles)
    print(f"consumers that start 10 s late catch up in {median('consumers', 'seconds')} s (they give up after 60 s)")
    print(
        f"a replay occupies the busiest volume for {median('shared_replay', '64')} sequential reads of all records",
        f"with 64 logs, and for {median('shared_replay', '1')} with one log",
    )


async def failover_ms(cluster: MeasuredCluster, record_bytes: int) -> float:
    """Kills a writer that appends at full speed, after half a million records. Another process then appends."""
    confirmations = cluster.home / "confirmations"
    with open("/dev/zero", "rb") as zeros, confirmations.open("wb") as output:
        write = ("log", "write", "orders", "--chunk-bytes", record_bytes, "--confirmations")
        writer = await cluster.begin(*write, output=output, source=zeros)
    while confirmations.read_bytes().count(b"\n") <= 500_000:
        await pause_while_running(writer)
    began = time.monotonic()
    await writer.stop()
    successor = await cluster.begin("log", "write", "orders", output="discard")
    await successor.finish(stdin=b"next\n")
    return (time.monotonic() - began) * 1000


async def campaign(cluster: MeasuredCluster, name: str, logs: int) -> Process:
    """Gives the process a log file of its own, because `until_idle` must not see the lines of its rival."""
    command = [cluster.inkfast, "bench", "idle", "--logs", logs, "--campaign", "service", "--seconds", 600]
    return await cluster.supervisor.start(name, command, {"INKFAST_CONFIG": cluster.config("admin")}, "discard")


async def detected_failover_ms(cluster: MeasuredCluster) -> float:
    """Kills the leader of a log at a random time within its lease. A standby must notice that, take over and append."""
    leader = await campaign(cluster, "leader", logs=1)
    await until_idle(leader)
    standby = await campaign(cluster, "standby", logs=1)
    await asyncio.sleep(random.uniform(2, 7))
    began = time.monotonic()
    await leader.stop()
    await until_idle(standby)
    return (time.monotonic() - began) * 1000


async def measure_failovers(session: Session) -> None:
    record = session.results.record
    for _ in range(session.settings.rounds):
        for record_bytes in (128, 1024):
            async with session.testbed.cluster() as cluster:
                record(f"failover{record_bytes}", "fast", await failover_ms(cluster, record_bytes))
            async with session.cluster_on_volumes() as cluster:
                record(f"failover{record_bytes}", "slow", await failover_ms(cluster, record_bytes))
        async with session.testbed.cluster() as cluster:
            record("failover", "detected", await detected_failover_ms(cluster))


def print_failovers(session: Session) -> None:
    median = session.results.median
    for record_bytes in (128, 1024):
        row = f"failover{record_bytes}"
        print(
            f"from kill -9 of a writer of {record_bytes} B until another process has appended:",
            f"{median(row, 'fast')} ms; {median(row, 'slow')} ms on cloud volumes",
        )
    print(
        "from kill -9 of an idle leader until a standby has noticed it and appended:",
        f"{median('failover', 'detected')} ms",
    )


async def measure_standby(session: Session) -> None:
    """Measures the failover of 1,000 logs, and the CPU time of all processes for it and for creating the logs.

    Each CPU time includes the 5 s in which the bookies verify their replicas. The seconds for 1,000 logs are the
    milliseconds for one.
    """
    record = session.results.record
    for _ in range(session.settings.rounds):
        async with session.testbed.cluster() as cluster:
            cpu_before = cpu_seconds(*cluster.pids)
            leader = await campaign(cluster, "leader", logs=1000)
            await until_idle(leader)
            await asyncio.sleep(5)
            record("standby", "created", cpu_seconds(*cluster.pids, leader.child.pid) - cpu_before, decimals=2)

            standby = await campaign(cluster, "standby", logs=1000)
            await asyncio.sleep(3)
            survivors = [*cluster.pids, standby.child.pid]
            cpu_before = cpu_seconds(*survivors)
            began = time.monotonic()
            await leader.stop()
            await until_idle(standby)
            record("standby", "seconds", time.monotonic() - began, decimals=1)
            await asyncio.sleep(5)
            record("standby", "failed_over", cpu_seconds(*survivors) - cpu_before, decimals=2)


def print_standby(session: Session) -> None:
    median = session.results.median
    print(
        f"CPU time per log, of 1,000: {median('standby', 'created')} ms to create it,",
        f"{median('standby', 'failed_over')} ms for its failover",
    )
    print(f"from kill -9 of their leader until a standby leads all: {median('standby', 'seconds')} s")


async def measure_idle(session: Session) -> None:
    """The bench is killed with the cluster, because deleting its logs takes long."""
    record = session.results.record
    logs = session.settings.idle_logs
    async with session.testbed.cluster() as cluster:
        began = time.monotonic()
        client = await cluster.begin("bench", "idle", "--logs", logs, "--announce", "--seconds", 600, output="discard")
        await until_idle(client)
        record("idle", "opened", logs / (time.monotonic() - began))
        # The bookies index the last records.
        await asyncio.sleep(20)

        servers_before = cpu_seconds(*cluster.pids)
        client_before = cpu_seconds(client.child.pid)
        await asyncio.sleep(60)
        record("idle", "servers", (cpu_seconds(*cluster.pids) - servers_before) * 100 / 60, decimals=1)
        record("idle", "client", (cpu_seconds(client.child.pid) - client_before) * 100 / 60, decimals=1)
        record("idle", "client_mib", peak_mib(client))
        record("idle", "bookie_mib", peak_mib(cluster.bookies[0].running))
        for _ in range(session.settings.rounds):
            began = time.monotonic()
            await cluster.finish(await cluster.begin("log", "list", output="discard"))
            record("idle", "list", time.monotonic() - began, decimals=1)


def print_idle(session: Session) -> None:
    median = session.results.median
    print(
        f"{session.settings.idle_logs} announced logs: opened at {median('idle', 'opened')}/s,",
        f"listed in {median('idle', 'list')} s ({session.results.first('idle', 'list')} s the first time)",
    )
    print(
        f"while they are idle, the client takes {median('idle', 'client')} % of a processor",
        f"and {median('idle', 'client_mib')} MiB, all servers {median('idle', 'servers')} %,",
        f"a bookie {median('idle', 'bookie_mib')} MiB",
    )


async def read_all(session: Session, cluster: MeasuredCluster, column: str, *words: object) -> None:
    """Runs a command that reads the whole log, and records its MB/s and its memory."""
    began = time.monotonic()
    reader = await cluster.begin(*words, output="discard")
    peak = 0
    while reader.is_running:
        # A process that has just exited reports no memory.
        with contextlib.suppress(Failure, FileNotFoundError, ProcessLookupError):
            peak = peak_mib(reader)
        await asyncio.sleep(0.05)
    await cluster.finish(reader)
    megabytes = session.settings.catch_up_mib * MIB / 1e6
    session.results.record("archive", column, megabytes / (time.monotonic() - began))
    session.results.record("archive", f"{column}_mib", peak)


async def measure_archive(session: Session) -> None:
    """Each round has new archives, because a deletion would disturb the disk."""
    async with session.testbed.cluster() as cluster:
        # The records are random text, which LZ4 cannot shorten. Base64 makes four bytes of three.
        await cluster.run_pipeline(
            ["head", "-c", session.settings.catch_up_mib * MIB * 3 // 4, "/dev/urandom"],
            ["base64", "-w", 0],
            [cluster.inkfast, "log", "write", "orders", "--chunk-bytes", 1024],
        )
        for number in range(session.settings.rounds):
            first = cluster.home / f"first-{number}"
            await cluster.run("archive", "init", first)
            await read_all(session, cluster, "bookies", "log", "read", "orders")
            await read_all(session, cluster, "copy", "archive", "copy", first, "orders", "--rate", 0)
            await read_all(session, cluster, "directory", "archive", "read", first, "orders")

            second = cluster.home / f"second-{number}"
            await cluster.run("archive", "init", second)
            await session.bench_row(cluster, "unarchived", *STEADY_APPENDS)
            archiver = await cluster.begin("archive", "copy", second, "orders", output="discard")
            await session.bench_row(cluster, "archived", *STEADY_APPENDS)
            await archiver.stop(signal.SIGTERM)

        await until_idle(await cluster.begin("bench", "idle", "--logs", 10_000, "--seconds", 600, output="discard"))
        archive = cluster.home / "archive"
        await cluster.run("archive", "init", archive)
        for column in ("first", "idle", "idle", "idle"):
            began = time.monotonic()
            await cluster.finish(await cluster.begin("archive", "copy", archive, "bench*", output="discard"))
            session.results.record("archive", column, time.monotonic() - began, decimals=1)


def print_archive(session: Session) -> None:
    median = session.results.median
    print(
        f"MB/s: {median('archive', 'bookies')} from the bookies (in {median('archive', 'bookies_mib')} MiB),",
        f"{median('archive', 'directory')} from a directory,",
        f"{median('archive', 'copy')} for the archiver, in {median('archive', 'copy_mib')} MiB",
    )
    print(
        f"p99 of appends at 10,000/s: {median('unarchived', 'p99')} ms,",
        f"and {median('archived', 'p99')} ms beside the archiver",
    )
    print(
        f"a pass over 10,000 logs: {median('archive', 'first')} s at first,",
        f"{median('archive', 'idle')} s while they are idle",
    )


def build_programs(testbed: Testbed) -> dict[str, list[object]]:
    """Returns the command of each binding's benchmark. The build needs a C compiler, and Java with Maven."""
    library = find_library()
    c_program = testbed.home / "bench-c"
    compiler = ["cc", "-O2", "-I", "client/c/include", "client/c/examples/bench.c", str(library)]
    subprocess.run([*compiler, "-o", c_program, f"-Wl,-rpath,{library.parent}"], cwd=ROOT, check=True)

    variables = os.environ | {"INKFAST_COMMAND": str(testbed.inkfast), "INKFAST_LIBRARY": str(library)}
    subprocess.run([ROOT / "client/java/check"], env=variables, stdout=subprocess.DEVNULL, check=True)
    class_path = (ROOT / "client/java/target/driver.classpath").read_text().strip()

    with_library = ["env", f"INKFAST_LIBRARY={library}"]
    python = ROOT / "client/python"
    return {
        "c": [c_program],
        "java": [*with_library, "java", "-cp", class_path, "Bench"],
        "python": [*with_library, f"PYTHONPATH={python / 'src'}", "python3", "-B", python / "examples/bench.py"],
    }


async def measure_languages(session: Session) -> None:
    """Appends from each language in turn."""
    record = session.results.record
    programs = build_programs(session.testbed)

    async def append_in(language: str, window: int, *options: str) -> str:
        async with session.testbed.cluster() as cluster:
            if language == "rust":
                return await session.bench(cluster, "append", "--entry-bytes", 1024, "--window", window)
            command = [*programs[language], 1024, window, session.settings.seconds, *options]
            return await cluster.finish(await cluster.begin_program(command))

    for _ in range(session.settings.rounds):
        for window in (1000, 1):
            for language in LANGUAGES:
                output = await append_in(language, window)
                record(language, f"rate{window}", figure(output, "entries/s"))
                if window == 1000 and language in ("java", "python"):
                    record(language, "read", figure(output, "read/s"))
        for language, callers in (("java", "threads"), ("python", "threads"), ("python", "tasks")):
            record(language, callers, figure(await append_in(language, 1000, callers), "entries/s"))


def print_languages(session: Session) -> None:
    median = session.results.median
    rust_rate = int(median("rust", "rate1000"))
    for language in LANGUAGES:
        rate = int(median(language, "rate1000"))
        alone_ms = 1000 / int(median(language, "rate1"))
        print(f"{language:7} {rate:7} entries/s, {rate / rust_rate:.2f} of Rust; alone {alone_ms:.2f} ms")
    print(
        f"entries/s of 1,000 callers: {median('java', 'threads')} for threads in Java,",
        f"{median('python', 'threads')} for threads in Python, {median('python', 'tasks')} for asyncio tasks",
    )
    print(f"records/s of an iterator: {median('java', 'read')} in Java, {median('python', 'read')} in Python")


async def print_trace_and_limits(session: Session) -> None:
    testbed = session.testbed
    async with testbed.cluster() as cluster:
        output = await session.bench(cluster, "append", "--window", 1, "--trace")
    # The trace follows the first empty line.
    print(output.partition("\n\n")[2])
    print("the limits of this machine")
    command = [testbed.inkfast, "bench", "baseline", "--dir", testbed.home]
    baseline = await testbed.supervisor.start("baseline", command, {})
    print((await baseline.finish()).decode(), end="")


@dataclass(frozen=True)
class Part:
    measure: Callable[[Session], Awaitable[None]]
    report: Callable[[Session], None]


PARTS = {
    "appends": Part(measure_appends, print_appends),
    "reads": Part(measure_reads, print_reads),
    "replays": Part(measure_replays, print_replays),
    "mixed": Part(measure_mixed, print_mixed),
    "failovers": Part(measure_failovers, print_failovers),
    "standby": Part(measure_standby, print_standby),
    "idle": Part(measure_idle, print_idle),
    "archive": Part(measure_archive, print_archive),
    "languages": Part(measure_languages, print_languages),
}


async def run_all_parts(session: Session) -> None:
    for part in PARTS.values():
        await part.measure(session)
    for name, part in PARTS.items():
        part.report(session)
        # An empty line separates the tables from the sentences.
        if name == "mixed":
            print()
    print()
    await print_trace_and_limits(session)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", nargs="?", choices=PARTS, help="the only part to measure")
    arguments = parser.parse_args()
    settings = Settings(
        rounds=setting("ROUNDS", 3),
        seconds=setting("SECONDS_EACH", 4),
        catch_up_mib=setting("CATCH_UP_MIB", 1024),
        idle_logs=setting("IDLE_LOGS", 100_000),
    )
    inkfast = find_inkfast()

    async def measure(supervisor: Supervisor, home: Path) -> None:
        session = Session(Testbed(supervisor, home, inkfast), settings)
        if arguments.part is None:
            await run_all_parts(session)
        else:
            await PARTS[arguments.part].measure(session)
            PARTS[arguments.part].report(session)

    supervise_in_new_directory(measure)


if __name__ == "__main__":
    run_script(main)
