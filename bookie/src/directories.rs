//! The data directories of a bookie, each with its own store.
//!
//! All records of a ledger are in one directory, so that directory alone can serve the ledger.
//! `assignment` finds or chooses it.
//!
//! A store's *omission* is the part of its journal that its index lacks, during a rebuild or because that part is
//! corrupt. A directory that was replaced or rolled back is in *limbo* until it is refilled: it may have lost records,
//! so it reports no entry of an earlier ledger as absent. A *refusal* is the error of any request.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::mem;
use std::ops::Deref;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join_all, select};
use inkfast_catalog::history::History;
use inkfast_disk::{Executor, MinFree, Space};
use inkfast_protocol::gate::AddSource;
use inkfast_protocol::{LedgerId, LedgerIdentity, Refusal};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use uuid::Uuid;

use crate::Error;
use crate::memory_budget::MemoryBudget;
use crate::metrics::UnavailableDirectories;
use crate::store::maintenance::compaction::FreeSpace;
use crate::store::{NewLedgerId, Store};

use assignment::{Assignment, Assignments, choose, find_ledger};
use catch_ups::CatchUps;
pub(crate) use health::BY_OPERATOR;
use health::{HealthMonitor, why_read_only};
use numbers::NumberFile;
use open_directory::OpenDirectory;
use ownership::Directory;

mod assignment;
mod catch_ups;
mod comparison;
mod disk_probe;
pub(crate) mod free_space;
mod health;
pub(crate) mod identity;
mod incarnation;
pub(crate) mod mirror_file;
pub(crate) mod numbers;
pub(crate) mod open_directory;
pub(crate) mod ownership;
#[cfg(test)]
mod tests;

/// The timeout for asking a store whether it has a ledger. It is shorter than the add timeout of
/// clients.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the ledger directories of a bookie. Clones are handles to the same ones.
#[derive(Clone)]
pub(crate) struct LedgerDirectories(Arc<Shared>);

struct Shared {
    open: Arc<[OpenDirectory]>,
    /// Why each of the other directories cannot be used, and which are missing.
    unavailable: Vec<String>,
    /// The fault of corrupt entries that could not be repaired from other replicas.
    corruption: Mutex<Option<String>>,
    /// The revision of the mirror of the catalog, while that is kept up to date. It is 0 during the first scan, so that
    /// deletions wait for that scan too.
    mirrored: watch::Sender<Option<u64>>,
    /// Whether the mirror is getting the changes now. If not, deletions may still wait for it to resume.
    is_mirror_current: AtomicBool,
    /// Whether a directory has a mirror that was set aside.
    has_set_aside: AtomicBool,
    /// Ends the mirror's pause between two writes.
    mirror_awaited: Notify,
    assignments: Mutex<Assignments>,
    /// Whether an operator wants the bookie to refuse writers.
    by_operator: watch::Sender<bool>,
    catch_ups: CatchUps,
    read_only: watch::Receiver<bool>,
    space: watch::Receiver<Space>,
    /// Ends the health monitor when the last handle is dropped.
    _monitored: oneshot::Sender<Infallible>,
}

/// Ledger directories that were opened.
pub(crate) struct OpenedDirectories {
    pub(crate) directories: LedgerDirectories,
    /// The tasks of the stores. They end once all handles are dropped and all records are written.
    pub(crate) store_tasks: Vec<JoinHandle<()>>,
    /// The task of the health monitor. It ends once all handles are dropped.
    pub(crate) monitor: JoinHandle<()>,
}

/// The store of a ledger. As long as it is held, the ledger is assigned to no other store.
pub(crate) struct LedgerStore {
    directories: Arc<Shared>,
    number: usize,
    _assignment: Option<Arc<Assignment>>,
}

