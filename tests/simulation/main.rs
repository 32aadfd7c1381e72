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
//! | `audit` | who has changed what in the metastore, and whether that was allowed |
//! | `run`, `explore` | one seed, and many |
//! | `scenario`, `bookkeeper` | what a test does step by step: bugs that Apache BookKeeper had |
//! | `regressions` | the same for orders of events that random seeds rarely have |
//! | `three_bookies` | a scenario in which one of three bookies is always away |
//!
//! `scripts/simulate` runs more seeds than the tests do, or one with a trace of its events.
#![expect(clippy::print_stdout, reason = "a test")]

mod audit;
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
mod seed_record;
mod three_bookies;
mod trace;
mod workloads;
mod world;

use explore::{
    ALARMS, ALL_RUNS, ARCHIVE, DISASTERS, FAILOVER, GENERAL, MOVES, NETWORK, RACKS, REPLAY,
    RESTORE, RETENTION, SERVICE,
};

#[test]
fn random_faults_break_no_promise() {
    explore::test(GENERAL, run::run, 54);
}

#[test]
fn nothing_is_deleted_by_mistake() {
    explore::test(RETENTION, run::retention::run, 0);
}

#[test]
fn a_restore_loses_no_record() {
    explore::test(RESTORE, run::restore::run, 0);
}

#[test]
fn the_documentation_can_be_followed_literally() {
    explore::test(SERVICE, run::service::run, 0);
}

#[test]
fn the_loss_of_a_rack_loses_no_record() {
    explore::test(RACKS, run::racks::run, 0);
}

#[test]
fn a_healthy_status_means_that_every_log_can_be_taken_over() {
    explore::test(FAILOVER, run::failover::run, 0);
}

#[test]
fn only_an_admin_declares_a_loss() {
    explore::test(MOVES, run::moves::run, 0);
}

#[test]
fn retention_deletes_only_what_the_archive_has() {
    explore::test(ARCHIVE, run::archive::run, 0);
}

#[test]
fn every_replay_ends_with_bounded_disk_work() {
    explore::test(REPLAY, run::replay::run, 0);
}

#[test]
fn archived_records_outlive_their_cluster() {
    explore::test(DISASTERS, run::disasters::run, 0);
}

#[test]
fn work_proceeds_while_network_faults_last() {
    explore::test(NETWORK, run::network::run, 0);
}

#[test]
fn ordinary_events_raise_no_alarm() {
    explore::test(ALARMS, run::alarms::run, 1);
}

#[test]
fn same_seed_gives_the_same_datagrams() {
    explore::repeat(RETENTION, 1001);
}

/// Seed 8 is about the metastore and loses data. In seed 9, the operator drains a bookie and replaces disks.
#[test]
#[ignore = "slow"]
fn more_seeds_break_no_promise() {
    explore::explore(&ALL_RUNS, 8..10);
    explore::explore(&ALL_RUNS[1..], 1..6);
}

#[test]
#[ignore = "slow"]
fn same_seed_gives_the_same_datagrams_in_a_general_run() {
    explore::repeat(GENERAL, 54);
}
