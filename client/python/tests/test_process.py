"""The binding never harms its process: at exit, after fork, or by leaking."""

import ctypes
import os
import platform
import select
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from support import TIMEOUT, TestCase, cluster, times

SYS_PIDFD_OPEN = 434


class ProcessTest(TestCase):
    def test_exit_with_appends_and_tails_under_way(self):
        for number in range(times(4, 100)):
            how, count = ["threads", "tasks"][number % 2], self.random.randrange(200)
            log = self.new_log()
            self.python("tests/programs/exits.py", log.name, how, count, PYTHONUNBUFFERED="")
            self.assertGreater(log.take_over().start, count)

    def test_fork_while_other_threads_append(self):
        forks = times(4, 100)
        confirmed = int(self.python("tests/programs/forks.py", self.log.name, forks))
        self.assertEqual(self.contents(), [b"parent"] * confirmed)
        self.assertEqual(self.contents(self.client.log(f"{self.log.name}-child")), [b"child"] * forks)

    def test_connects_leave_no_thread_or_descriptor(self):
        self.python("tests/programs/connects.py", self.log.name, times(12, 1000))

    def test_fork_while_other_threads_connect(self):
        self.python("tests/programs/forks_while_connecting.py", times(20, 500))

    @unittest.skipUnless(platform.libc_ver()[0] == "glibc", "only glibc's resolver has this lock")
    def test_fork_waits_for_a_lookup(self):
        with tempfile.TemporaryDirectory() as directory:
            os.mkfifo(pipe := f"{directory}/host.conf")
            self.python("tests/programs/forks_during_lookup.py", RESOLV_HOST_CONF=pipe)

    def test_green_threads_cooperate(self):
        self.python("tests/programs/green.py", self.log.name)

    def test_a_successful_exit_closes_the_writer(self):
        for how in "exit_in_block", "exit_around_loop":
            log = self.new_log()
            self.assertEqual(self.python("tests/programs/ends.py", log.name, how, 0), "4999\n")
            self.assertEqual((log.end(), log.info().is_open), (5000, False))

    def end_with_unconfirmed_records(self, name, how):
        process = cluster()._process
        try:
            return self.python("tests/programs/ends.py", name, how, process.pid)
        finally:
            process.send_signal(signal.SIGCONT)

    def test_unconfirmed_records_are_reported(self):
        for how in "abort", "drop", "exit":
            name = self.new_log().name
            output = self.end_with_unconfirmed_records(name, how)
            self.assertRegex(output, f'^WARNING:inkfast:.* log="{name}" .*records=5000\n$')

    def test_unconfirmed_entries_are_reported(self):
        for how in "drop", "exit":
            output = self.end_with_unconfirmed_records("-", how)
            self.assertRegex(output, r"^WARNING:inkfast:.* ledger=\d+ .*=5000\n$")

    def test_a_cluster_ends_with_a_killed_process(self):
        program = "import inkfast.testing as t; c = t.Cluster(); print(c._process.pid, c.config, flush=True); input()"
        with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
            pid, config = owner.stdout.readline().decode().split()
            # Not every build of Python has os.pidfd_open.
            ended = ctypes.CDLL(None).syscall(SYS_PIDFD_OPEN, int(pid), 0)
            self.addCleanup(os.close, ended)
            owner.kill()
        self.assertTrue(select.select([ended], [], [], TIMEOUT)[0])
        self.assertFalse(Path(config).parent.exists())
