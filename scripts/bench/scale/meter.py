"""Samples the CPU time and the memory of processes, and the traffic on the loopback interface."""

import os
import threading
import time
from pathlib import Path
from typing import Literal

from launcher.processes import Process, Supervisor

Kind = Literal["metastore", "bookie", "command"]
KINDS: tuple[Kind, ...] = ("metastore", "bookie", "command")
SAMPLE_SECONDS = 0.25
HEADER = (
    "| Step | Seconds | Traffic, MB | CPU seconds of all members, bookies, commands "
    "| Peak MiB of a member, bookie, command | Longest pause of appends, s | Result |\n|---|---|---|---|---|---|---|"
)


def kind_of(process: Process) -> Kind:
    match process.command:
        case [_, "start", "metastore", *_]:
            return "metastore"
        case [_, "start", "bookie", *_]:
            return "bookie"
        case _:
            return "command"


def loopback_bytes() -> int:
    for line in Path("/proc/net/dev").read_text().splitlines():
        name, _, counters = line.partition(":")
        if name.strip() == "lo":
            return int(counters.split()[0])
    raise RuntimeError("/proc/net/dev has no loopback interface")


class Meter:
    """Samples in a thread, because the tenants' client keeps the event loop busy."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        # The CPU time of each process at its latest sample.
        self._sampled_seconds: dict[Process, float] = {}
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self.reset()

    def __enter__(self) -> Meter:
        threading.Thread(target=self._run, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    def reset(self) -> None:
        with self._lock:
            self._began = time.monotonic()
            self._bytes_before = loopback_bytes()
            self._cpu_seconds = dict.fromkeys(KINDS, 0.0)
            self._peak_bytes = dict.fromkeys(KINDS, 0)

    def row(self, step: str, pause: float, result: str) -> str:
        """Returns the costs since the last reset, as a row under `HEADER`."""
        self._sample()
        seconds = time.monotonic() - self._began
        megabytes = (loopback_bytes() - self._bytes_before) / 1e6
        cpu = ", ".join(f"{self._cpu_seconds[kind]:.0f}" for kind in KINDS)
        memory = ", ".join(str(self._peak_bytes[kind] >> 20) for kind in KINDS)
        return f"| {step} | {seconds:.0f} | {megabytes:,.0f} | {cpu} | {memory} | {pause:.1f} | {result} |"

    def _run(self) -> None:
        while not self._stopped.wait(SAMPLE_SECONDS):
            self._sample()

    def _sample(self) -> None:
        with self._lock:
            for process in self._supervisor.processes:
                if not process.is_running:
                    continue
                try:
                    stat = Path(f"/proc/{process.child.pid}/stat").read_text()
                except FileNotFoundError, ProcessLookupError:
                    continue
                # The numbers are those of proc(5): 14 is utime, 15 is stime, and 24 is rss.
                fields = dict(enumerate(stat.rpartition(")")[2].split(), start=3))
                cpu_seconds = (int(fields[14]) + int(fields[15])) / os.sysconf("SC_CLK_TCK")
                resident_bytes = int(fields[24]) * os.sysconf("SC_PAGE_SIZE")
                kind = kind_of(process)
                self._cpu_seconds[kind] += cpu_seconds - self._sampled_seconds.get(process, 0.0)
                self._peak_bytes[kind] = max(self._peak_bytes[kind], resident_bytes)
                self._sampled_seconds[process] = cpu_seconds
