//! Runs a bookie, and restarts it within its process when a missing data directory has become usable.
//!
//! Every check of a start then applies to that directory too. A bookie without one of its directories is read-only, so
//! the restart interrupts only reads.

use std::future::pending;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use inkfast_disk::Disk;
use inkfast_protocol::BookieId;
use inkfast_wire::Backoff;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Config, Options, Run};
use crate::directories::{LedgerDirectories, identity, ownership};
use crate::memory_budget::MIN_BYTES;
use crate::store::no_ledger_ids;
use crate::{Error, preparation};

/// The pause between two attempts to open the missing directories.
const BACKOFF: Backoff = Backoff::from_millis(1000, 10_000);
/// How long a restart waits for the earlier tasks to release their directories, and how often it looks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);

/// A running bookie. Dropping it stops the bookie immediately, as if its process were killed. No
/// acknowledged entry is lost.
pub struct Bookie {
    id: BookieId,
    address: SocketAddr,
    /// Has the one task that runs the bookie.
    supervisor: JoinSet<Result<(), Error>>,
    stop: oneshot::Sender<()>,
}

impl Bookie {
    /// Starts a bookie, and returns once it is registered and serving requests.
    ///
    /// Waits indefinitely for the metastore, so the processes of a cluster can start in any order.
    /// Drop the future to cancel the wait.
    ///
    /// An unusable directory is skipped until it opens, if another one is usable. The bookie accepts no
    /// new ledgers meanwhile. Fails if no directory is usable; if one is in use, is a copy, or belongs to another
    /// program, cluster or bookie; if the bookie cannot listen; or if the metastore rejects it.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, Error>> {
        Self::start_with(config, Options::default())
    }

    /// Like [`start`](Self::start), with advanced settings.
    pub fn start_with(config: Config, options: Options) -> BoxFuture<'static, Result<Self, Error>> {
        let starting = async move {
            let run = Run::start(config.clone(), options).await?;
            let Run { id, address, .. } = run;
            // The operator's word about lost or rolled-back directories was for the first start.
            let config = Config { listen: address.to_string(), rejoin_empty: None, ..config };
            let options = Options { rejoins_in_place: false, is_rolled_back: false, ..options };
            let (stop, stopped) = oneshot::channel();
            let mut supervisor = JoinSet::new();
            supervisor.spawn(supervise(run, config, options, stopped));
            Ok(Self { id, address, supervisor, stop })
        };
        starting.boxed()
    }

    /// Returns the address that the bookie listens on.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the id of the bookie.
    pub const fn id(&self) -> BookieId {
        self.id
    }

    /// Waits until the bookie fails: another process has started with a copy of its directories, a restart was
    /// refused, or one of its tasks has exited, which is a bug. A disk failure does not count, because the
    /// bookie continues to serve reads.
    pub async fn failed(&mut self) -> Error {
        match self.supervisor.join_next().await {
            Some(Ok(Err(error))) => error,
            _ => Error::Ended("supervisor"),
        }
    }

    /// Shuts the bookie down gracefully: deregisters it, closes its connections, and writes the
    /// entries that it has already accepted.
    pub async fn stop(mut self) {
        // The send fails only if the bookie has already failed.
        let _ = self.stop.send(());
        self.supervisor.join_next().await;
    }
}

/// Runs the bookie until it is stopped, or fails.
async fn supervise(
    mut run: Run,
    config: Config,
    options: Options,
    mut stop: oneshot::Receiver<()>,
) -> Result<(), Error> {
    // The pause keeps growing, in case a directory passes the test and then fails at the start.
    let mut backoff = BACKOFF;
    // These directories have been missing since this process has recorded a rollback.
    let mut declared = Vec::new();
    loop {
        if run.is_rolled_back {
            declared.clone_from(&config.dirs);
        }
        declared.retain(|path| run.directories.open_directories().all(|open| open.path() != path));
        let reopened = {
            let (directories, catalog) = (run.directories.clone(), run.catalog.clone());
            let id = run.id;
            let (config, declared) = (&config, &declared);
            let backoff = &mut backoff;
            async move {
                let disk = until_another_opens(config, (id, declared), &directories, backoff).await;
                // A start needs the metastore, and the open directories are better than none.
                while catalog.check_commits().await.is_err() {
                    backoff.wait().await;
                }
                Vec::from_iter(directories.open_directories().map(|it| it.disk()).chain([disk]))
            }
        };
        let disks = tokio::select! {
            error = run.failed() => return Err(error),
            _ = &mut stop => None,
            disks = reopened => Some(disks),
        };
        run.stop().await;
        let Some(disks) = disks else { return Ok(()) };

        let restart = async {
            // After the timeout, the start reports the directory that is still in use.
            let _ = timeout(RELEASE_TIMEOUT, until_released(&disks)).await;
            Run::start(config.clone(), options).await
        };
        run = tokio::select! {
            started = restart => started?,
            _ = &mut stop => return Ok(()),
        };
    }
}

/// Waits until the store of a further directory of the bookie can be opened, and returns its disk. This process has
/// recorded a rollback of the `declared` directories.
async fn until_another_opens(
    config: &Config,
    (bookie, declared): (BookieId, &[PathBuf]),
    directories: &LedgerDirectories,
    backoff: &mut Backoff,
) -> Weak<dyn Disk> {
    let mut missing = config.dirs.clone();
    missing.retain(|path| directories.open_directories().all(|open| open.path() != path));
    if missing.is_empty() {
        return pending().await;
    }
    loop {
        backoff.wait().await;
        for path in &missing {
            let is_declared = declared.contains(path);
            if let Some(disk) = try_open(config, (bookie, is_declared), directories, path).await {
                tracing::info!(dir = %path.display(), "the directory is usable again: restarting with it");
                return disk;
            }
        }
    }
}

/// Opens the store of a directory, and closes it again. Returns `None` unless it is a missing one of the bookie.
async fn try_open(
    config: &Config,
    (bookie, is_declared): (BookieId, bool),
    directories: &LedgerDirectories,
    path: &Path,
) -> Option<Weak<dyn Disk>> {
    let executor = config.disks.executor();
    let (disks, path) = (config.disks.clone(), path.to_owned());
    let load = move || {
        let directory = ownership::open(&disks, &[path]).ok()?.opened.pop()?;
        let identity = identity::load(&*directory.disk, &directory.path).ok()??;
        Some((directory, identity))
    };
    let (directory, identity) = executor.run(load).await?;
    let is_open = directories.open_directories().any(|open| open.journal() == identity.journal);
    if identity.bookie.id != bookie || is_open {
        return None;
    }

    let marked = directory.clone();
    let check_marks = move || {
        // The marks would otherwise put the other directories into limbo a second time.
        if is_declared {
            preparation::remove_rollback_marks(&*marked.disk);
        }
        preparation::check_marks(&[marked], false)
    };
    if let Err(error) = executor.run(check_marks).await {
        tracing::warn!(%error, "continuing without the directory");
        return None;
    }

    let disk = Arc::downgrade(&directory.disk);
    let usable = vec![(directory, identity.journal)];
    let ids = no_ledger_ids();
    let opening =
        LedgerDirectories::open(usable, vec![], config.min_free, MIN_BYTES, executor, ids);
    opening.await.ok().map(|_| disk)
}

/// Waits until nothing uses these disks any more, so that they are unlocked.
async fn until_released(disks: &[Weak<dyn Disk>]) {
    while disks.iter().any(|disk| disk.strong_count() > 0) {
        sleep(RELEASE_INTERVAL).await;
    }
}
