//! An open data directory and its store.
//!
//! An *omission* is a store's note that its index may lack records, during a rebuild or because the journal is corrupt.
//! It concerns the ledgers below some id, or all ledgers until the store has got such an id.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use inkfast_disk::{Disk, Executor, MinFree, SpaceLevel};
use inkfast_protocol::{LedgerId, Refusal};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use uuid::Uuid;

use super::disk_probe::DiskProbe;
use super::free_space::{SpaceGauge, measure};
use super::numbers::{GENERATION, LIMBO_END};
use super::ownership::Directory;
use super::{RESPONSE_TIMEOUT, incarnation};
use crate::Error;
use crate::index::IndexOmission;
use crate::journal::ReplayReport;
use crate::memory_budget::MemoryBudget;
use crate::metrics::{DirectoryMetrics, DirectoryState};
use crate::store::{NewLedgerId, Presence, Prognosis, Store};

/// A ledger directory in use.
pub(crate) struct OpenDirectory {
    pub(crate) store: Store,
    pub(super) gauge: SpaceGauge,
    directory: Directory,
    journal: Uuid,
    executor: Executor,
    probe: DiskProbe,
    /// A ledger whose lookup failed or timed out.
    outstanding: Mutex<Option<LedgerId>>,
    /// The bound of the last corruption whose ledgers this process has verified.
    verified_corruption: Mutex<Option<LedgerId>>,
    /// How many new ledgers this process has assigned to the directory.
    new_ledgers: AtomicU64,
    metrics: DirectoryMetrics,
}

impl OpenDirectory {
    /// Opens the store of a directory, and starts its task.
    pub(super) async fn open(
        directory: Directory,
        journal: Uuid,
        min_free: Option<MinFree>,
        memory: MemoryBudget,
        executor: Executor,
        new_ledger_id: NewLedgerId,
    ) -> Result<(Self, JoinHandle<()>), Error> {
        let gauge = SpaceGauge::new(directory.clone(), min_free);
        // We measure first, because that deletes the spare files if the disk is full, and opening the store needs
        // space.
        measure(&[&gauge], executor).await;

        let probe = DiskProbe::new(directory.disk.clone(), executor).await;
        let disk = directory.disk.clone();
        let metrics = DirectoryMetrics::new(&directory.path);
        let (store, replay_report, task) =
            Store::open(disk, journal, executor, memory, new_ledger_id, metrics.clone())
                .await
                .map_err(|error| Error::directory(&directory.path, error.to_string()))?;
        // A store that has found damage starts as read-only, so we give it a moment to become writable.
        settle(&store, &replay_report, &directory).await;

        let opened = Self {
            store,
            gauge,
            directory,
            journal,
            executor,
            probe,
            outstanding: Mutex::default(),
            verified_corruption: Mutex::default(),
            metrics,
            new_ledgers: AtomicU64::new(0),
        };
        Ok((opened, task))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.directory.path
    }

    /// Returns a reference that shows for how long the directory stays locked.
    pub(crate) fn disk(&self) -> Weak<dyn Disk> {
        Arc::downgrade(&self.directory.disk)
    }

    pub(crate) const fn journal(&self) -> Uuid {
        self.journal
    }

