//! Types the commands of the README, the tutorial and the page about ledgers into a shell at a terminal, and compares
//! their output with the page.
//!
//! A line `...` of the page stands for any number of lines. Ports, ids and free disk space are not compared.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};
use std::{env, thread};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tempfile::TempDir;
use uuid::Uuid;

/// The directory in which the reader works.
const DIRECTORY: &str = "/tmp/tutorial";
/// How long a command may take to print what the page shows, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(150);
/// The shell prints this line after each command.
const PROMPT: &str = "<prompt>";
/// These steps leave the abandoned ledger that the page about ledgers assumes.
const CRASH_OF_A_WRITER: &str = "```console
$ inkfast start cluster --dir ink --bookies 5 2>cluster.log &
...
ready metastore 127.0.0.1:1 bookies 127.0.0.1:2 127.0.0.1:3 127.0.0.1:4 127.0.0.1:5 127.0.0.1:6
$ export INKFAST_CONFIG=$PWD/ink/client.toml
$ { seq 0 9; sleep 900; } | inkfast ledger write --ensemble 4 --namespace billing --metadata shard=7 --confirmations &
ledger 0
...
confirmed 9
$ inkfast ledger show 0
ledger 0 open
...
namespace     billing
...
metadata      shard=7
...
$ kill -9 $!
```";

#[test]
fn the_tutorial_prints_what_its_page_shows() {
    let steps = steps(include_str!("../client/docs/tutorial.md"));
    assert_eq!(steps.iter().filter(|(command, _)| command.starts_with("kill -9")).count(), 2);
    assert!(steps.iter().any(|(command, _)| command.starts_with("kill -STOP")));
    follow(steps);
}

#[test]
fn the_commands_for_ledgers_print_what_their_page_shows() {
    let commands = steps(include_str!("../client/docs/ledgers.md"));
    assert!(commands.iter().any(|(command, _)| command.contains("recover --abandoned")));
    follow([steps(CRASH_OF_A_WRITER), commands].concat());
}

#[test]
fn the_recovery_in_the_readme_prints_what_it_shows() {
    let mut steps = steps(include_str!("../README.md"));
    steps.retain(|(command, _)| !command.starts_with("cargo "));
    assert!(steps.iter().any(|(command, _)| command.starts_with("inkfast ledger recover")));
    follow(steps);
}

fn follow(steps: Vec<(&str, Vec<String>)>) {
    let mut shell = Shell::start();
    for (command, shown) in steps {
        let deadline = Instant::now() + TIMEOUT;
        let mut printed = shell.run(command, deadline);
        while !shows(&shown, &printed) {
            let context = || {
                let [shown, printed] = [&shown, &printed].map(|lines| lines.join("\n"));
                format!("$ {command}\n--- the page shows\n{shown}\n--- the output is\n{printed}")
            };
            assert!(Instant::now() < deadline, "{}", context());
            let repeated = [
                "inkfast status",
                "inkfast ledger show 0",
                "inkfast ledger list --state abandoned",
            ];
            if repeated.contains(&command) {
                // The cluster takes some seconds to notice a change, and the reader looks again.
                printed = shell.run(command, deadline);
            } else {
                // A job in the background may print more.
                printed.push(shell.next_line(deadline).unwrap_or_else(|| panic!("{}", context())));
            }
        }
    }
}

#[test]
fn only_ports_ids_and_free_space_may_differ() {
    let row = |ledgers, free, port| {
        [mask(&format!("running  {ledgers}  {free}  -  127.0.0.1:{port}  {}", Uuid::new_v4()))]
    };
    assert!(shows(&row(4, 63, 1), &row(4, 900, 22)));
    assert!(!shows(&row(4, 63, 1), &row(3, 63, 1)));
    let lines = |text: &str| Vec::from_iter(text.split(',').map(mask));
    assert!(shows(&lines("a,...,d,tail: x"), &lines("tail: x,a,b,c,d")));
    assert!(!shows(&lines("a,...,d"), &lines("a,d,e")));
    assert!(!shows(&lines("a,tail: x"), &lines("a")));
}

/// Returns each command of the page, with the lines that follow it.
fn steps(page: &str) -> Vec<(&str, Vec<String>)> {
    let mut steps: Vec<(_, Vec<_>)> = Vec::new();
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    for line in blocks.flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push((command, Vec::new())),
            None => steps.last_mut().unwrap().1.push(mask(line)),
        }
    }
    steps
}

/// Replaces what differs from run to run, and the width of columns.
fn mask(line: &str) -> String {
    let line = line.split_once(" was written at ").map_or(line, |(before, _time)| before);
    let mut words = Vec::from_iter(line.split_whitespace().map(|word| {
        let word = word.split_once("127.0.0.1:").map_or(word, |(before, _port)| before);
        let is_id = |id: &&str| Uuid::try_parse(id).is_ok();
        let id = (0..word.len()).filter_map(|start| word.get(start..start + 36)).find(is_id);
        id.map_or_else(|| word.to_owned(), |id| word.replace(id, "ID"))
    }));
    if let [state, _ledgers, free, ..] = &mut words[..]
        && state == "running"
    {
        free.clear();
    }
    // A fragment has its bookies in a random order, so the one that is down cannot be told from the others.
    if words == ["ID", "down"] {
        words[1].clear();
    }
    words.join(" ")
}

/// Returns whether the output is as shown. The lines of the tail can appear anywhere between the others.
fn shows(shown: &[String], printed: &[String]) -> bool {
    let [(shown_tail, shown), (printed_tail, printed)]: [(Vec<_>, Vec<_>); 2] = [shown, printed]
        .map(|lines| lines.iter().map(String::as_str).partition(|line| line.starts_with("tail:")));
    shown_tail == printed_tail && matches(&shown, &printed)
}

fn matches(shown: &[&str], printed: &[&str]) -> bool {
    match (shown, printed) {
        (["...", rest @ ..], _) => (0..=printed.len()).any(|skip| matches(rest, &printed[skip..])),
        ([first, shown @ ..], [line, printed @ ..]) => first == line && matches(shown, printed),
        _ => shown.is_empty() && printed.is_empty(),
    }
}

/// A shell in a temporary directory, whose output goes to a pseudoterminal.
struct Shell {
    process: Child,
    lines: Receiver<String>,
    _home: TempDir,
}

impl Shell {
    fn start() -> Self {
        let home = TempDir::new().unwrap();
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&master).and_then(|()| unlockpt(&master)).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap();
        let terminal =
            rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
        let built = Path::new(env!("CARGO_BIN_EXE_inkfast")).parent().unwrap();
        let mut process = Command::new("bash")
            .env_clear()
            .env("PATH", format!("{}:{}", built.display(), env::var("PATH").unwrap()))
            // This turns progress bars off.
            .env("TERM", "dumb")
            .current_dir(&home)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(terminal)
            // The shell reports the jobs that were killed, which the page does not show.
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // If the test is interrupted, the shell's input ends, and it kills its jobs.
        writeln!(process.stdin.as_mut().unwrap(), "trap 'kill -KILL 0' EXIT").unwrap();

        let directory = home.path().canonicalize().unwrap().display().to_string();
        let (sender, lines) = sync_channel(1000);
        thread::spawn(move || {
            let lines = BufReader::new(File::from(master)).lines().map_while(Result::ok);
            // A command says what it is waiting for only if the machine is busy.
            lines
                .filter(|line| !line.starts_with("waiting to "))
                .try_for_each(|line| sender.send(line.replace(&directory, DIRECTORY)))
        });
        Self { process, lines, _home: home }
    }

    /// Runs a command, and returns what is printed until the next prompt.
    fn run(&mut self, command: &str, deadline: Instant) -> Vec<String> {
        // The standard error of `inkfast` goes to the terminal, unless the command redirects it.
        let typed = command.replacen("inkfast ", "2>&1 inkfast ", 1);
        let input = self.process.stdin.as_mut().unwrap();
        writeln!(input, "{typed}\necho '{PROMPT}'").unwrap();
        let mut printed = Vec::new();
        loop {
            match self.next_line(deadline) {
                Some(line) if line == PROMPT => return printed,
                Some(line) => printed.push(line),
                None => panic!("`{command}` has not ended:\n{}", printed.join("\n")),
            }
        }
    }

    fn next_line(&self, deadline: Instant) -> Option<String> {
        let line = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        line.ok().map(|line| mask(&line))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}
