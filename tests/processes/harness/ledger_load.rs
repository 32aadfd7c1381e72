//! Writers that always have more to write, and tails that follow them.

use std::thread;
use std::time::{Duration, Instant};

use super::cli::{Cli, Writer, lines};
use super::process::{Outcome, Process, Signal};

/// The lines that are sent ahead of the confirmations. They keep the writer busy while the test
/// looks at the cluster.
const AHEAD: u64 = 5000;

/// The entries and the pause of a writer that writes for some time. It leaves processor time to the
/// cluster.
const BATCH: u64 = 100;
const PAUSE: Duration = Duration::from_millis(10);

/// A writer of numbered lines.
pub(crate) struct LedgerLoad {
    writer: Writer,
    sent: u64,
    /// The longest wait for a confirmation while the writer was busy.
    pub(crate) longest_stall: Duration,
}

/// An `inkfast ledger tail` of numbered lines. Every printed line is checked.
pub(crate) struct LedgerTail {
    process: Process,
    next: u64,
}

impl LedgerLoad {
    pub(crate) fn start(cli: &Cli, replication: &[&str]) -> Self {
        Self { writer: cli.writer(replication), sent: 0, longest_stall: Duration::ZERO }
    }

    pub(crate) fn ledger(&self) -> &str {
        &self.writer.ledger
    }

    /// Returns the number of entries that a method has seen confirmed.
    pub(crate) fn confirmed(&self) -> u64 {
        self.writer.confirmed.map_or(0, |entry| entry + 1)
    }

    /// Writes at full rate until this many more entries are confirmed.
    pub(crate) fn keep_writing(&mut self, entries: u64) {
        let end = self.confirmed() + entries;
        while self.confirmed() < end {
            if self.sent < self.confirmed() + AHEAD {
                self.send(AHEAD);
            }
            let since = Instant::now();
            self.writer.wait_confirmed(self.confirmed());
            self.longest_stall = self.longest_stall.max(since.elapsed());
        }
    }

    /// Writes for this long, at a moderate rate.
    pub(crate) fn keep_writing_for(&mut self, time: Duration) {
        let since = Instant::now();
        while since.elapsed() < time {
            let sent = Instant::now();
            self.append_and_wait(BATCH);
            self.longest_stall = self.longest_stall.max(sent.elapsed());
            thread::sleep(PAUSE);
        }
    }

    /// Appends this many lines, and waits until all lines are confirmed.
    pub(crate) fn append_and_wait(&mut self, entries: u64) {
        self.send(entries);
        self.writer.wait_confirmed(self.sent - 1);
    }

    /// Sends more lines, and waits until no entry was confirmed for this long.
    pub(crate) fn wait_idle(&mut self, time: Duration) {
        self.send(100);
        self.writer.wait_idle(time);
        assert!(self.confirmed() < self.sent, "the writer is idle because all lines are confirmed");
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.writer.signal(signal);
    }

    /// Ends the input, so that the writer closes its ledger. Returns the ledger and its content.
    pub(crate) fn close(mut self) -> (String, Vec<u8>) {
        self.writer.end_input();
        let ledger = self.writer.ledger.clone();
        let (outcome, confirmed) = self.writer.wait();
        outcome.expect_success();
        assert_eq!(confirmed.map_or(0, |entry| entry + 1), self.sent);
        (ledger, lines(0..self.sent))
    }

    fn send(&mut self, entries: u64) {
        self.writer.send(lines(self.sent..self.sent + entries));
        self.sent += entries;
    }
}

impl LedgerTail {
    /// Starts to follow a ledger from this entry on.
    pub(crate) fn start(cli: &Cli, ledger: &str, from: u64) -> Self {
        let number = from.to_string();
        // 0 is the default.
        let range = if from == 0 { &[][..] } else { &["--from", &number] };
        let mut process = cli.start(&[&["ledger", "tail", ledger], range].concat());
        process.end_input();
        Self { process, next: from }
    }

    /// Waits until this entry is printed.
    pub(crate) fn wait_for(&mut self, entry: u64) {
        while self.next <= entry {
            let line = self.process.next_line();
            let line = line.unwrap_or_else(|| panic!("the tail ended before entry {entry}"));
            self.check(&line);
        }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Waits until the tail ends. Panics unless it succeeded, and printed the ledger to the last
    /// line of `content`.
    pub(crate) fn assert_ends_with(mut self, content: &[u8]) {
        while let Some(line) = self.process.next_line() {
            self.check(&line);
        }
        self.process.wait().expect_success();
        let written = content.iter().filter(|&&b| b == b'\n').count() as u64;
        assert_eq!(self.next, written, "the tail ended at another entry than the ledger");
    }

    /// Waits until the process exits by itself.
    pub(crate) fn wait(self) -> Outcome {
        self.process.wait()
    }

    fn check(&mut self, line: &[u8]) {
        let expected = lines(self.next..self.next + 1);
        assert!(line == expected, "entry {} is `{}`", self.next, String::from_utf8_lossy(line));
        self.next += 1;
    }
}
