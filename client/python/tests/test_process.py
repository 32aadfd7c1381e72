"""The binding never harms its process: at exit, after fork, or by leaking."""

from support import TestCase, times


class ProcessTest(TestCase):
    def test_exit_with_appends_and_tails_under_way(self):
        for number in range(times(4, 100)):
            how, count = ["threads", "tasks"][number % 2], self.random.randrange(200)
            log = self.new_log()
            self.python("tests/programs/exits.py", log.name, how, count)
            self.assertGreater(log.take_over().start, count)

    def test_fork_while_other_threads_append(self):
        forks = times(4, 100)
        confirmed = int(self.python("tests/programs/forks.py", self.log.name, forks))
        self.assertEqual(self.contents(), [b"parent"] * confirmed)
        self.assertEqual(self.contents(self.client.log(f"{self.log.name}-child")), [b"child"] * forks)

    def test_connects_leave_no_thread_or_descriptor(self):
        self.python("tests/programs/connects.py", self.log.name, times(12, 1000))