impl LedgerDirectories {
    /// Opens the stores of some directories, each with its journal. Directories whose store cannot be
    /// opened are added to the `unavailable` ones.
    ///
    /// Fails if no directory can be opened.
    pub(crate) async fn open(
        usable: Vec<(Directory, Uuid)>,
        mut unavailable: Vec<Error>,
        min_free: Option<MinFree>,
        memory_bytes: u64,
        executor: Executor,
        new_ledger_id: NewLedgerId,
    ) -> Result<OpenedDirectories, Error> {
        let memory = MemoryBudget::share(memory_bytes, usable.len());
        let opening = usable.into_iter().map(|(directory, journal)| {
            OpenDirectory::open(
                directory,
                journal,
                min_free,
                memory,
                executor,
                new_ledger_id.clone(),
            )
        });
        let mut open = Vec::new();
        let mut store_tasks = Vec::new();
        for opened in join_all(opening).await {
            match opened {
                Ok((directory, task)) => {
                    open.push(directory);
                    store_tasks.push(task);
                }
                Err(error) => unavailable.push(error),
            }
        }
        if open.is_empty() {
            return Err(Error::no_directory(unavailable));
        }
        for error in &unavailable {
            tracing::error!(%error, "directory unavailable: refusing new ledgers");
        }

        let open: Arc<[OpenDirectory]> = open.into();
        // This says whether an operator has made the bookie read-only.
        let by_operator = watch::Sender::new(false);
        let unavailable_metrics = UnavailableDirectories::new(&unavailable);
        let has_unavailable = !unavailable.is_empty();
        let monitor =
            HealthMonitor::new(open.clone(), has_unavailable, by_operator.subscribe(), executor);
        monitor.measure_space().await;
        let read_only = monitor.read_only();
        let space = monitor.space();

        // Nothing is ever sent here. The sender is dropped with the last handle, which ends the monitor's task.
        let (monitored, handles_dropped) = oneshot::channel();
        let directories = Self(Arc::new(Shared {
            open,
            unavailable: unavailable.iter().map(ToString::to_string).collect(),
            corruption: Mutex::default(),
            mirrored: watch::Sender::new(Some(0)),
            is_mirror_current: AtomicBool::new(false),
            has_set_aside: AtomicBool::new(false),
            mirror_awaited: Notify::new(),
            assignments: Mutex::default(),
            by_operator,
            catch_ups: CatchUps::default(),
            read_only,
            space,
            _monitored: monitored,
        }));
        let monitor = tokio::spawn(async {
            select(pin!(monitor.run(handles_dropped)), pin!(unavailable_metrics.publish())).await;
        });
        Ok(OpenedDirectories { directories, store_tasks, monitor })
    }

    /// Returns the store of a ledger, to write there. Assigns one to a ledger that has none.
    ///
    /// Refuses a ledger that may be in an unavailable directory, or whose id another ledger has here.
    pub(crate) async fn assign(&self, ledger: LedgerIdentity) -> Result<LedgerStore, Refusal> {
        let store = self.assign_by_id(ledger.id).await?;
        store.verify(ledger).await?;
        Ok(store)
    }

    /// Like [`assign`](Self::assign), for whichever ledger has an id.
    pub(crate) async fn assign_by_id(&self, ledger: LedgerId) -> Result<LedgerStore, Refusal> {
        if self.is_single() {
            return Ok(self.ledger_store(0, None));
        }
        // Concurrent requests for a ledger share one cell, so they all get the directory that the first one picks.
        let assignment = self.0.assignments.lock().hold(ledger);
        let number = *assignment.get_or_try_init(|| self.find_or_choose(ledger)).await?;
        Ok(self.ledger_store(number, Some(assignment)))
    }

    /// Returns the store of a ledger, to read there. An unknown ledger has none: any healthy store
    /// can answer for it.
    ///
    /// Refuses the same ledgers as [`assign`](Self::assign).
    pub(crate) async fn find(&self, ledger: LedgerIdentity) -> Result<LedgerStore, Refusal> {
        let store = self.find_by_id(ledger.id).await?;
        store.verify(ledger).await?;
        Ok(store)
    }

    /// Returns the store that has records of a ledger, or may have. If there is none, returns the store that a new
    /// ledger would get, without assigning it.
    pub(crate) async fn find_by_id(&self, ledger: LedgerId) -> Result<LedgerStore, Refusal> {
        if self.is_single() {
            return Ok(self.ledger_store(0, None));
        }

        // Another request may hold the ledger's assignment, and have its store already.
        let assignment = self.0.assignments.lock().get(ledger);
        if let Some(assignment) = assignment
            && let Some(&store_number) = assignment.get()
        {
            return Ok(self.ledger_store(store_number, Some(assignment)));
        }

        let Some(store_number) = find_ledger(&self.0.open, ledger, self.has_unavailable()).await?
        else {
            return Ok(self.ledger_store(self.choose()?, None));
        };

        // We remember the directory, so that the next request needs no lookup.
        let assignment = self.0.assignments.lock().hold(ledger);
        // This fails only if a concurrent request has set the store first.
        let _ = assignment.set(store_number);
        Ok(self.ledger_store(store_number, Some(assignment)))
    }