    /// Runs blocking work on the directory.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(Arc<dyn Disk>) -> T + Send + 'static,
    ) -> T {
        let disk = self.directory.disk.clone();
        self.executor.run(move || work(disk)).await
    }

    /// Returns false if the directory knows that it may have lost entries. That includes a directory that has never
    /// been started, because it may be the replacement of a lost one.
    pub(super) async fn has_all_entries(&self) -> bool {
        let is_intact =
            self.store.omission().borrow().is_none() && self.store.limbo().end().is_none();
        is_intact
            && self.stored_limbo_end().await.is_none()
            && !self.has_lost_limbo_end().await
            && self.incarnation().await.is_ok_and(|starts| starts > 0)
    }

    /// Returns how often the bookie has started with the directory, as far as the directory knows.
    pub(crate) async fn incarnation(&self) -> Result<u64, Error> {
        let read = self.on_disk(|disk| incarnation::read(&*disk)).await;
        read.map_err(|error| Error::directory(self.path(), error.to_string()))
    }

    /// Writes the incarnation to the directory, and the process that has started with it. Returns false
    /// if that fails, on a full disk for example: the bookie serves its entries all the same.
    pub(crate) async fn set_incarnation(&self, incarnation: u64, process: Uuid) -> bool {
        let written =
            self.on_disk(move |disk| incarnation::write(&*disk, incarnation, process)).await;
        if let Err(error) = &written {
            tracing::warn!(dir = %self.path().display(), %error, "cannot write the incarnation");
        }
        written.is_ok()
    }

    /// Persists a generation of the metastore. A failure, on a full disk for example, is only
    /// logged: it matters only if the bookie restarts while members from before a restore are
    /// running.
    pub(crate) async fn remember_generation(&self, generation: u64) {
        if let Err(error) = self.on_disk(move |disk| GENERATION.raise(&*disk, generation)).await {
            let dir = self.path().display();
            tracing::warn!(%dir, %error, "cannot write the metastore generation");
        }
    }

    /// Returns the end of a limbo that the directory itself knows of.
    pub(crate) async fn stored_limbo_end(&self) -> Option<u64> {
        let end = self.on_disk(|disk| LIMBO_END.read(&*disk)).await;
        if end > 0 { Some(end) } else { None }
    }

    /// Returns whether the directory was in limbo, and its record of the limbo's end is unreadable.
    pub(crate) async fn has_lost_limbo_end(&self) -> bool {
        self.on_disk(|disk| LIMBO_END.is_unreadable(&*disk)).await
    }

    /// Puts the store in limbo for all ledgers below this one. The metastore knows that already. The directory
    /// remembers it too, if it can, because the metastore may be restored from a backup before the limbo ends.
    pub(crate) async fn enter_limbo(&self, end: LedgerId) {
        self.store.limbo().enter(end);
        if let Err(error) = self.on_disk(move |disk| LIMBO_END.raise(&*disk, end.get())).await {
            tracing::warn!(dir = %self.path().display(), %error, "cannot write the limbo state");
        }
    }

    /// Ends the limbo. After an error, the directory stays in limbo.
    pub(crate) async fn leave_limbo(&self) -> io::Result<()> {
        if self.store.limbo().end().is_some() {
            self.on_disk(|disk| LIMBO_END.remove(&*disk)).await?;
            self.store.limbo().leave();
        }
        Ok(())
    }

    /// Asks the store whether it has records of a ledger.
    pub(super) async fn presence(&self, ledger: LedgerId) -> Result<Presence, Refusal> {
        let timed_out = |_| Err(Refusal::Unknown("a disk is unresponsive".to_owned()));
        let response = timeout(RESPONSE_TIMEOUT, self.store.presence(ledger)).await;
        let response = response.unwrap_or_else(timed_out);
        self.set_outstanding(response.is_err().then_some(ledger));
        response
    }

    /// Repeats the last lookup if it failed or timed out.
    pub(super) async fn ask_again(&self) {
        if let Some(ledger) = self.outstanding() {
            let _ = self.presence(ledger).await;
        }
    }

    /// Returns whether the directory may have records of any ledger, even of one that is created
    /// now, and cannot tell.
    pub(super) fn may_have_any_ledger(&self) -> bool {
        let has_omission =
            self.store.omission().borrow().is_some_and(|omission| omission.concerns_all());
        has_omission || self.outstanding().is_some()
    }

    /// Returns whether writers are refused here.
    pub(crate) fn is_read_only(&self) -> bool {
        *self.store.read_only().borrow() || self.is_low_on_space()
    }

    /// Returns whether writers are refused because the disk is nearly full.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.gauge.level() != SpaceLevel::Plenty
    }

    /// Tests the disk with a write. Returns a fault, unless [`fault`](Self::fault) has one already.
    pub(super) async fn probe(&self) -> Option<String> {
        let Err(why) = self.probe.run().await else { return None };
        if self.fault().is_some() {
            return None;
        }
        Some(format!("the data directory {} {why}", self.path().display()))
    }

    /// Returns why replicas in the directory may be unavailable, or `None` if no fault is known.
    pub(super) fn fault(&self) -> Option<String> {
        let omission = *self.store.omission().borrow();
        // A store is read-only either because it has failed, or because an omission concerns all ledgers.
        let omission_concerns_all = omission.is_some_and(|omission| omission.concerns_all());
        let has_failed = *self.store.read_only().borrow() && !omission_concerns_all;

        let dir = self.path().display();
        if has_failed {
            let advice = match self.store.prognosis() {
                Prognosis::Reopens => {
                    "its disk has returned an error; fix the storage and keep its data, because the bookie resumes \
                     automatically, later if the error has recurred"
                }
                Prognosis::KeepsFailing => {
                    "its disk keeps failing; see the bookie's log, and try a new mount of the file system; if that does \
                     not help, replace the disk unless other bookies fail too"
                }
                Prognosis::NeedsMount => {
                    "its file system is read-only or has shut down; fix the storage and keep its data, stop the bookie, \
                     check the file system, and mount it again"
                }
                Prognosis::NeedsRestart => {
                    "it was removed or replaced, or has lost data; see the bookie's log, and restart the bookie"
                }
            };
            Some(format!("the data directory {dir} is not writable: {advice}"))
        } else if omission.is_some_and(|it| it.corrupt && !self.is_verified(it)) {
            Some(format!(
                "the journal in {dir} is corrupt, and the bookie is verifying its older ledgers: close those that are \
                 open; if this persists, see \"Corrupt entries\" in the manual"
            ))
        } else {
            None
        }
    }

    /// Returns the id below which ledgers may have lost records to a corruption, until these ledgers are verified.
    pub(super) fn unverified_corruption(&self) -> Option<LedgerId> {
        let omission = *self.store.omission().borrow();
        omission.filter(|it| it.corrupt && it.is_final() && !self.is_verified(*it))?.complete_from
    }

    /// Ends the fault of a corruption. The store still refuses the writers of the ledgers below `bound`.
    pub(super) fn note_verified(&self, bound: LedgerId) {
        *self.verified_corruption.lock() = Some(bound);
        tracing::info!(dir = %self.path().display(), "all ledgers of the corrupt journal are verified");
    }

    fn is_verified(&self, omission: IndexOmission) -> bool {
        omission.is_final() && omission.complete_from == *self.verified_corruption.lock()
    }

    pub(super) fn space_warning(&self) -> Option<String> {
        let dir = self.path().display();
        let is_low = self.is_low_on_space() && self.fault().is_none();
        is_low.then(|| format!("the disk of {dir} is nearly full: delete ledgers, or trim logs"))
    }

    pub(super) fn publish_metrics(&self) {
        let corrupt = self.store.corrupt_entries();
        self.metrics.publish(&DirectoryState {
            waiting_bytes: self.store.waiting_bytes(),
            corrupt_entries: corrupt.entries.len() as u64 + corrupt.unnamed,
            space: self.gauge.recent_space(),
            reclaimable_bytes: self.store.reclaimable_bytes(),
            is_writable: !self.is_read_only() && !self.probe.has_failed(),
        });
    }

    /// Makes the store fail if its directory was removed or replaced: everything that is written
    /// from then on would be lost.
    pub(super) async fn fail_if_removed(&self) {
        let path = self.directory.path.display();
        let is_removed = self.probe.is_removed().await.unwrap_or_else(|error| {
            tracing::warn!(dir = %path, %error, "cannot check the data directory");
            // An error does not prove a removal, and the health monitor repeats the check.
            false
        });
        if is_removed {
            self.store.fail(format!(
                "the data directory {path} was removed or replaced while in use; stop the bookie, \
                 and start it when the directory is back"
            ));
        }
    }

    pub(super) fn count_new_ledger(&self) {
        self.new_ledgers.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn new_ledgers(&self) -> u64 {
        self.new_ledgers.load(Ordering::Relaxed)
    }

    pub(super) fn outstanding(&self) -> Option<LedgerId> {
        *self.outstanding.lock()
    }

    pub(super) fn set_outstanding(&self, ledger: Option<LedgerId>) {
        *self.outstanding.lock() = ledger;
    }
}

