"""Inkfast with its defaults: a metastore and bookies, with TLS and an fsync before each acknowledgement."""

import json
import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from loads import INKFAST, Appends, Quorums, Read, System
from processes import TARGET, TIMEOUT, Process, Processes


def find_inkfast() -> Path:
    if path := os.environ.get("INKFAST"):
        return Path(path).resolve(strict=True)
    subprocess.run(["cargo", "build", "--release", "--locked", "-p", "inkfast-cli"], cwd=TARGET, check=True)
    return TARGET.parent / "release/inkfast"


def quorum_options(quorums: Quorums) -> list[str]:
    return [f"--ensemble={quorums.ensemble}", f"--write-quorum={quorums.write}", f"--ack-quorum={quorums.ack}"]


class InkfastCluster(System):
    name = INKFAST
    can_read = True

    def __init__(self, processes: Processes, command: Path, bookies: int = 3) -> None:
        self.processes = processes
        self.command = command
        self.config = processes.home / "client.toml"
        self.certs = processes.home / "certs"
        processes.start("certs", command, "certs", "create", "--dir", self.certs).wait_for_success()
        self.metastore, _ = self._serve("metastore", ["metastore"], [])
        self.config.write_text(f'metastore = ["{self.metastore}"]\ncerts = "certs"\n')
        # The keys are addresses.
        self.bookies: dict[str, Process] = {}
        for number in range(bookies):
            self.start_bookie(f"inkfast-{number}")

    def start_bookie(self, name: str, options: Sequence[str] = (), variables: Sequence[str] = ()) -> None:
        address, process = self._serve(name, ["bookie", "--metastore", self.metastore, *options], variables)
        self.bookies[address] = process

    def _serve(self, name: str, arguments: Sequence[str], variables: Sequence[str]) -> tuple[str, Process]:
        common = ["--dir", str(self.processes.home / name), "--listen", "127.0.0.1:0", "--certs", str(self.certs)]
        command = ["env", *variables, str(self.command), "start", *arguments, *common]
        process = self.processes.start(name, *command, has_pipes=True)
        return process.next_line().split()[2], process

    def run(self, *arguments: object, stdin: bytes = b"", stdout: int = subprocess.PIPE) -> bytes:
        command = [str(word) for word in (self.command, "--config", self.config, *arguments)]
        return subprocess.run(command, input=stdin, stdout=stdout, check=True, timeout=TIMEOUT).stdout

    def append(self, load: Appends, seconds: int) -> tuple[float, float]:
        options = ["--entry-bytes", load.record_bytes, "--window", load.window, "--logs", load.logs]
        options += quorum_options(load.quorums)
        result = json.loads(self.run("bench", "append", "--no-baseline", *options, "--seconds", seconds, "-o", "json"))
        return result["entries_per_second"], result["latency_us"]["p99"]

    def write_ledger(self, quorums: Quorums, entry_bytes: int, count: int) -> int:
        options = [*quorum_options(quorums), f"--chunk-bytes={entry_bytes}"]
        return int(self.run("ledger", "write", *options, stdin=bytes(entry_bytes * count)).split()[1])

    def settle(self) -> None:
        # The bookies free the space of the deleted logs.
        time.sleep(5)

    def fill(self, load: Read) -> None:
        lines = (os.urandom(load.record_bytes // 2).hex().encode() + b"\n") * load.records
        self.run("log", "write", f"read-{load.record_bytes}", stdin=lines)
        if self.run("log", "read", f"read-{load.record_bytes}") != lines:
            raise RuntimeError("Inkfast has returned other records than were written")

    def read(self, load: Read) -> float:
        start = time.monotonic()
        self.run("log", "read", f"read-{load.record_bytes}", stdout=subprocess.DEVNULL)
        return time.monotonic() - start
