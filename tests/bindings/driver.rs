//! Starts the driver of a language, and sends it commands.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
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

/// Returns the directory in which cargo has last built the shared library. Each unit of this package has a directory
/// `HASH/out`, and cargo does not tell a test that of the library.
pub(crate) fn libraries() -> PathBuf {
    let units = env::current_exe().unwrap().ancestors().nth(3).unwrap().read_dir().unwrap();
    let built = units.filter_map(|unit| {
        let directory = unit.unwrap().path().join("out");
        let library = directory.join("libinkfast_c").with_extension(env::consts::DLL_EXTENSION);
        Some((library.metadata().ok()?.modified().unwrap(), directory))
    });
    built.max().expect("cargo builds the library before its tests").1
}

/// Returns the directory with the programs of a release, or with the current ones.
pub(crate) fn sources(release: Option<&str>) -> PathBuf {
    release.map_or_else(|| root().into(), |it| root().join("tests/releases").join(it))
}

/// Compiles a program in C with the header of its release, and returns the command that runs it. All warnings are
/// errors.
pub(crate) fn compile(release: Option<&str>, source: &str) -> Command {
    let name = Path::new(source).file_stem().unwrap().to_str().unwrap();
    let program = format!("{name}{}", release.unwrap_or_default());
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(program);
    let mut compiler = Command::new("cc");
    compiler.args(
        "-std=c23 -O1 -Wall -Wextra -Wpedantic -Wconversion -Wshadow -Werror -pthread".split(' '),
    );
    compiler
        .arg("-I")
        .arg(sources(release).join("client/c/include"))
        .arg(sources(release).join(source))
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
    fn command(self, release: Option<&'static str>) -> Command {
        static C_DRIVERS: Mutex<BTreeMap<Option<&str>, Command>> = Mutex::new(BTreeMap::new());
        let (program, args) = match self {
            Self::Rust => {
                let suffix = release.map(|it| format!("_{it}")).unwrap_or_default();
                let args = format!("--exact rust_driver{suffix}::run --nocapture");
                (env::current_exe().unwrap(), args)
            }
            Self::C => {
                let mut drivers = C_DRIVERS.lock().unwrap();
                let compile = || compile(release, "tests/bindings/driver.c");
                (drivers.entry(release).or_insert_with(compile).get_program().into(), String::new())
            }
            Self::Python => ("python3".into(), "tests/bindings/driver.py".to_owned()),
            Self::Asyncio => ("python3".into(), "tests/bindings/driver.py --aio".to_owned()),
            // The launcher compiles the source of a release's driver.
            Self::Java => {
                let main = release.map_or("Driver", |_| "tests/bindings/Driver.java");
                ("java".into(), format!("-XX:TieredStopAtLevel=1 {main}"))
            }
        };
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).current_dir(sources(release));
        command.env("INKFAST_DRIVER", "1");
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
        Self::of(None, language, cluster)
    }

    pub(crate) fn with_archive(language: Language, cluster: &Cluster, url: &str) -> Self {
        let mut command = language.command(None);
        command.env("INKFAST_ARCHIVE", url);
        Self::spawn(command, cluster)
    }

    /// Starts the driver of a release, or the current one, on the current library.
    pub(crate) fn of(release: Option<&'static str>, language: Language, cluster: &Cluster) -> Self {
        let mut command = language.command(release);
        command.env_remove("INKFAST_ARCHIVE");
        Self::spawn(command, cluster)
    }

    fn spawn(mut command: Command, cluster: &Cluster) -> Self {
        command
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
