//! Runs each simulation in a process of its own.
//!
//! A process has state that no seed determines, such as the counter from which tokio seeds the order
//! of `select!`. So every simulation gets a new one: the test calls itself there.

use std::env;
use std::panic;
use std::process::{Command, Stdio, exit};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::world::{current_machine, elapsed, ticks};

/// The variable that names the test in its own process.
const ALONE: &str = "INKFAST_ALONE";
/// A simulation hangs if its time does not advance for this long. How long it takes in all depends on what else
/// the computer does.
const REAL_TIMEOUT: Duration = Duration::from_secs(300);

/// The output of a simulation, and whether it has succeeded.
pub(crate) struct Outcome {
    pub(crate) succeeded: bool,
    pub(crate) output: String,
}

/// Runs a test of a simulation in a process of its own, which calls `simulation`. Fails as that does.
pub(crate) fn simulate(test: &str, simulation: fn()) {
    if !is_alone(test, simulation) {
        let outcome = run(test, &[]);
        assert!(outcome.succeeded, "{}", outcome.output);
    }
}

/// Calls `simulation` if this process was started for the test. Returns false otherwise.
pub(crate) fn is_alone(test: &str, simulation: impl FnOnce() + Send + 'static) -> bool {
    if env::var(ALONE).as_deref() != Ok(test) {
        return false;
    }
    thread::spawn(|| {
        let mut known = None;
        while known != Some(ticks()) {
            known = Some(ticks());
            thread::sleep(REAL_TIMEOUT);
        }
        eprintln!("violation: the simulation hangs");
        exit(1);
    });
    // Tokio would only log the panic of a task.
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        println!("violation at {:?} on {}: {panic}", elapsed(), current_machine());
        exit(1);
    }));
    thread::spawn(simulation).join().expect("a panic ends the process");
    true
}

/// Runs a test in a process of its own, with more variables in its environment.
///
/// Only one simulation runs for each processor. With more, the longest would still run alone at the end.
pub(crate) fn run(test: &str, variables: &[(&str, String)]) -> Outcome {
    static RUNNING: Mutex<usize> = Mutex::new(0);
    static ENDED: Condvar = Condvar::new();
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let mut running = RUNNING.lock();
    ENDED.wait_while(&mut running, |running| *running >= processors);
    *running += 1;
    drop(running);
    let program = env::current_exe().expect("a running program has a path");
    let output = Command::new(program)
        .args([test, "--exact", "--include-ignored", "--nocapture"])
        .env(ALONE, test)
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::null())
        .output();
    *RUNNING.lock() -= 1;
    ENDED.notify_one();
    let output = output.expect("a program can run itself");
    let text = [output.stdout, output.stderr].concat();
    let output_text = String::from_utf8_lossy(&text).into_owned();
    Outcome { succeeded: output.status.success(), output: output_text }
}