/// Logs the findings of the replay, and waits a moment until a store with damage is writable. If
/// the disk is slow, the store continues without this wait.
async fn settle(store: &Store, report: &ReplayReport, directory: &Directory) {
    let dir = directory.path.display();
    if let Some(torn_tail) = &report.torn_tail {
        tracing::info!(
            %dir,
            file = %torn_tail.file,
            offset = torn_tail.offset,
            bytes = torn_tail.bytes,
            "journal truncated after its last complete batch"
        );
    }
    for corruption in &report.corruptions {
        tracing::error!(%dir, %corruption, "journal corrupt");
    }

    // An omission in the index affects all ledgers until the store gets a new ledger id as its upper bound. The
    // metastore has just responded, so we wait briefly for that id, to avoid starting as read-only.
    let mut omission = store.omission();
    let bounded =
        omission.wait_for(|omission| omission.is_none_or(|omission| !omission.concerns_all()));
    let _ = timeout(RESPONSE_TIMEOUT, bounded).await;
    if !report.corruptions.is_empty() {
        // We seal the active journal file, so that the next start does not replay the same corruption.
        let _ = timeout(RESPONSE_TIMEOUT, store.leave_journal_file()).await;
    }
    if let Some(omission) = *store.omission().borrow() {
        tracing::warn!(%dir, %omission, "index incomplete: refusing the writers of older ledgers");
    }
}
