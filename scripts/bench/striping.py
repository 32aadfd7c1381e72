#!/usr/bin/env -S python3 -B
"""Compares striped ledgers with those of Apache BookKeeper, and prints the performance page's tables.

Each system has six bookies on loopback, and they take turns. The run takes about 12 minutes, and needs a quiet machine
with 16 GiB of memory, Java 17 and Maven. INKFAST is the path of the command; without it, the command is built.
"""

import argparse
import json
import os
import signal
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import bookkeeper_cluster
from inkfast_cluster import InkfastCluster, find_inkfast, quorum_options
from loads import Appends, Quorums
from processes import TARGET, TIMEOUT, Process, Processes, note, run_script
from report import figure, rounded

BOOKIES = 6
SHAPES = [Quorums(3, 2, 2), Quorums(5, 3, 2)]
APPENDS = [("128 B", 128, 1000), ("1 KiB", 1024, 1000), ("64 KiB", 65536, 32)]
ENTRY_BYTES = 1024
READ_ENTRIES = 128 << 10
# A fault happens this many seconds after the start of a load.
FAULT_DELAY = 1
# A load with a fault lasts this long. Its last appends wait for the end of the stall.
STALL_SECONDS = 5
BOOKKEEPER_DEFAULT_ADD_TIMEOUT = "5"


class InkfastLedgers:
    """Each read and each recovery is a new process, so its time includes the connections."""

    def __init__(self, processes: Processes) -> None:
        self.cluster = InkfastCluster(processes, find_inkfast(), BOOKIES)

    def fill(self, quorums: Quorums) -> int:
        return self.cluster.write_ledger(quorums, ENTRY_BYTES, READ_ENTRIES)

    def read(self, ledger: int) -> None:
        self.cluster.run("ledger", "read", ledger, stdout=subprocess.DEVNULL)

    def crash_writer(self, quorums: Quorums) -> int:
        writer, ledger = self._start_writer(quorums, window=1000, seconds=TIMEOUT)
        writer.kill()
        return ledger

    def recover(self, ledger: int) -> None:
        self.cluster.run("ledger", "recover", ledger)

    def stall_ms(self, quorums: Quorums, fault: signal.Signals) -> float:
        writer, ledger = self._start_writer(quorums, window=1, seconds=STALL_SECONDS)
        shown = json.loads(self.cluster.run("ledger", "show", ledger, "-o", "json"))
        address = shown["addresses"][shown["fragments"][-1]["bookies"][0]]
        bookie = self.cluster.bookies[address]
        bookie.child.send_signal(fault)
        output, _ = writer.child.communicate(timeout=TIMEOUT)
        writer.wait_for_success()
        if fault == signal.SIGSTOP:
            bookie.child.send_signal(signal.SIGCONT)
        else:
            self.cluster.bookies.pop(address).kill()
            self.cluster.start_bookie(bookie.log.stem)
        return float(json.loads(output)["latency_us"]["max"]) / 1000

    def _start_writer(self, quorums: Quorums, window: int, seconds: int) -> tuple[Process, int]:
        cluster = self.cluster
        load = [*quorum_options(quorums), f"--entry-bytes={ENTRY_BYTES}", f"--window={window}", f"--seconds={seconds}"]
        bench = [f"--config={cluster.config}", "bench", "append", "--no-baseline", "--output=json", *load]
        writer = cluster.processes.start("writer", cluster.command, *bench, has_pipes=True)
        time.sleep(FAULT_DELAY)
        [listed] = json.loads(cluster.run("ledger", "list", "--state", "open", "-o", "json"))
        return writer, listed["ledger"]