    /// Returns whether there are records of a ledger, or may be.
    pub(crate) async fn knows(&self, ledger: LedgerId) -> bool {
        match self.find_by_id(ledger).await {
            Ok(store) => match store.status(ledger).await {
                Ok(status) => status.last.is_some() || status.fenced,
                Err(_) => true,
            },
            Err(_) => true,
        }
    }

    /// Returns the store with this [number](LedgerStore::number).
    pub(crate) fn store(&self, number: usize) -> LedgerStore {
        self.ledger_store(number, None)
    }

    /// Like [`store`](Self::store), for a read of what the store has already.
    pub(crate) fn store_with_number(&self, number: usize) -> &Store {
        &self.0.open[number].store
    }

    pub(crate) fn open_directories(&self) -> impl Iterator<Item = &OpenDirectory> {
        self.0.open.iter()
    }

    pub(crate) fn stores(&self) -> impl Iterator<Item = &Store> {
        self.0.open.iter().map(|directory| &directory.store)
    }

    /// Returns the ledger id from which on no directory can have lost entries, or `None` if no directory is in limbo.
    pub(crate) fn limbo_end(&self) -> Option<LedgerId> {
        self.stores().filter_map(|store| store.limbo().end()).max()
    }

    /// Returns whether entries of a ledger may be missing, because of a lost disk or an omission in an index.
    pub(crate) fn may_miss_entries(&self, ledger: LedgerId) -> bool {
        let has_omission = |store: &Store| {
            store.omission().borrow().is_some_and(|omission| omission.concerns(ledger))
        };
        self.stores().any(|store| store.limbo().contains(ledger) || has_omission(store))
    }

    /// Returns all stores, each with the free space of its directory.
    pub(crate) fn stores_with_free_space(
        &self,
    ) -> impl Iterator<Item = (&Store, watch::Receiver<FreeSpace>)> {
        self.0.open.iter().map(|directory| (&directory.store, directory.gauge.free_space()))
    }

    /// Fences the writers of all ledgers below this id. Fails if their earlier adds do not get a response in time.
    pub(crate) async fn fence_writers_below(
        &self,
        first_unfenced: LedgerId,
    ) -> Result<(), Refusal> {
        let fences = self
            .stores()
            .map(|store| timeout(RESPONSE_TIMEOUT, store.fence_writers_below(first_unfenced)));
        let outcomes = join_all(fences).await;
        for result_or_timeout in outcomes {
            let Ok(result) = result_or_timeout else {
                let why = "a disk has not finished the adds before the fence";
                return Err(Refusal::Unknown(why.to_owned()));
            };
            result?;
        }
        Ok(())
    }

    /// Sets whether writers are refused because an operator wants that.
    pub(crate) fn set_read_only(&self, read_only: bool) {
        self.0.by_operator.send_if_modified(|sent| mem::replace(sent, read_only) != read_only);
    }

    pub(crate) fn catch_ups(&self) -> &CatchUps {
        &self.0.catch_ups
    }

    /// Watches whether writers are refused because an operator wants that.
    pub(crate) fn read_only_by_operator(&self) -> watch::Receiver<bool> {
        self.0.by_operator.subscribe()
    }

