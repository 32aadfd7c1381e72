#!/usr/bin/env -S python3 -B
"""Prints the instructions that the client and one bookie execute for an entry of 1 KiB, with one ledger and with 1,000.

The figures repeat within a few percent, and the bookie's for 1,000 ledgers within 15: under valgrind these writers
count as idle between their entries, and tell the bookies so. Each figure is the difference between a long run and a
short one, which leaves out the start and the creation of ledgers.

The script needs valgrind. INKFAST is the path of the command; without it, the command is built.
"""

import argparse
import shlex
import shutil
import signal
from dataclasses import dataclass
from pathlib import Path

from inkfast_cluster import find_inkfast
from launcher.processes import Supervisor, require
from script import run_script, supervise_in_new_directory
from testbed import Testbed, figure


@dataclass(frozen=True)
class Run:
    entries: float
    client_instructions: float
    bookie_instructions: float


def write_counting_command(directory: Path, inkfast: Path) -> Path:
    """Wraps the command in valgrind, which writes the counts of `inkfast WORD ...` to the file counts.WORD."""
    valgrind = "valgrind --tool=cachegrind --cache-sim=no --fair-sched=yes --log-file=/dev/null"
    counts = shlex.quote(str(directory / "counts"))
    command = directory / "counted"
    command.write_text(
        f'#!/bin/sh\nexec {valgrind} --cachegrind-out-file={counts}."$1" {shlex.quote(str(inkfast))} "$@"\n'
    )
    command.chmod(0o755)
    return command


async def count(testbed: Testbed, ledgers: int, seconds: int) -> Run:
    async with testbed.cluster(bookie_count=2) as cluster:
        counted = write_counting_command(cluster.home, cluster.inkfast)
        cluster.installed = counted
        bookie = await cluster.add_bookie()
        # With an ack quorum of two, the client would leave the slow bookie behind.
        load = ["--ack-quorum", 3, "--ledgers", ledgers, "--seconds", seconds]
        client = await cluster.begin("bench", "append", "--no-baseline", *load, command=counted)
        output = await cluster.finish(client)
        await cluster.stop(bookie, signal.SIGTERM)
        return Run(
            entries=figure(output, "entries/s") * seconds,
            client_instructions=figure((cluster.home / "counts.bench").read_text(), "summary:"),
            bookie_instructions=figure((cluster.home / "counts.start").read_text(), "summary:"),
        )


def main() -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    require(shutil.which("valgrind"), "valgrind is missing: install it")
    inkfast = find_inkfast()

    async def measure(supervisor: Supervisor, home: Path) -> None:
        testbed = Testbed(supervisor, home, inkfast)
        print(f"{'ledgers':>8} {'client':>8} {'bookie':>8}", flush=True)
        for ledgers in (1, 1000):
            short = await count(testbed, ledgers, seconds=2)
            long = await count(testbed, ledgers, seconds=12)
            entries = long.entries - short.entries
            client = int((long.client_instructions - short.client_instructions) / entries)
            bookie = int((long.bookie_instructions - short.bookie_instructions) / entries)
            print(f"{ledgers:8} {client:8} {bookie:8}", flush=True)

    supervise_in_new_directory(measure)


if __name__ == "__main__":
    run_script(main)
