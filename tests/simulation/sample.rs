//! The scenarios of the simulation that are short enough for a build that is not optimised, so that a plain
//! `cargo test` runs them. `main.rs` has all scenarios and the random runs, and describes the modules.
#![expect(clippy::print_stdout, reason = "a test")]
#![expect(dead_code, reason = "the other scenarios use the rest")]

mod audit;
mod bookkeeper;
mod cluster;
mod explore;
mod faults;
mod invariants;
mod operator;
mod oracle;
mod process;
mod run;
mod scenario;
mod seed_record;
mod trace;
mod workloads;
mod world;