    /// Returns why the bookie is read-only, or `None` if it is writable.
    pub(crate) fn why_read_only(&self) -> Option<&'static str> {
        why_read_only(&self.0.open, self.has_unavailable(), *self.0.by_operator.borrow())
    }

    /// Returns warnings for the operator about directories that are full, corrupt or missing.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.faults();
        warnings.extend(self.0.open.iter().filter_map(OpenDirectory::space_warning));
        warnings
    }

    /// Tests all disks with a write, and returns why replicas may be unavailable.
    pub(crate) async fn probe(&self) -> Vec<String> {
        let probed = join_all(self.0.open.iter().map(OpenDirectory::probe)).await;
        self.faults().into_iter().chain(probed.into_iter().flatten()).collect()
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = self.0.unavailable.clone();
        faults.extend(self.0.open.iter().filter_map(OpenDirectory::fault));
        faults.extend(self.corruption());
        faults
    }

    /// Returns the fault of corrupt entries, which is the only one that leaves the bookie writable.
    pub(crate) fn corruption(&self) -> Option<String> {
        let suspect = self.0.open.iter().find(|it| !it.store.suspect_files.is_empty());
        let searching = suspect.map(|directory| {
            let dir = directory.path().display();
            format!("the journal in {dir} is corrupt, and the bookie is looking for the lost entries: wait for their repair")
        });
        self.0.corruption.lock().clone().or(searching)
    }

    /// Returns whether the directories have every entry that the bookie has acknowledged, as far as they know.
    pub(crate) async fn has_all_entries(&self) -> bool {
        let complete = join_all(self.0.open.iter().map(OpenDirectory::has_all_entries)).await;
        !self.has_unavailable() && !complete.contains(&false)
    }

    /// Returns the highest value that any directory has of an upper bound.
    pub(crate) async fn highest(&self, bound: NumberFile) -> u64 {
        let mut highest = 0;
        for directory in self.open_directories() {
            highest = highest.max(directory.on_disk(move |disk| bound.read_bound(&*disk)).await);
        }
        highest
    }

    /// Returns whether the mirror of the catalog is kept up to date, and has reached a revision.
    pub(crate) fn has_mirrored(&self, revision: u64) -> bool {
        self.0.mirrored.borrow().is_some_and(|mirrored| mirrored >= revision)
    }

    /// Waits until the mirror of the catalog has a revision, unless it is not kept up to date.
    pub(crate) async fn until_mirrored(&self, revision: u64) {
        let is_done = |mirrored: &Option<u64>| {
            // `None` means that the mirror is not kept up to date, which ends the wait too.
            let is_behind = mirrored.is_some_and(|mirrored| mirrored < revision);
            if is_behind {
                // We end the mirror's pause, so that it catches up at once.
                self.0.mirror_awaited.notify_one();
            }
            !is_behind
        };
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.0.mirrored.subscribe().wait_for(is_done).await;
    }

    /// Returns when someone waits for the mirror.
    pub(crate) async fn mirror_awaited(&self) {
        self.0.mirror_awaited.notified().await;
    }

    /// Returns whether the mirror is complete, and is getting the changes.
    pub(crate) fn has_mirror(&self) -> bool {
        self.0.is_mirror_current.load(Ordering::Relaxed)
    }

    pub(crate) fn set_mirror_current(&self, is_current: bool) {
        self.0.is_mirror_current.store(is_current, Ordering::Relaxed);
    }

    /// Returns whether a directory has a mirror that was set aside.
    pub(crate) fn has_set_aside(&self) -> bool {
        self.0.has_set_aside.load(Ordering::Relaxed)
    }

    /// Sets aside the mirrors whose changes a restore has lost, or removes those that a restore has used. Fails if this
    /// fails in the directory `mirror_dir`, where the new mirror would overwrite the old one.
    pub(crate) async fn follow_restore(
        &self,
        history: &History,
        mirror_dir: &Path,
    ) -> io::Result<()> {
        let mut has_set_aside = false;
        for directory in self.open_directories() {
            let history = history.clone();
            let following = directory.on_disk(move |disk| {
                mirror_file::follow_restore(&*disk, &history)?;
                mirror_file::list_set_aside(&*disk)
            });
            match following.await {
                Ok(set_aside) => has_set_aside |= !set_aside.is_empty(),
                Err(error) if directory.path() == mirror_dir => return Err(error),
                Err(error) => {
                    tracing::warn!(dir = %directory.path().display(), %error, "cannot set a mirror aside");
                }
            }
        }
        self.0.has_set_aside.store(has_set_aside, Ordering::Relaxed);
        Ok(())
    }

    /// Lets deletions wait for the mirror again, after it has failed and a new attempt has begun.
    pub(crate) fn expect_mirror(&self) {
        self.0.mirrored.send_modify(|mirrored| *mirrored = Some(mirrored.unwrap_or(0)));
    }

    /// Sets the revision of the mirror, and returns the one before.
    pub(crate) fn set_mirrored(&self, revision: Option<u64>) -> Option<u64> {
        self.0.mirrored.send_replace(revision)
    }

    /// Returns the bounds of the corruptions whose ledgers are not verified yet. Each is an id of its own.
    pub(crate) fn unverified_corruptions(&self) -> BTreeSet<LedgerId> {
        self.0.open.iter().filter_map(OpenDirectory::unverified_corruption).collect()
    }

    /// Ends the fault of the corruption with this bound, because all replicas below it are complete and final.
    pub(crate) fn note_verified(&self, bound: LedgerId) {
        for directory in self.0.open.iter().filter(|it| it.unverified_corruption() == Some(bound)) {
            directory.note_verified(bound);
        }
    }

    /// Records the fault of corrupt entries that could not be repaired from other replicas.
    pub(crate) fn set_corruption(&self, fault: Option<String>) {
        *self.0.corruption.lock() = fault;
    }

    /// Watches whether the bookie is read-only.
    pub(crate) fn read_only(&self) -> watch::Receiver<bool> {
        self.0.read_only.clone()
    }

    /// Watches the disk space of all file systems together.
    pub(crate) fn space(&self) -> watch::Receiver<Space> {
        self.0.space.clone()
    }

    /// Returns how many bytes the bookie can store before it comes near its minimum of free space. A single ledger can
    /// use only [the room of its directory](LedgerStore::room_bytes).
    pub(crate) fn room_bytes(&self) -> u64 {
        // Directories on the same file system share their room, and a failed one has none.
        let mut room_by_device = BTreeMap::new();
        for directory in self.open_directories().filter(|directory| !directory.is_read_only()) {
            room_by_device.insert(directory.gauge.space().device, directory.gauge.room_bytes());
        }
        room_by_device.values().sum()
    }

    /// Returns whether all ledgers are in the same directory.
    pub(crate) fn is_single(&self) -> bool {
        self.0.open.len() == 1 && !self.has_unavailable()
    }

    /// Returns whether a directory of the bookie is missing or cannot be used.
    pub(crate) fn has_unavailable(&self) -> bool {
        !self.0.unavailable.is_empty()
    }

    /// Returns whether a journal may be that of a directory that is missing or cannot be used.
    pub(crate) fn may_be_unavailable(&self, journal: Uuid) -> bool {
        self.has_unavailable() && self.open_directories().all(|open| open.journal() != journal)
    }

    async fn find_or_choose(&self, ledger: LedgerId) -> Result<usize, Refusal> {
        if let Some(number) = find_ledger(&self.0.open, ledger, self.has_unavailable()).await? {
            return Ok(number);
        }
        let number = self.choose()?;
        self.0.open[number].count_new_ledger();
        Ok(number)
    }

    /// Chooses the directory for a ledger that none has.
    fn choose(&self) -> Result<usize, Refusal> {
        if self.has_unavailable() {
            let errors = self.0.unavailable.join("; ");
            return Err(Refusal::Unknown(format!(
                "the ledger may be in an unavailable directory: {errors}"
            )));
        }
        Ok(choose(&self.0.open))
    }

    fn ledger_store(&self, number: usize, assignment: Option<Arc<Assignment>>) -> LedgerStore {
        LedgerStore { directories: self.0.clone(), number, _assignment: assignment }
    }
}

