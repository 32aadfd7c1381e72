"""A real cluster for tests."""

from __future__ import annotations

import os
import selectors
import shutil
import subprocess
import tempfile
import time
import weakref
from pathlib import Path

from . import _convert

__all__ = ["Cluster"]

_START_TIMEOUT = 120.0


class Cluster:
    """Runs `inkfast start cluster` in a temporary directory, on loopback ports that the system picks.

    The environment variable INKFAST_COMMAND names the command; by default, it is `inkfast` on the PATH. The constructor
    returns when the cluster is ready. A `with` block stops it, and so does the exit of the interpreter.
    """

    config: Path
    """The configuration file to pass to `connect`."""

    def __init__(self, *, bookies: int = 3) -> None:
        count = _convert.number("bookies", bookies)
        name = os.environ.get("INKFAST_COMMAND") or "inkfast"
        command = shutil.which(name)
        if command is None:
            raise FileNotFoundError(f"cannot find the command {name}; install Inkfast, or set INKFAST_COMMAND")
        directory = Path(tempfile.mkdtemp(prefix="inkfast-"))
        self.config = directory / "cluster" / "client.toml"
        messages = directory / "stderr"
        with messages.open("wb") as stderr:
            self._process = subprocess.Popen(
                [command, "start", "cluster", "--dir", self.config.parent, "--bookies", str(count)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env={key: value for key, value in os.environ.items() if key != "INKFAST_CONFIG"},
            )
        self._stop = weakref.finalize(self, _stop, self._process, directory, os.getpid())
        try:
            if not self._becomes_ready():
                raise RuntimeError(f"the cluster did not start: {messages.read_text(errors='replace').strip()}")
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        """Stops the cluster, and deletes its data."""
        self._stop()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _becomes_ready(self) -> bool:
        assert self._process.stdout is not None
        stdout, output, deadline = self._process.stdout.fileno(), b"\n", time.monotonic() + _START_TIMEOUT
        with selectors.DefaultSelector() as selector:
            selector.register(stdout, selectors.EVENT_READ)
            while b"\nready " not in output:
                if not selector.select(deadline - time.monotonic()) or not (chunk := os.read(stdout, 4096)):
                    return False
                output += chunk
        return True


def _stop(process: subprocess.Popen[bytes], directory: Path, owner: int) -> None:
    # The exit of a forked child must not stop its parent's cluster.
    if os.getpid() == owner:
        with process:
            process.kill()
        shutil.rmtree(directory, ignore_errors=True)
