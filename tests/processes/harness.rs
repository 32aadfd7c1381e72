//! The harness of these tests: it starts `inkfast` processes and puts clusters together.
//!
//! * [`Process`] runs one command. Its output lines and its exit can be awaited.
//! * [`Cli`] runs client commands with a configuration; [`Writer`] is a running `ledger write`.
//! * [`Daemon`] is a server that can be killed and started again at its address.
//! * [`Cluster`] is one metastore with bookies, [`MetastoreCluster`] a metastore of several
//!   members.
//! * [`LedgerLoad`] and [`LedgerTail`] write and follow a ledger while a test injects faults;
//!   [`LedgerCreations`] and [`Counters`] do the same for a metastore.
//! * [`Library`] is the client library in the test's own process.

use std::env;
use std::thread;
use std::time::{Duration, Instant};

pub(crate) use cli::{
    Cli, assert_fenced, assert_keeps_confirmed, last_entry, lines, recover_alone, write_config,
};
pub(crate) use cluster::{Cluster, STRIPED, UNSTRIPED};
pub(crate) use daemon::{
    Daemon, StartingDaemon, create_certs, create_founder, reserve_address, run_server,
};
pub(crate) use ledger_load::{LedgerLoad, LedgerTail};
pub(crate) use library::Library;
pub(crate) use metastore_cluster::{Member, MetastoreCluster};
pub(crate) use metastore_load::{Counters, LedgerCreations, assert_ledgers_exist};
pub(crate) use metastore_status::MetastoreStatus;
pub(crate) use process::{Outcome, OutputEvent, Process, Signal};
pub(crate) use random::{Random, seed};
pub(crate) use reverse_proxy::ReverseProxy;

mod cli;
mod cluster;
mod daemon;
mod ledger_load;
mod library;
mod metastore_cluster;
mod metastore_load;
mod metastore_status;
mod process;
mod random;
mod reverse_proxy;

/// The longest time that a condition may take to become true.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest and the longest pause between two checks of a condition. In between, it is a tenth of the
/// time that the test has waited: most checks start a process, which takes processor time from the cluster.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Polls a condition until it is true. Panics with its description after [`TIMEOUT`].
pub(crate) fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let since = Instant::now();
    while !condition() {
        assert!(since.elapsed() < TIMEOUT, "timed out waiting until {description}");
        thread::sleep((since.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Returns whether `INKFAST_LONG` is set: outages last as long as real ones, and stalls must be
/// short.
pub(crate) fn is_long_run() -> bool {
    env::var_os("INKFAST_LONG").is_some()
}

/// Returns the number of repetitions: 1 in a normal run.
pub(crate) fn rounds(in_long_run: usize) -> usize {
    if is_long_run() { in_long_run } else { 1 }
}
