#!/usr/bin/env -S python3 -B
"""Measures how fast lost bookies are repaired, on a cluster of processes on this machine:

* small ledgers, of 10 entries of 1 KiB each, per minute;
* one large ledger, compared with a plain copy by `ledger read` and `ledger write`;
* the p99 latency of appends before and during a repair or a rebalance with the default budget;
* the processor time of idle bookies that have many ledgers.

The variables are LEDGERS, MIB (the size of the large ledger) and IDLE_LEDGERS. INKFAST is the path of the command;
without it, the command is built.
"""

import argparse
import asyncio
import os
import signal
import time
from pathlib import Path

from inkfast_cluster import find_inkfast
from launcher.cluster import Daemon
from launcher.processes import Supervisor, require
from script import run_script, supervise_in_new_directory
from testbed import MeasuredCluster, Testbed, cpu_seconds, figure, setting

REPAIR_DELAY_SECONDS = 1
WRITE_LARGE_ENTRIES = ("ledger", "write", "--chunk-bytes", 65536)


def id_of(bookie: Daemon) -> str:
    return bookie.ready_line.split()[-1]


async def configure_repairs(cluster: MeasuredCluster, *options: object) -> None:
    print(await cluster.run("bookie", "repairs", "--delay", f"{REPAIR_DELAY_SECONDS}s", *options), end="", flush=True)


async def repair_last_bookie(cluster: MeasuredCluster) -> float:
    """Kills the last bookie, and returns the seconds until nothing names it any more, without the delay."""
    bookie = cluster.bookies[-1]
    await cluster.stop(bookie)
    # Until the registration has expired, the bookie does not count as lost.
    while ", down" not in await cluster.run("bookie", "show", id_of(bookie)):
        await asyncio.sleep(0.1)
    began = time.monotonic()
    while id_of(bookie) in await cluster.run("bookie", "list", "-o", "json"):
        await asyncio.sleep(0.2)
    return time.monotonic() - began - REPAIR_DELAY_SECONDS


async def write_large_ledger(cluster: MeasuredCluster, data: Path) -> int:
    with data.open("rb") as source:
        writer = await cluster.begin(*WRITE_LARGE_ENTRIES, source=source)
    return int(figure(await cluster.finish(writer), "ledger"))


async def append_p99_us(cluster: MeasuredCluster) -> int:
    output = await cluster.run("bench", "append", "--no-baseline", "--rate", 2000, "--seconds", 8)
    return int(figure(output, "p99"))


async def small_ledgers(testbed: Testbed, count: int) -> None:
    entries = (b"x" * 1023 + b"\n") * 10
    remaining = iter(range(count))

    async def write_remaining(cluster: MeasuredCluster) -> None:
        for _ in remaining:
            writer = await cluster.begin("ledger", "write", output="discard")
            await writer.finish(stdin=entries)

    async with testbed.cluster(bookie_count=4) as cluster:
        await configure_repairs(cluster, "--rate", 4096)
        await asyncio.gather(*(write_remaining(cluster) for _ in range(4)))
        seconds = await repair_last_bookie(cluster)
        print(f"small ledgers: {count} in {seconds:g} s, {int(count * 60 / seconds)} a minute", flush=True)


async def large_ledger(testbed: Testbed, data: Path, mib: int) -> None:
    async with testbed.cluster(bookie_count=4) as cluster:
        await configure_repairs(cluster, "--rate", 4096)
        # The ledger must have a replica on the bookie that will be lost.
        ledger = await write_large_ledger(cluster, data)
        while id_of(cluster.bookies[-1]) not in await cluster.run("ledger", "show", ledger):
            await cluster.run("ledger", "delete", "--yes", ledger)
            ledger = await write_large_ledger(cluster, data)

        began = time.monotonic()
        await cluster.run_pipeline(
            [cluster.inkfast, "ledger", "read", ledger],
            [cluster.inkfast, *WRITE_LARGE_ENTRIES, "--ensemble", 1, "--write-quorum", 1, "--ack-quorum", 1],
        )
        copy_seconds = time.monotonic() - began
        seconds = await repair_last_bookie(cluster)
        print(f"large ledger: {int(mib / seconds)} MiB/s, {copy_seconds / seconds:.2f} of a plain copy", flush=True)


async def appends_during_repair(testbed: Testbed, data: Path) -> None:
    async with testbed.cluster(bookie_count=4) as cluster:
        await configure_repairs(cluster)
        await write_large_ledger(cluster, data)
        await write_large_ledger(cluster, data)
        # The first run is a warm-up.
        await append_p99_us(cluster)
        before = await append_p99_us(cluster)
        await cluster.stop(cluster.bookies[-1])
        await asyncio.sleep(14)
        during = await append_p99_us(cluster)
        print(f"append p99 in us: {before} before a repair, {during} during it", flush=True)


async def appends_during_rebalance(testbed: Testbed, data: Path, mib: int) -> None:
    async with testbed.cluster() as cluster:
        # The ledgers are small, so that an interrupted rebalance leaves little that the next one copies again.
        for _ in range(64):
            await cluster.run_pipeline(["head", "-c", f"{mib // 32}M", data], [cluster.inkfast, *WRITE_LARGE_ENTRIES])
        await cluster.add_bookie()
        # The first run is a warm-up.
        await append_p99_us(cluster)
        for _ in range(3):
            before = await append_p99_us(cluster)
            rebalance = await cluster.begin("bookie", "rebalance", output="discard")
            during = await append_p99_us(cluster)
            await rebalance.stop(signal.SIGTERM)
            print(f"append p99 in us: {before} before a rebalance, {during} during it", flush=True)


async def idle_bookie(testbed: Testbed, ledger_count: int) -> None:
    ledgers_per_writer = 10_000
    load = ["--rate", 1, "--window", 1, "--ledgers", ledgers_per_writer, "--seconds", 600]
    async with testbed.cluster() as cluster:
        writers = []
        for _ in range(0, ledger_count, ledgers_per_writer):
            writers.append(await cluster.begin("bench", "append", "--no-baseline", *load, output="discard"))
        # The list has a header line.
        while (await cluster.run("ledger", "list")).count("\n") <= ledger_count:
            for writer in writers:
                require(writer.is_running, writer.describe_exit())
            await asyncio.sleep(1)
        for writer in writers:
            await writer.stop()
        await asyncio.sleep(30)

        bookie_pid = cluster.bookies[0].running.child.pid
        before = cpu_seconds(bookie_pid)
        await asyncio.sleep(20)
        percent = (cpu_seconds(bookie_pid) - before) / 20 * 100
        print(f"idle bookie with {ledger_count} ledgers: {percent:g} % of a processor", flush=True)


def main() -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    ledger_count = setting("LEDGERS", 2000)
    mib = setting("MIB", 1024)
    idle_ledger_count = setting("IDLE_LEDGERS", 50_000)
    inkfast = find_inkfast()

    async def measure(supervisor: Supervisor, home: Path) -> None:
        testbed = Testbed(supervisor, home, inkfast)
        await small_ledgers(testbed, ledger_count)
        data = home / "large"
        with data.open("wb") as file:
            for _ in range(mib):
                file.write(os.urandom(1 << 20))
        await large_ledger(testbed, data, mib)
        await appends_during_repair(testbed, data)
        await appends_during_rebalance(testbed, data, mib)
        await idle_bookie(testbed, idle_ledger_count)

    supervise_in_new_directory(measure)


if __name__ == "__main__":
    run_script(main)
