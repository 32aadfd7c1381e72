//! The whole of Inkfast in one process: metastores, bookies and clients, the code that ships, on
//! simulated machines. Everything depends on one seed, so that a failure can be repeated.
//!
//! | module | contents |
//! |---|---|
//! | `world` | machines with a network, disks and clocks |
//! | `cluster` | the processes of Inkfast on these machines |
//! | `workloads` | what clients do, one a file |
//! | `faults` | what goes wrong, one a file |
//! | `operator` | what the manuals tell operators to do, one procedure a file |
//! | `oracle`, `invariants` | what clients were told, and the promises that this must not break, one a file |
//! | `run`, `explore` | one seed, and many |
//! | `scenario`, `bookkeeper` | what a test does step by step: bugs that Apache BookKeeper had |
//! | `regressions` | the same for orders of events that random seeds rarely have |
//! | `three_bookies` | a scenario in which one of three bookies is always away |
//!
//! `scripts/simulate` runs more seeds than the tests do, or one with a trace of its events.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a test")]

mod bookkeeper;
mod cluster;
mod explore;
mod faults;
mod invariants;
mod operator;
mod oracle;
mod process;
mod regressions;
mod run;
mod scenario;
mod three_bookies;
mod trace;
mod workloads;
mod world;

#[test]
fn random_faults_break_no_promise() {
    let test = "random_faults_break_no_promise";
    if !process::is_alone(test, explore::run_one) {
        explore::explore(test);
    }
}

#[test]
fn same_seed_gives_the_same_datagrams() {
    explore::repeat("random_faults_break_no_promise");
}
