//! The output of a daemon, which keeps serving while nobody reads it.
//!
//! Standard output and standard error each get a [`LineQueue`], and a thread that writes its lines. Other commands
//! write directly, and so lose no line.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::thread;

use super::line_queue::LineQueue;

/// The log target of the warning about dropped lines.
pub(crate) const DROPPED_LINES: &str = "inkfast_output";

/// Only a daemon has these queues.
static STDOUT: OnceLock<LineQueue> = OnceLock::new();
static STDERR: OnceLock<LineQueue> = OnceLock::new();

thread_local! {
    /// Whether this thread writes the queue of standard error.
    static WRITES_STDERR: Cell<bool> = const { Cell::new(false) };
}

/// Sends all further output of the process through the queues, including the messages of panics.
pub(crate) fn start() -> io::Result<()> {
    thread::Builder::new()
        .name("stdout".to_owned())
        .spawn(|| STDOUT.wait().run_writer(write_stdout, report_dropped))?;
    thread::Builder::new().name("stderr".to_owned()).spawn(|| {
        WRITES_STDERR.set(true);
        STDERR.wait().run_writer(|line| io::stderr().write_all(line), report_dropped)
    })?;

    // The threads wait for their queues, which are created only now: if a thread cannot start, the output stays direct,
    // and the error can still be printed.
    STDOUT.get_or_init(LineQueue::new);
    let stderr = STDERR.get_or_init(LineQueue::new);

    panic::set_hook(Box::new(|panic| {
        stderr.push(describe_panic(panic).as_bytes());
        // The panic may end the process.
        flush();
    }));
    Ok(())
}

/// Waits for a limited time until the queued lines are written. Does nothing unless the process is a daemon.
pub(crate) fn flush() {
    for queue in [STDOUT.get(), STDERR.get()].into_iter().flatten() {
        queue.flush();
    }
}

/// Returns the queue of standard output, if the process is a daemon.
pub(super) fn stdout_queue() -> Option<&'static LineQueue> {
    STDOUT.get()
}

/// Returns the queue of standard error, if this thread has to use it. The queue's writer does not, so that its warning
/// about dropped lines takes their place, and cannot be dropped itself.
pub(super) fn stderr_queue() -> Option<&'static LineQueue> {
    if WRITES_STDERR.get() { None } else { STDERR.get() }
}

fn write_stdout(line: &[u8]) -> io::Result<()> {
    let written = io::stdout().write_all(line);
    if let Err(error) = &written
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        tracing::warn!(target: DROPPED_LINES, %error, "cannot write to standard output");
    }
    written
}

fn report_dropped(lines: u64) {
    tracing::warn!(target: DROPPED_LINES, lines, "lines dropped, because the output was blocked");
}

fn describe_panic(panic: &PanicHookInfo<'_>) -> String {
    let thread = thread::current();
    let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text.push_str(&format!("stack backtrace:\n{backtrace}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::io::{BufRead, BufReader};
    use std::process::{self, Command, Stdio};

    use super::*;

    const IS_CHILD: &str = "INKFAST_TEST_DAEMON";

    /// Returns a command that runs a test in a process of its own, because the queues and the hook are global.
    fn child(test: &str) -> Command {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([test, "--nocapture"]).env(IS_CHILD, "1").env("RUST_BACKTRACE", "0");
        command
    }

    fn line(number: usize) -> String {
        format!("{number:099}\n")
    }

    fn start_and_push(lines: usize) {
        start().unwrap();
        for number in 0..lines {
            stderr_queue().unwrap().push(line(number).as_bytes());
        }
    }

    #[test]
    fn a_panic_loses_no_line() {
        const LINES: usize = 10_000;
        if env::var_os(IS_CHILD).is_some() {
            start_and_push(LINES);
            panic::catch_unwind(|| panic!("the cause")).unwrap_err();
            process::exit(101);
        }
        let output = child("a_panic_loses_no_line").output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        let lines: String = (0..LINES).map(line).collect();
        let rest = stderr.strip_prefix(&lines).expect("all lines come first");
        assert!(rest.contains("panicked at") && rest.ends_with("the cause\n"), "{rest}");
    }

    #[test]
    fn each_line_is_written_or_counted() {
        const LINES: usize = 100_000;
        if env::var_os(IS_CHILD).is_some() {
            tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr).init();
            start_and_push(LINES);
            stdout_queue().unwrap().push(b"pushed\n");
            // The parent kills this process when it has read everything.
            thread::park_timeout(std::time::Duration::from_secs(60));
            return;
        }
        let mut command = child("each_line_is_written_or_counted");
        let mut daemon = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut stdout = BufReader::new(daemon.stdout.take().unwrap()).lines();
        assert!(stdout.any(|line| line.unwrap().ends_with("pushed")));

        let mut stderr = BufReader::new(daemon.stderr.take().unwrap()).lines();
        let mut written = 0;
        let mut dropped = 0;
        while written + dropped < LINES {
            let found = stderr.next().unwrap().unwrap();
            if let Some((_, count)) = found.split_once("was blocked lines=") {
                dropped += count.parse::<usize>().unwrap();
            } else {
                assert_eq!(found + "\n", line(written + dropped));
                written += 1;
            }
        }
        daemon.kill().unwrap();
        daemon.wait().unwrap();
        assert_eq!(written + dropped, LINES);
        assert!(written < LINES / 2, "the daemon has kept {written} lines");
    }
}
