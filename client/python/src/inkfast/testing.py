"""A real cluster for tests."""

import contextlib
import os
import selectors
import shutil
import subprocess
import sysconfig
import tempfile
import threading
import time
import uuid
import weakref
from pathlib import Path

from . import _convert

__all__ = ["Cluster"]

_TIMEOUT = 120.0
_PROCESSES: weakref.WeakSet[subprocess.Popen[bytes]] = weakref.WeakSet()


class Cluster:
    """Runs `inkfast start cluster` in a temporary directory, on loopback ports that the system picks.

    The environment variable INKFAST_COMMAND names the command; by default, it is `inkfast` on the PATH. The constructor
    returns when the cluster is ready. A `with` block stops it, and so does any end of this process.
    """

    config: Path
    """The configuration file to pass to `connect`."""

    def __init__(self, *, bookies: int = 3) -> None:
        count = _convert.number("bookies", bookies)
        name = os.environ.get("INKFAST_COMMAND") or "inkfast"
        # The script of `inkfast[server]` is on the PATH only if its virtual environment is activated.
        command = shutil.which(name) or shutil.which(name, path=sysconfig.get_path("scripts"))
        if command is None:
            raise FileNotFoundError(f"cannot find the command {name}; install inkfast[server], or set INKFAST_COMMAND")
        self._lock = threading.Lock()
        self._output = b""
        # The commands without a response so far. A caller may have been interrupted.
        self._unanswered = 0
        # It has the cluster's directory once that is known.
        directories: list[Path] = []
        with tempfile.TemporaryFile() as messages:
            self._process = subprocess.Popen(
                [command, "start", "cluster", "--controlled", "--bookies", str(count)],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=messages,
                env={key: value for key, value in os.environ.items() if key != "INKFAST_CONFIG"},
            )
            _PROCESSES.add(self._process)
            self._stop = weakref.finalize(self, _stop, self._process, directories, os.getpid())
            try:
                self.config = Path(self._ask("config"))
                directories.append(self.config.parent)
            except BaseException as error:
                self.stop()
                if not isinstance(error, RuntimeError):
                    raise
                messages.seek(0)
                why = messages.read().decode(errors="replace").strip() or error
                raise RuntimeError(f"the cluster did not start: {why}") from None

    def stop(self) -> None:
        """Stops the cluster, and deletes its data."""
        self._stop()

    def bookie_index(self, id: str) -> int:
        """Returns the index of the bookie with an id, such as one of a ledger's fragments."""
        return int(self._ask(f"index {uuid.UUID(id)}"))

    def add_bookie(self) -> int:
        """Starts another bookie, and returns its index."""
        return int(self._ask("add"))

    def stop_bookie(self, index: int) -> None:
        """Gracefully stops the bookie with an index, counted from 0."""
        self._ask(f"stop {_convert.number('index', index)}")

    def kill_bookie(self, index: int) -> None:
        """Kills a bookie, like SIGKILL."""
        self._ask(f"kill {_convert.number('index', index)}")

    def start_bookie(self, index: int) -> None:
        """Restarts a bookie that was stopped or killed, with its data and address."""
        self._ask(f"start {_convert.number('index', index)}")

    def pause_bookie(self, index: int) -> None:
        """Pauses a bookie, like SIGSTOP."""
        self._ask(f"pause {_convert.number('index', index)}")

    def resume_bookie(self, index: int) -> None:
        """Resumes a paused bookie."""
        self._ask(f"resume {_convert.number('index', index)}")

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _ask(self, command: str) -> str:
        assert self._process.stdin is not None
        with self._lock:
            try:
                self._process.stdin.write(f"{command}\n".encode())
            except OSError, ValueError:
                raise RuntimeError("the cluster has stopped, or belongs to the parent process") from None
            self._unanswered += 1
            deadline = time.monotonic() + _TIMEOUT
            while self._unanswered:
                status, _, text = self._read_line(deadline).partition(" ")
                self._unanswered -= status in ("ok", "error")
        if status == "error":
            raise RuntimeError(text)
        return text

    def _read_line(self, deadline: float) -> str:
        assert self._process.stdout is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            while b"\n" not in self._output:
                if not selector.select(deadline - time.monotonic()):
                    raise RuntimeError(f"the cluster has not responded for {_TIMEOUT:g} s")
                if not (chunk := os.read(self._process.stdout.fileno(), 4096)):
                    raise RuntimeError("the cluster has stopped")
                self._output += chunk
        line, _, self._output = self._output.partition(b"\n")
        return os.fsdecode(line)


def _stop(process: subprocess.Popen[bytes], directories: list[Path], owner: int) -> None:
    # The exit of a forked child must not stop its parent's cluster.
    if os.getpid() == owner:
        with process:
            if not directories:
                # Only the cluster knows its directory, which it deletes unless it is killed.
                process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(_TIMEOUT)
            process.kill()
        for directory in directories:
            shutil.rmtree(directory, ignore_errors=True)


def _release_in_child() -> None:
    """A cluster ends when its input is closed, so a child must not keep that open."""
    for process in _PROCESSES:
        if process.stdin:
            process.stdin.close()


os.register_at_fork(after_in_child=_release_in_child)
