//! A cluster of one metastore and several bookies, each a process.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use super::cli::{Cli, write_config};
use super::daemon::{Daemon, StartingDaemon, create_certs, create_founder};

/// The replication of most ledgers: every bookie of the ensemble has every entry.
pub(crate) const UNSTRIPED: &[&str] =
    &["--ensemble", "3", "--write-quorum", "3", "--ack-quorum", "2"];

/// The replication of a striped ledger: its ensemble is larger than the number of copies.
pub(crate) const STRIPED: &[&str] =
    &["--ensemble", "5", "--write-quorum", "3", "--ack-quorum", "2"];

/// A flag of bookies for tests that wait until the registration of a lost bookie ends. Not the default: a
/// busy machine may delay a renewal for seconds.
const SHORT_LEASE: &[&str] = &["--lease", "3s"];

/// A cluster in a temporary directory.
pub(crate) struct Cluster {
    pub(crate) metastore: Daemon,
    pub(crate) bookies: Vec<Daemon>,
    pub(crate) cli: Cli,
    /// The flags that all bookies start with.
    bookie_flags: Vec<String>,
    /// The last field, so that the directory is removed after the processes are killed.
    home: TempDir,
}

/// A fragment of a ledger.
pub(crate) struct Fragment {
    pub(crate) first_entry: u64,
    /// The ensemble, as indexes of [`Cluster::bookies`].
    pub(crate) bookies: Vec<usize>,
}

impl Cluster {
    pub(crate) fn start(bookies: usize) -> Self {
        Self::start_with(&[], &vec![None; bookies])
    }

    /// Starts a cluster whose bookies have a [`SHORT_LEASE`].
    pub(crate) fn start_with_short_leases(bookies: usize) -> Self {
        Self::start_with(SHORT_LEASE, &vec![None; bookies])
    }

    /// Starts a bookie in each of these racks.
    pub(crate) fn start_in_racks(racks: &[Option<&str>]) -> Self {
        Self::start_with(&[], racks)
    }

    /// Starts a cluster whose bookies use buffered I/O instead of direct I/O.
    pub(crate) fn start_with_buffered_io(bookies: usize) -> Self {
        Self::start_with(&["--buffered-io"], &vec![None; bookies])
    }

    fn start_with(bookie_flags: &[&str], racks: &[Option<&str>]) -> Self {
        let home = TempDir::new().unwrap();
        create_certs(home.path(), "certs");
        create_founder(&home.path().join("metastore"));
        let metastore =
            Daemon::spawn(home.path(), &["metastore", "--dir", "metastore", "--certs", "certs"])
                .wait_ready();
        let config = write_config(home.path(), "client.toml", &[metastore.address], "certs");
        let cli = Cli::new(home.path(), config);
        let bookie_flags = bookie_flags.iter().map(|&flag| flag.to_owned()).collect();
        let mut cluster = Self { metastore, bookies: Vec::new(), cli, bookie_flags, home };
        let starting =
            racks.iter().enumerate().map(|(n, rack)| cluster.spawn_bookie(n, &rack_flags(*rack)));
        let starting: Vec<_> = starting.collect();
        cluster.bookies = starting.into_iter().map(StartingDaemon::wait_ready).collect();
        cluster
    }

    /// Starts another bookie. Returns its index.
    pub(crate) fn add_bookie(&mut self) -> usize {
        self.add_bookie_in(None)
    }

    /// Starts another bookie in a rack. Returns its index.
    pub(crate) fn add_bookie_in(&mut self, rack: Option<&str>) -> usize {
        self.add_bookie_with(&rack_flags(rack))
    }

    /// Starts another bookie with these flags. Returns its index.
    pub(crate) fn add_bookie_with(&mut self, flags: &[&str]) -> usize {
        self.bookies.push(self.spawn_bookie(self.bookies.len(), flags).wait_ready());
        self.bookies.len() - 1
    }

