//! Client commands, and checks of their output.

use std::fmt::Write;
use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::process::{Outcome, OutputEvent, Process, Signal};

/// Runs client commands with a configuration.
pub(crate) struct Cli {
    home: PathBuf,
    config: PathBuf,
}

/// A running `inkfast ledger write --confirmations`.
pub(crate) struct Writer {
    process: Process,
    pub(crate) ledger: String,
    /// The last entry that a method of the writer has seen confirmed.
    pub(crate) confirmed: Option<u64>,
}

impl Cli {
    pub(crate) fn new(home: &Path, config: PathBuf) -> Self {
        Self { home: home.into(), config }
    }

    /// Returns the same client with other deadlines, each a key and a value of its configuration file.
    ///
    /// For commands that wait until a deadline because they must fail. The others keep the defaults, so
    /// that they succeed on a busy machine.
    pub(crate) fn with_deadlines(&self, deadlines: &[(&str, &str)]) -> Self {
        let lines: Vec<_> = deadlines.iter().map(|(key, it)| format!("{key} = '{it}'\n")).collect();
        let names: Vec<_> = deadlines.iter().map(|(key, it)| format!("{key}-{it}")).collect();
        let text = fs::read_to_string(&self.config).unwrap();
        let config = self.config.with_extension(format!("{}.toml", names.join("-")));
        fs::write(&config, format!("{text}\n[deadlines]\n{}", lines.concat())).unwrap();
        Self::new(&self.home, config)
    }

    pub(crate) fn start(&self, args: &[&str]) -> Process {
        Process::start(&self.home, Some(&self.config), args)
    }

    /// Starts a command by a script, which has it in `"$0" "$@"`.
    pub(crate) fn start_by(&self, script: &str, args: &[&str]) -> Process {
        Process::start_by(script, &self.home, Some(&self.config), args)
    }

    /// Runs a command without input and waits until it exits.
    pub(crate) fn run(&self, args: &[&str]) -> Outcome {
        let mut process = self.start(args);
        process.end_input();
        process.wait()
    }

    /// Runs a command in a pseudoterminal without input. Returns the exit status and all output.
    pub(crate) fn run_at_terminal(&self, args: &[&str]) -> (Option<i32>, String) {
        let script = r#"TERM=xterm SHELL=/bin/sh exec script -qec "'$0' $*" /dev/null"#;
        let mut process = self.start_by(script, args);
        process.end_input();
        let outcome = process.wait();
        (outcome.status, String::from_utf8(outcome.stdout).unwrap())
    }

    /// Writes a ledger with `ledger write ARGS`. Returns its id.
    pub(crate) fn write(&self, args: &[&str], input: impl Into<Vec<u8>>) -> String {
        let mut process = self.start(&[&["ledger", "write"], args].concat());
        process.send(input);
        process.end_input();
        let stdout = String::from_utf8(process.wait().expect_success()).unwrap();
        let line = stdout.lines().next().unwrap_or_default();
        line.strip_prefix("ledger ").unwrap_or_else(|| panic!("no ledger in `{line}`")).to_owned()
    }

    /// Starts `ledger write ARGS` and leaves its input open.
    pub(crate) fn writer(&self, args: &[&str]) -> Writer {
        let args = [&["ledger", "write", "--confirmations"], args].concat();
        let mut process = self.start(&args);
        let line = process.wait_for_line("ledger ");
        let ledger = line["ledger ".len()..].trim_end().to_owned();
        Writer { process, ledger, confirmed: None }
    }

    /// Reads a whole ledger.
    pub(crate) fn read(&self, ledger: &str) -> Vec<u8> {
        self.run(&["ledger", "read", ledger]).expect_success()
    }

    /// Recovers a ledger. Returns its last entry.
    pub(crate) fn recover(&self, ledger: &str) -> u64 {
        last_entry(self.start_recovery(ledger).wait())
    }

    /// Starts a recovery. [`last_entry`] reads its outcome.
    pub(crate) fn start_recovery(&self, ledger: &str) -> Process {
        self.start(&["ledger", "recover", ledger, "-o", "json"])
    }

    /// Returns the metadata of a ledger as text in lower case.
    pub(crate) fn show(&self, ledger: &str) -> String {
        let shown = self.run(&["ledger", "show", ledger]).expect_success();
        String::from_utf8(shown).unwrap().to_lowercase()
    }
}

impl Writer {
    pub(crate) fn send(&self, bytes: impl Into<Vec<u8>>) {
        self.process.send(bytes);
    }

