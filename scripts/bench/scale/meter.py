"""Samples the CPU time and the memory of processes, and the traffic on the loopback interface."""

import os
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from processes import Process

Kind = Literal["metastore", "bookie", "command"]
KINDS: tuple[Kind, ...] = ("metastore", "bookie", "command")
SAMPLE_SECONDS = 0.25
HEADER = (
    "| Step | Seconds | Traffic, MB | CPU seconds of all members, bookies, commands "
    "| Peak MiB of a member, bookie, command | Longest pause of appends, s | Result |\n|---|---|---|---|---|---|---|"
)


@dataclass
class Metered:
    kind: Kind
    process: Process
    cpu_seconds: float = 0.0


def loopback_bytes() -> int:
    for line in Path("/proc/net/dev").read_text().splitlines():
        name, _, counters = line.partition(":")
        if name.strip() == "lo":
            return int(counters.split()[0])
    raise RuntimeError("/proc/net/dev has no loopback interface")


class Meter:
    def __init__(self) -> None:
        self._metered: list[Metered] = []
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self.reset()

    def __enter__(self) -> "Meter":
        threading.Thread(target=self._run, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    def add(self, kind: Kind, process: Process) -> None:
        with self._lock:
            self._metered.append(Metered(kind, process))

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
            for metered in list(self._metered):
                try:
                    stat = Path(f"/proc/{metered.process.child.pid}/stat").read_text()
                except (FileNotFoundError, ProcessLookupError):
                    self._metered.remove(metered)
                    continue
                # The numbers are those of proc(5): 14 is utime, 15 is stime, and 24 is rss.
                fields = dict(enumerate(stat.rpartition(")")[2].split(), start=3))
                cpu_seconds = (int(fields[14]) + int(fields[15])) / os.sysconf("SC_CLK_TCK")
                resident_bytes = int(fields[24]) * os.sysconf("SC_PAGE_SIZE")
                self._cpu_seconds[metered.kind] += cpu_seconds - metered.cpu_seconds
                self._peak_bytes[metered.kind] = max(self._peak_bytes[metered.kind], resident_bytes)
                metered.cpu_seconds = cpu_seconds
