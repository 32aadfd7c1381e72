//! Processes of the command `inkfast`.

use std::fmt;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A process that takes longer hangs. The longest correct wait is that of a recovery, which gives
/// up after 60 s.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A running `inkfast`, killed and reaped when dropped.
///
/// Its log (standard error) is written to a file. If a failing test drops the process, the log is
/// printed.
pub(crate) struct Process {
    name: String,
    child: Child,
    input: Option<Sender<Vec<u8>>>,
    lines: Receiver<Vec<u8>>,
    log: PathBuf,
}

/// The exit status and the output of a process.
pub(crate) struct Outcome {
    name: String,
    /// The exit status, or `None` if a signal ended the process.
    pub(crate) status: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

/// An event on the standard output of a process.
pub(crate) enum OutputEvent {
    /// A line, with its newline.
    Line(Vec<u8>),
    /// No line came in time.
    Timeout,
    /// The output was closed.
    End,
}

#[derive(Clone, Copy)]
pub(crate) enum Signal {
    Terminate,
    Interrupt,
    Stop,
    Continue,
}

impl Process {
    /// Starts the command in the directory `home`, with `config` as `INKFAST_CONFIG`.
    pub(crate) fn start(home: &Path, config: Option<&Path>, args: &[&str]) -> Self {
        Self::spawn(Command::new(program()), home, config, args)
    }

    /// Starts the command with a limit of 64 MiB for each file, which simulates a full disk.
    pub(crate) fn start_with_small_files(home: &Path, args: &[&str]) -> Self {
        Self::start_by(r#"trap '' XFSZ; ulimit -f 65536; exec "$0" "$@""#, home, None, args)
    }

    /// Starts the command by a script, which has it in `"$0" "$@"`.
    pub(crate) fn start_by(
        script: &str,
        home: &Path,
        config: Option<&Path>,
        args: &[&str],
    ) -> Self {
        let mut shell = Command::new("bash");
        shell.args(["-c", script, &program()]);
        Self::spawn(shell, home, config, args)
    }

    fn spawn(mut command: Command, home: &Path, config: Option<&Path>, args: &[&str]) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let log = home.join(format!("{}.log", COUNT.fetch_add(1, Ordering::Relaxed)));
        command
            .args(args)
            .env_remove("INKFAST_CONFIG")
            .env_remove("INKFAST_ARCHIVE")
            .current_dir(home);
        if let Some(config) = config {
            command.env("INKFAST_CONFIG", config);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log).unwrap());
        command.process_group(shared_group());
        let mut child = spawn_alone(&mut command);

        let (input, to_write) = channel();
        let stdin = child.stdin.take().unwrap();
        thread::spawn(move || write_input(stdin, &to_write));
        let (received, lines) = channel();
        let stdout = child.stdout.take().unwrap();
        thread::spawn(move || read_lines(stdout, &received));
        Self { name: format!("inkfast {}", args.join(" ")), child, input: Some(input), lines, log }
    }

    /// Sends bytes to standard input, without waiting until the process reads them.
    pub(crate) fn send(&self, bytes: impl Into<Vec<u8>>) {
        let input = self.input.as_ref().expect("the input is still open");
        // An error means that the process has exited, which its outcome will show.
        input.send(bytes.into()).ok();
    }

    /// Closes standard input, after all bytes that were sent.
    pub(crate) fn end_input(&mut self) {
        self.input = None;
    }

    /// Waits for the next line of output, with its newline. Returns `None` at the end of the
    /// output.
    pub(crate) fn next_line(&mut self) -> Option<Vec<u8>> {
        self.next_line_before(Instant::now() + TIMEOUT)
    }

    /// Skips the output up to a line with this prefix, and returns the line.
    pub(crate) fn wait_for_line(&mut self, prefix: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        while let Some(line) = self.next_line_before(deadline) {
            if line.starts_with(prefix.as_bytes()) {
                return String::from_utf8(line).unwrap();
            }
        }
        panic!("{} exited before it printed `{prefix} ...`", self.name);
    }

    /// Waits for the next line of output, no longer than `timeout`.
    pub(crate) fn next_output(&mut self, timeout: Duration) -> OutputEvent {
        match self.lines.recv_timeout(timeout) {
            Ok(line) => OutputEvent::Line(line),
            Err(RecvTimeoutError::Disconnected) => OutputEvent::End,
            Err(RecvTimeoutError::Timeout) => OutputEvent::Timeout,
        }
    }

    /// Waits until the process exits by itself. Does not close its input.
    pub(crate) fn wait(self) -> Outcome {
        self.wait_within(TIMEOUT)
    }

