"""Inkfast with its defaults: a metastore and three bookies, with TLS and an fsync before each acknowledgement."""

import json
import os
import subprocess
import time
from pathlib import Path

from loads import INKFAST, Appends, Read, System
from processes import TIMEOUT, Processes


class InkfastCluster(System):
    name = INKFAST
    can_read = True

    def __init__(self, processes: Processes, command: Path) -> None:
        self.command = command
        self.config = processes.home / "client.toml"
        certs = processes.home / "certs"
        processes.start("certs", command, "certs", "create", "--dir", certs).wait_for_success()

        def serve(name: str, *arguments: str) -> str:
            common = ["--dir", str(processes.home / name), "--listen", "127.0.0.1:0", "--certs", str(certs)]
            ready = processes.start(name, command, "start", *arguments, *common, has_pipes=True).next_line()
            return ready.split()[2]

        metastore = serve("metastore", "metastore")
        self.config.write_text(f'metastore = ["{metastore}"]\ncerts = "certs"\n')
        for number in range(3):
            serve(f"inkfast-{number}", "bookie", "--metastore", metastore)

    def run(self, *arguments: object, stdin: bytes = b"", stdout: int = subprocess.PIPE) -> bytes:
        command = [str(word) for word in (self.command, "--config", self.config, *arguments)]
        return subprocess.run(command, input=stdin, stdout=stdout, check=True, timeout=TIMEOUT).stdout

    def append(self, load: Appends, seconds: int) -> tuple[float, float]:
        options = ["--entry-bytes", load.record_bytes, "--window", load.window, "--logs", load.logs]
        result = json.loads(self.run("bench", "append", "--no-baseline", *options, "--seconds", seconds, "-o", "json"))
        return result["entries_per_second"], result["latency_us"]["p99"]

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