/// Entries must be [admitted](LedgerStore::admit) before they are added to the store.
impl Deref for LedgerStore {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.directories.open[self.number].store
    }
}

impl LedgerStore {
    /// Returns the number of the store among the bookie's stores.
    pub(crate) const fn number(&self) -> usize {
        self.number
    }

    /// Returns the path of the store's directory.
    pub(crate) fn path(&self) -> &Path {
        self.directories.open[self.number].path()
    }

    /// Returns how many bytes the store can take before its disk comes near its minimum of free space.
    pub(crate) fn room_bytes(&self) -> u64 {
        self.directories.open[self.number].gauge.room_bytes()
    }

    /// Returns whether writers are refused because the disk is nearly full.
    pub(crate) fn is_low_on_space(&self) -> bool {
        self.directories.open[self.number].is_low_on_space()
    }

    /// Refuses to add this many bytes of entries to some ledgers if the disk is nearly full, or if an operator wants that.
    pub(crate) fn admit(
        &self,
        source: &AddSource,
        mut ledgers: impl Iterator<Item = LedgerId>,
        bytes: usize,
    ) -> Result<(), Refusal> {
        let is_withdrawn = *self.directories.by_operator.borrow();
        if is_withdrawn
            && (source.is_writer() || !ledgers.all(|it| self.directories.catch_ups.includes(it)))
        {
            return Err(Refusal::ReadOnly(BY_OPERATOR.to_owned()));
        }
        self.directories.open[self.number].gauge.admit(source, bytes)
    }
}
