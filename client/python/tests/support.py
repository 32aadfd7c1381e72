"""What the tests share. INKFAST_LONG=1 selects the full counts, and INKFAST_SEED repeats a seed."""

import contextlib
import functools
import os
import random
import signal
import subprocess
import sys
import unittest
import uuid
from pathlib import Path

import inkfast
from inkfast.testing import Cluster

ROOT = Path(__file__).resolve().parent.parent
IS_LONG = os.environ.get("INKFAST_LONG") == "1"
TIMEOUT = 600 if IS_LONG else 60
SEED = int(os.environ.get("INKFAST_SEED") or random.getrandbits(32))
# No deadline of the client expires on a loaded machine, or while the cluster is paused.
PATIENT = {f"{name}_deadline": TIMEOUT for name in ("add", "metastore", "quorum", "close", "recovery")}

print(f"INKFAST_SEED={SEED}", file=sys.stderr)


def times(brief, full):
    return full if IS_LONG else brief


@functools.cache
def cluster():
    return Cluster()


def command(*arguments):
    """Runs the command `inkfast` against the cluster."""
    line = [os.environ["INKFAST_COMMAND"], "--config", cluster().config, *arguments]
    done = subprocess.run(line, check=False, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"


@contextlib.contextmanager
def paused():
    """Suspends all servers, so that no request gets a response."""
    process = cluster()._process
    process.send_signal(signal.SIGSTOP)
    try:
        os.waitpid(process.pid, os.WUNTRACED)
        yield
    finally:
        process.send_signal(signal.SIGCONT)


class Hang(BaseException):
    """No `except Exception` in the code under test can hide it."""


def _on_alarm(*_):
    raise Hang(f"the test did not finish in {3 * TIMEOUT} s")


class TestCase(unittest.TestCase):
    """Has a seeded generator and a deadline, and on demand a client and a new log."""

    def setUp(self):
        signal.signal(signal.SIGALRM, _on_alarm)
        signal.alarm(3 * TIMEOUT)
        self.addCleanup(signal.alarm, 0)
        self.random = random.Random(f"{SEED} {self.id()}")

    @functools.cached_property
    def client(self):
        return self.connect()

    @functools.cached_property
    def log(self):
        return self.new_log()

    def connect(self, **options):
        client = inkfast.connect(cluster().config, **PATIENT | options)
        self.addCleanup(client.close)
        return client

    def new_log(self):
        return self.client.log(uuid.uuid4().hex)

    def contents(self, log=None):
        return [record.data for record in (log or self.log).read()]

    def python(self, *arguments, **environment):
        """Runs Python in a process of its own, which must succeed without an error message. Returns its output."""
        done = subprocess.run(
            [sys.executable, *map(str, arguments)],
            cwd=ROOT,
            env=os.environ | {"INKFAST_CONFIG": str(cluster().config)} | environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""), arguments)
        return done.stdout