    pub(crate) fn end_input(&mut self) {
        self.process.end_input();
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Waits until this entry is confirmed.
    pub(crate) fn wait_confirmed(&mut self, entry: u64) {
        while self.confirmed < Some(entry) {
            let line = self.process.next_line();
            let line = line.unwrap_or_else(|| panic!("the writer exited before entry {entry}"));
            self.confirmed = Some(parse_confirmation(&line, self.confirmed));
        }
    }

    /// Waits until no entry was confirmed for this long, while the process runs.
    pub(crate) fn wait_idle(&mut self, time: Duration) {
        loop {
            match self.process.next_output(time) {
                OutputEvent::Line(line) => {
                    self.confirmed = Some(parse_confirmation(&line, self.confirmed));
                }
                OutputEvent::Timeout => return,
                OutputEvent::End => panic!("the writer exited after entry {:?}", self.confirmed),
            }
        }
    }

    /// Waits until the process exits by itself. Returns the last confirmed entry, too.
    pub(crate) fn wait(self) -> (Outcome, Option<u64>) {
        let outcome = self.process.wait();
        let confirmed = last_confirmed(&outcome.stdout, self.confirmed);
        (outcome, confirmed)
    }

    /// Kills the process. Returns the last confirmed entry.
    pub(crate) fn kill(self) -> Option<u64> {
        last_confirmed(&self.process.kill().stdout, self.confirmed)
    }
}

/// Returns the last entry that is confirmed in the output, or before it.
fn last_confirmed(stdout: &[u8], before: Option<u64>) -> Option<u64> {
    // A kill can cut the last line.
    let lines = stdout.split_inclusive(|&b| b == b'\n').filter(|line| line.ends_with(b"\n"));
    lines.fold(before, |before, line| Some(parse_confirmation(line, before)))
}

/// Returns the entry of a line `confirmed ENTRY`. Panics unless it is higher than `before`.
fn parse_confirmation(line: &[u8], before: Option<u64>) -> u64 {
    let line = str::from_utf8(line).unwrap();
    let entry = line.strip_prefix("confirmed ").and_then(|entry| entry.trim_end().parse().ok());
    let entry = entry.unwrap_or_else(|| panic!("`{line}` is no confirmation"));
    assert!(before < Some(entry), "entry {entry} was confirmed after {before:?}");
    entry
}

/// Writes a client's configuration file. Returns its path.
pub(crate) fn write_config(
    home: &Path,
    file: &str,
    metastores: &[SocketAddr],
    certs: &str,
) -> PathBuf {
    let config = home.join(file);
    let certs = home.join(certs);
    let metastores: Vec<_> = metastores.iter().map(SocketAddr::to_string).collect();
    // The debug format of strings and lists is valid TOML.
    fs::write(&config, format!("metastore = {metastores:?}\ncerts = {certs:?}\n")).unwrap();
    config
}

/// Recovers the metastore from a backup alone, into `dir`. The cluster's bookies must be stopped.
pub(crate) fn recover_alone(home: &Path, backup: &str, dir: &str) -> Outcome {
    let (nowhere, _reservation) = super::reserve_address();
    let cli = Cli::new(home, write_config(home, "alone.toml", &[nowhere], "certs"));
    cli.run(&["metastore", "recover", backup, "--dir", dir, "--accept-loss"])
}

/// Returns the lines `line N` with these numbers, the input of most tests.
pub(crate) fn lines(numbers: Range<u64>) -> Vec<u8> {
    let mut lines = String::new();
    numbers.for_each(|n| writeln!(lines, "line {n}").unwrap());
    lines.into_bytes()
}

/// Returns the last entry from the JSON output of a recovery.
pub(crate) fn last_entry(recovery: Outcome) -> u64 {
    let closed: Value = serde_json::from_slice(&recovery.expect_success()).unwrap();
    closed["last_entry"].as_u64().unwrap_or_else(|| panic!("no last entry in {closed}"))
}

/// Panics unless `bytes` are the first [`lines`] up to the entry `last`, with all confirmed ones.
pub(crate) fn assert_keeps_confirmed(bytes: &[u8], confirmed: Option<u64>, last: u64) {
    let entries = bytes.iter().filter(|&&b| b == b'\n').count() as u64;
    assert!(bytes == lines(0..entries), "the {entries} entries differ from the input");
    assert_eq!(entries, last + 1, "the number of entries differs from the end of the ledger");
    assert!(confirmed <= Some(last), "{confirmed:?} was confirmed, but the ledger ends at {last}");
}

/// Panics unless a writer failed because it was fenced.
pub(crate) fn assert_fenced(outcome: Outcome) {
    let error = outcome.expect_failure(1);
    assert!(error.contains("fenced"), "{error}");
}