    /// Like `wait`, for a command whose own deadline is longer than the usual timeout.
    pub(crate) fn wait_within(mut self, timeout: Duration) -> Outcome {
        let deadline = Instant::now() + timeout;
        let mut stdout = Vec::new();
        while let Some(line) = self.next_line_before(deadline) {
            stdout.extend(line);
        }
        // The output is closed, so the process exits soon and this needs no timeout.
        let status = self.child.wait().unwrap().code();
        Outcome { name: self.name.clone(), status, stdout, stderr: self.log() }
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(mut self) -> Outcome {
        self.child.kill().unwrap();
        self.wait()
    }

    /// Waits until the log contains a text.
    pub(crate) fn wait_for_log(&mut self, text: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.log().contains(text) {
            self.assert_running();
            assert!(Instant::now() < deadline, "{} did not log `{text}`", self.name);
            thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let signal = match signal {
            Signal::Terminate => "-TERM",
            Signal::Interrupt => "-INT",
            Signal::Stop => "-STOP",
            Signal::Continue => "-CONT",
        };
        // The child is not reaped yet, so the system has not reused its pid.
        let mut kill = Command::new("kill");
        let mut kill = spawn_alone(kill.arg(signal).arg(self.child.id().to_string()));
        assert!(kill.wait().unwrap().success(), "kill {signal} of {} failed", self.name);
    }

    pub(crate) fn assert_running(&mut self) {
        let exited = self.child.try_wait().unwrap();
        assert!(exited.is_none(), "{} exited with {exited:?}", self.name);
    }

    /// Returns the log so far.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    fn next_line_before(&mut self, deadline: Instant) -> Option<Vec<u8>> {
        match self.next_output(deadline.saturating_duration_since(Instant::now())) {
            OutputEvent::Line(line) => Some(line),
            OutputEvent::End => None,
            OutputEvent::Timeout => panic!("{} hangs", self.name),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        if thread::panicking() {
            eprintln!("--- log of {}\n{}", self.name, self.log());
        }
    }
}

impl Outcome {
    /// Panics unless the exit status is 0. Returns the output.
    pub(crate) fn expect_success(self) -> Vec<u8> {
        assert_eq!(self.status, Some(0), "{self}");
        self.stdout
    }

    /// Panics unless the process failed with this status and an error text. Returns the text.
    pub(crate) fn expect_failure(self, status: i32) -> String {
        assert_eq!(self.status, Some(status), "{self}");
        assert!(!self.stderr.trim().is_empty(), "no error text: {self}");
        assert!(!self.stderr.contains("panicked"), "{self}");
        self.stderr
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, status, stdout, stderr } = self;
        write!(f, "{name}: status {status:?}, {} bytes of output; {stderr}", stdout.len())
    }
}

/// Returns the path of the command under test, or that of a release whose session is recorded.
fn program() -> String {
    std::env::var("INKFAST_RELEASE").unwrap_or_else(|_| env!("CARGO_BIN_EXE_inkfast").to_owned())
}

/// Returns the process group of all commands.
///
/// The group of the tests is orphaned when the shell that started them exits. If it had a paused process then, the
/// system would send SIGHUP to all its members. This group is not orphaned while the tests run. Ctrl-C does not
/// reach it, so its leader kills it when the tests end and thereby close the leader's input.
fn shared_group() -> i32 {
    static LEADER: LazyLock<Child> = LazyLock::new(|| {
        let mut leader = Command::new("bash");
        leader.args(["-c", "trap '' HUP; read -r; kill -KILL 0"]).process_group(0);
        spawn_alone(leader.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()))
    });
    i32::try_from(LEADER.id()).unwrap()
}

/// Spawns one process at a time. Between `fork` and `exec` a child has copies of all sockets of
/// this process, and so occupies a port that another child is about to bind.
fn spawn_alone(command: &mut Command) -> Child {
    static SPAWNING: Mutex<()> = Mutex::new(());
    let _guard = SPAWNING.lock();
    command.spawn().unwrap()
}

fn write_input(mut stdin: ChildStdin, input: &Receiver<Vec<u8>>) {
    for bytes in input {
        if stdin.write_all(&bytes).and_then(|()| stdin.flush()).is_err() {
            return;
        }
    }
}

fn read_lines(stdout: ChildStdout, lines: &Sender<Vec<u8>>) {
    let mut stdout = BufReader::new(stdout);
    loop {
        let mut line = Vec::new();
        match stdout.read_until(b'\n', &mut line) {
            Ok(1..) if lines.send(line).is_ok() => {}
            _ => return,
        }
    }
}