class BookKeeperLedgers:
    """One client, which is warm and connected, reads and recovers."""

    def __init__(self, processes: Processes) -> None:
        self.processes = processes
        self.cluster = bookkeeper_cluster.start(processes, BOOKIES)
        self.writer = self._start_client()

    def fill(self, quorums: Quorums) -> int:
        return int(self.cluster.client.ask("fill", quorums, ENTRY_BYTES, READ_ENTRIES)[0])

    def read(self, ledger: int) -> None:
        if self.cluster.client.ask("read", ledger) != [READ_ENTRIES]:
            raise RuntimeError("BookKeeper has returned fewer entries than were written")

    def crash_writer(self, quorums: Quorums) -> int:
        writer = self._start_client()
        ledger, _ = writer.ask("write", quorums, ENTRY_BYTES, 1000, TIMEOUT)
        time.sleep(FAULT_DELAY)
        writer.kill()
        return int(ledger)

    def recover(self, ledger: int) -> None:
        self.cluster.client.ask("recover", ledger)

    def stall_ms(self, quorums: Quorums, fault: signal.Signals) -> float:
        port = int(self.writer.ask("write", quorums, ENTRY_BYTES, 1, STALL_SECONDS)[1])
        time.sleep(FAULT_DELAY)
        bookie = self.cluster.bookies[port]
        bookie.child.send_signal(fault)
        longest_us = float(self.writer.next_line())
        if fault == signal.SIGSTOP:
            bookie.child.send_signal(signal.SIGCONT)
        else:
            bookie.kill()
            self.cluster.bookies[port] = self.processes.start(bookie.log.stem, *bookie.command)
            self.cluster.bookies[port].wait_for_port(port)
        return longest_us / 1000

    def _start_client(self) -> Process:
        command = self.cluster.client.command
        return self.processes.start("bookkeeper-writer", *command, BOOKKEEPER_DEFAULT_ADD_TIMEOUT, has_pipes=True)


Ledgers = InkfastLedgers | BookKeeperLedgers


class Table:
    """Collects the samples of Inkfast and of BookKeeper, and prints their medians."""

    def __init__(self, unit: str, systems: list[Ledgers]) -> None:
        self.unit = unit
        self.systems = systems
        self.rows: dict[tuple[str, Quorums], dict[Ledgers, list[float]]] = defaultdict(lambda: defaultdict(list))

    def add(self, title: str, quorums: Quorums, system: Ledgers, value: float) -> None:
        note(f"{system.cluster.name:12} {quorums} {title:40} {value:12,.0f}")
        self.rows[title, quorums][system].append(value)

    def print(self) -> None:
        print(f"| {self.unit} | E/Qw/Qa | Inkfast | BookKeeper | Ratio |\n|---|---|---|---|---|")
        for (title, quorums), samples in self.rows.items():
            ours, theirs = (statistics.median(samples[system]) for system in self.systems)
            print(f"| {title} | {quorums} | {rounded(ours)} | {rounded(theirs)} | {figure(ours / theirs)} |")
        print(flush=True)


def seconds_for(action: Callable[[int], None], ledger: int) -> float:
    start = time.monotonic()
    action(ledger)
    return time.monotonic() - start


def measure_rates(systems: list[Ledgers], rounds: int, seconds: int) -> None:
    table = Table("Entries/s", systems)
    for system in systems * rounds:
        for size, entry_bytes, window in APPENDS:
            for quorums in SHAPES:
                load = Appends(f"Appends of {size}, {window:,} in flight", entry_bytes, window, quorums=quorums)
                rate, _ = system.cluster.append(load, seconds)
                table.add(load.title, quorums, system, rate)
        system.cluster.settle()
    for quorums in SHAPES:
        ledgers = {system: system.fill(quorums) for system in systems}
        # The first read warms the JVMs up.
        for system in systems:
            system.read(ledgers[system])
        os.sync()
        for system in systems * rounds:
            rate = READ_ENTRIES / seconds_for(system.read, ledgers[system])
            table.add("Catch-up read, 1 KiB", quorums, system, rate)
    table.print()


def measure_failures(systems: list[Ledgers], rounds: int) -> None:
    table = Table("Milliseconds", systems)
    for quorums in SHAPES:
        for system in systems * rounds:
            seconds = seconds_for(system.recover, system.crash_writer(quorums))
            table.add("Recovery of a busy writer's ledger", quorums, system, 1000 * seconds)
    for event, fault in [("freezes", signal.SIGSTOP), ("is killed", signal.SIGKILL)]:
        for quorums in SHAPES:
            for system in systems * rounds:
                table.add(f"Longest append when a bookie {event}", quorums, system, system.stall_ms(quorums, fault))
    table.print()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=int, default=3, help="the duration of each load of appends; default: 3")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds < 1:
        parser.error("--rounds and --seconds must be at least 1")
    TARGET.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=TARGET) as home, Processes(Path(home)) as processes:
        systems: list[Ledgers] = [InkfastLedgers(processes), BookKeeperLedgers(processes)]
        measure_rates(systems, arguments.rounds, arguments.seconds)
        measure_failures(systems, arguments.rounds)


if __name__ == "__main__":
    run_script(main)
