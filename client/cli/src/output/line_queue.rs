//! A bounded queue of lines between the threads of a daemon and the one thread that writes them.

use std::time::{Duration, Instant};
use std::{io, mem};

use parking_lot::{Condvar, Mutex};

/// The most bytes that wait in the queue. The writer can hold as many again.
const QUEUED_BYTES_MAX: usize = 2 << 20;
/// A flush gives up on a reader that has taken nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time that a flush waits for a slow reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct LineQueue {
    state: Mutex<State>,
    line_pushed: Condvar,
    line_finished: Condvar,
}

struct State {
    waiting: Batch,
    /// How many lines were ever pushed.
    pushed: u64,
    /// How many of them the writer has dealt with.
    finished: u64,
    /// When the writer last finished a line, or got one while it was idle.
    progressed_at: Instant,
}

/// The lines that the writer takes at once.
#[derive(Default)]
struct Batch {
    lines: Vec<Vec<u8>>,
    bytes: usize,
    /// How many lines after these did not fit.
    dropped: u64,
}

impl LineQueue {
    pub(super) fn new() -> Self {
        let state = State {
            waiting: Batch::default(),
            pushed: 0,
            finished: 0,
            progressed_at: Instant::now(),
        };
        Self {
            state: Mutex::new(state),
            line_pushed: Condvar::new(),
            line_finished: Condvar::new(),
        }
    }

    /// Adds a line, or counts it as dropped if the queue is full. Never waits for the writer.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        // The time for which the writer had nothing to write does not count as a stall.
        let is_writer_idle = state.finished == state.pushed;
        if is_writer_idle {
            state.progressed_at = Instant::now();
        }

        state.pushed += 1;
        if state.waiting.bytes < QUEUED_BYTES_MAX {
            state.waiting.bytes += line.len();
            state.waiting.lines.push(line.to_vec());
        } else {
            state.waiting.dropped += 1;
        }
        self.line_pushed.notify_one();
    }

    /// Waits until the lines that were pushed so far are written, unless their reader has stalled or is too slow.
    pub(super) fn flush(&self) {
        let flush_deadline = Instant::now() + FLUSH_TIMEOUT;
        let mut state = self.state.lock();
        let pushed_before_flush = state.pushed;
        while state.finished < pushed_before_flush {
            let stall_deadline = state.progressed_at + STALL_TIMEOUT;
            let deadline = flush_deadline.min(stall_deadline);
            if Instant::now() >= deadline {
                return;
            }
            self.line_finished.wait_until(&mut state, deadline);
        }
    }

    /// Writes all lines in order, and calls `report_dropped` with the number of lost lines. Lines that did not fit into
    /// the queue are reported where they would have been. Lines whose write failed are reported after the next
    /// successful write.
    pub(super) fn run_writer(
        &self,
        write: impl Fn(&[u8]) -> io::Result<()>,
        report_dropped: impl Fn(u64),
    ) -> ! {
        let mut unreported_lines = 0;
        loop {
            let batch = self.next_batch();
            for line in batch.lines {
                if write(&line).is_err() {
                    unreported_lines += 1;
                } else if unreported_lines > 0 {
                    report_dropped(unreported_lines);
                    unreported_lines = 0;
                }
                self.finish(1);
            }

            if unreported_lines > 0 {
                // The output is still failing, so these lines are reported after the next successful write.
                unreported_lines += batch.dropped;
            } else if batch.dropped > 0 {
                report_dropped(batch.dropped);
            }
            // Lost lines count as finished too, so that a flush does not wait for them.
            self.finish(batch.dropped);
        }
    }

    fn next_batch(&self) -> Batch {
        let mut state = self.state.lock();
        self.line_pushed.wait_while(&mut state, |state| state.waiting.lines.is_empty());
        mem::take(&mut state.waiting)
    }

    fn finish(&self, lines: u64) {
        let mut state = self.state.lock();
        state.finished += lines;
        state.progressed_at = Instant::now();
        self.line_finished.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    #[test]
    fn lines_that_cannot_be_written_are_counted() {
        let queue = LineQueue::new();
        for line in ["written", "failed", "failed", "written"] {
            queue.push(line.as_bytes());
        }
        let write = |line: &[u8]| {
            if line == b"failed" { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        let (sender, reports) = mpsc::channel();
        thread::spawn(move || queue.run_writer(write, |lines| sender.send(lines).unwrap()));
        assert_eq!(reports.recv_timeout(Duration::from_secs(60)), Ok(2));
    }
}