    /// Returns the directory with the data and the logs of all processes.
    pub(crate) fn home(&self) -> &Path {
        self.home.path()
    }

    pub(crate) fn bookie_dir(&self, bookie: usize) -> PathBuf {
        self.home().join(format!("bookie-{bookie}"))
    }

    /// Kills all servers, then starts them again.
    pub(crate) fn kill_and_restart(&mut self) {
        self.metastore.kill();
        self.bookies.iter_mut().for_each(Daemon::kill);
        self.metastore.restart();
        let starting: Vec<_> = self.bookies.iter_mut().map(Daemon::respawn).collect();
        self.bookies = starting.into_iter().map(StartingDaemon::wait_ready).collect();
    }

    /// Starts the killed bookies again.
    pub(crate) fn restart_killed(&mut self) {
        let killed = self.bookies.iter_mut().filter(|bookie| bookie.process.is_none());
        killed.for_each(Daemon::restart);
    }

    /// Returns the fragments of a ledger from its metadata.
    pub(crate) fn fragments(&self, ledger: &str) -> Vec<Fragment> {
        let shown = self.cli.run(&["ledger", "show", ledger, "-o", "json"]).expect_success();
        let shown: Value = serde_json::from_slice(&shown).unwrap();
        let index = |id: &Value| {
            let has_id = |bookie: &Daemon| bookie.id.as_deref() == id.as_str();
            self.bookies.iter().position(has_id).unwrap_or_else(|| panic!("unknown bookie {id}"))
        };
        let fragment = |fragment: &Value| Fragment {
            first_entry: fragment["first_entry"].as_u64().unwrap(),
            bookies: fragment["bookies"].as_array().unwrap().iter().map(index).collect(),
        };
        shown["fragments"].as_array().unwrap().iter().map(fragment).collect()
    }

    /// Returns the current ensemble of a ledger.
    pub(crate) fn ensemble(&self, ledger: &str) -> Vec<usize> {
        self.fragments(ledger).pop().expect("a ledger has a fragment").bookies
    }

    /// Kills one bookie after the other, and panics unless all ledgers are readable without it. All
    /// bookies must run, and do so again at the end.
    pub(crate) fn assert_readable_after_any_loss(&mut self, ledgers: &[(String, Vec<u8>)]) {
        let fragments = ledgers.iter().flat_map(|(ledger, _)| self.fragments(ledger));
        let used: BTreeSet<usize> = fragments.flat_map(|fragment| fragment.bookies).collect();
        for bookie in used {
            self.bookies[bookie].kill();
            let read = |(ledger, _): &(String, _)| self.cli.start(&["ledger", "read", ledger]);
            let reads: Vec<_> = ledgers.iter().map(read).collect();
            for (read, (ledger, bytes)) in reads.into_iter().zip(ledgers) {
                let is_equal = read.wait().expect_success() == *bytes;
                assert!(is_equal, "ledger {ledger} without bookie {bookie}: wrong bytes");
            }
            self.bookies[bookie].restart();
        }
    }

    fn spawn_bookie(&self, index: usize, flags: &[&str]) -> StartingDaemon {
        let dir = format!("bookie-{index}");
        let metastore = self.metastore.address.to_string();
        let mut args = vec!["bookie", "--dir", &dir, "--metastore", &metastore, "--certs", "certs"];
        // The tests must also pass on a disk that is nearly full.
        args.extend(["--min-free", "0"]);
        // On two cores, the default is a single worker, which would hide races between threads.
        if index == 0 {
            args.extend(["--worker-threads", "3"]);
        }
        args.extend(self.bookie_flags.iter().map(String::as_str));
        args.extend(flags);
        Daemon::spawn(self.home(), &args)
    }
}

fn rack_flags(rack: Option<&str>) -> Vec<&str> {
    rack.into_iter().flat_map(|rack| ["--rack", rack]).collect()
}
