//! Starts the driver of a language, and sends it commands.

use std::env;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use inkfast_testing::Cluster;
use rustix::process::{Pid, Signal, kill_process};

/// How long a command may take.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    Rust,
    C,
    Python,
    Asyncio,
    Java,
}

/// A running driver. Dropping it kills the process.
pub(crate) struct Driver {
    process: Child,
    outputs: Receiver<String>,
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Returns the directory in which cargo has built the shared library.
fn libraries() -> PathBuf {
    env::current_exe().unwrap().parent().unwrap().to_owned()
}

/// Compiles a program in C, with all warnings as errors, and returns the command that runs it.
pub(crate) fn compile(source: &str) -> Command {
    let program =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(Path::new(source).file_stem().unwrap());
    let mut compiler = Command::new("cc");
    compiler.args(
        "-std=c11 -O1 -Wall -Wextra -Wpedantic -Wconversion -Wshadow -Werror -pthread".split(' '),
    );
    compiler
        .arg("-I")
        .arg(root().join("client/c/include"))
        .arg(root().join(source))
        .arg("-o")
        .arg(&program);
    compiler
        .arg("-L")
        .arg(libraries())
        .arg("-linkfast_c")
        .arg(format!("-Wl,-rpath,{}", libraries().display()));
    let output = compiler.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Command::new(program)
}

impl Language {
    fn command(self) -> Command {
        static C_DRIVER: OnceLock<Command> = OnceLock::new();
        let (program, args) = match self {
            Self::Rust => {
                (env::current_exe().unwrap(), "--exact rust_driver::run --nocapture".to_owned())
            }
            Self::C => (
                C_DRIVER.get_or_init(|| compile("tests/bindings/driver.c")).get_program().into(),
                String::new(),
            ),
            Self::Python => ("python3".into(), "tests/bindings/driver.py".to_owned()),
            Self::Asyncio => ("python3".into(), "tests/bindings/driver.py --aio".to_owned()),
            Self::Java => ("java".into(), "-XX:TieredStopAtLevel=1 Driver".to_owned()),
        };
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).current_dir(root()).env("INKFAST_DRIVER", "1");
        let library = format!("{}inkfast_c{}", env::consts::DLL_PREFIX, env::consts::DLL_SUFFIX);
        command.env("INKFAST_LIBRARY", libraries().join(library));
        command
            .env("PYTHONPATH", root().join("client/python/src"))
            .env("PYTHONDONTWRITEBYTECODE", "1");
        if self == Self::Java {
            let path = fs::read_to_string(root().join("client/java/target/driver.classpath"));
            command.env("CLASSPATH", path.expect("`client/java/check` builds the driver").trim());
        }
        command
    }
}

impl Driver {
    pub(crate) fn start(language: Language, cluster: &Cluster) -> Self {
        Self::with_archive(language, cluster, "")
    }

    pub(crate) fn with_archive(language: Language, cluster: &Cluster, url: &str) -> Self {
        let mut command = language.command();
        command
            .env("INKFAST_ARCHIVE", url)
            .env("INKFAST_CONFIG", cluster.client_file())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let (lines, (sender, outputs)) =
            (BufReader::new(process.stdout.take().unwrap()).lines(), channel());
        // Around the driver in Rust, the test program prints lines of its own.
        let is_output = |line: &String| line.starts_with("ok") || line.starts_with("error ");
        thread::spawn(move || {
            lines.map_while(Result::ok).filter(is_output).try_for_each(|line| sender.send(line))
        });
        Self { process, outputs }
    }

    pub(crate) fn send(&mut self, command: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{command}").unwrap();
    }

    /// Returns the next output; none if the process has ended.
    pub(crate) fn receive(&self) -> Option<String> {
        match self.outputs.recv_timeout(TIMEOUT) {
            Err(std::sync::mpsc::RecvTimeoutError::Timeout) => {
                panic!("no output within {TIMEOUT:?}")
            }
            output => output.ok(),
        }
    }

    pub(crate) fn run(&mut self, command: &str) -> String {
        self.send(command);
        self.receive().unwrap_or_else(|| panic!("the driver has ended at `{command}`"))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// Ends the input, and expects the process to exit without an error.
    pub(crate) fn finish(mut self) {
        self.process.stdin = None;
        assert_eq!(self.receive(), None);
        assert!(self.process.wait().unwrap().success());
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // It may have exited.
        let _ = (self.process.kill(), self.process.wait());
    }
}
