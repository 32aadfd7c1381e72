//! Detects stale data directories: a restored backup, a VM snapshot, or a truncated journal. Such a
//! directory is consistent, but acknowledged entries and fences are missing from it.
//!
//! The metastore stores two numbers for each directory:
//! * The *incarnation*, which each start increments in the directory and in the metastore. A
//!   directory with a lower one was rolled back to an earlier start.
//! * The *durable batch*, the last journal batch that is known to be durable. A directory whose
//!   journal ends earlier has lost the rest.
//!
//! An operator can also *declare* a rollback. That holds for each directory until it has been refilled, even if the
//! directory opens only at a later start.
//!
//! A stale directory is in *limbo*: records of any existing ledger may be missing. The entries that
//! it has are served, and all others are unknown, never absent. The metastore and the directory
//! store the first ledger id that is unaffected, and the bookie's replicas below it are marked
//! incomplete. Each ledger leaves the limbo when it is refilled. The directory leaves it after
//! the last one; until then, each start checks them all again. Lost fences are handled by
//! [admission](inkfast_protocol::admission).

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures::future::maybe_done;
use inkfast::Error;
use inkfast::internal::unix_time_ms;
use inkfast_catalog::directories::DirectoryState;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_metastore::Version;
use inkfast_protocol::BookieId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};
use uuid::Uuid;

use crate::directories::LedgerDirectories;
use crate::directories::open_directory::OpenDirectory;

/// How often the durable batches are published, if they have changed and the metastore is available. If a directory is
/// rolled back, but not past its last published batch, the loss of later entries goes unnoticed.
const INTERVAL: Duration = Duration::from_secs(2);
/// The publication of moves pauses at least this long before the durable batches are due.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// A start logs that the published durable batch is older than this, unless the bookie has stopped gracefully.
const BATCH_AGE_MAX: Duration = Duration::from_secs(10);

/// The start of a process with the data directories of a bookie.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    pub(crate) bookie: BookieId,
    pub(crate) process: Uuid,
    /// The version of the registration that an ended process has left.
    pub(crate) registration: Option<Version>,
    /// Whether an operator says that the directories were rolled back.
    pub(crate) is_rolled_back: bool,
}

/// Compares all directories with the metastore, raises their incarnations, and puts stale ones in
/// limbo. The bookie must not serve before. After an error the call can be repeated.
///
/// Returns the new state of each open directory. Returns `None` if another process has registered, or changed the state
/// of a directory, in the meantime.
pub(crate) async fn check(
    catalog: &Catalog,
    start: Start,
    directories: &LedgerDirectories,
) -> Result<Option<Vec<DirectoryState>>, crate::Error> {
    if start.is_rolled_back && !declare_unopened(catalog, start.bookie, directories).await? {
        return Ok(None);
    }
    let mut states = Vec::new();
    for directory in directories.open_directories() {
        let Some(state) = check_directory(catalog, start, directories, directory).await? else {
            return Ok(None);
        };
        states.push(state);
    }
    Ok(Some(states))
}

/// Records a limbo for each directory that is not open, which begins when that opens. Returns false if another process
/// has changed a record meanwhile.
async fn declare_unopened(
    catalog: &Catalog,
    bookie: BookieId,
    directories: &LedgerDirectories,
) -> Result<bool, crate::Error> {
    for (journal, version, known) in catalog.directories_of(bookie).await? {
        if directories.may_be_unavailable(journal) {
            // The directory gets no record while it is not open, so later ledgers cannot be affected.
            let incomplete_below = Some(catalog.next_ledger_id().await?.get());
            let state = DirectoryState { incomplete_below, ..known };
            match catalog.replace_directory(bookie, journal, Some(version), &state).await {
                Err(CatalogError::Conflict { .. }) => return Ok(false),
                recorded => recorded?,
            }
        }
    }
    Ok(true)
}

/// Does the work of `check` for one directory. Returns its new state, or none if another process got in first.
async fn check_directory(
    catalog: &Catalog,
    start: Start,
    all_directories: &LedgerDirectories,
    directory: &OpenDirectory,
) -> Result<Option<DirectoryState>, crate::Error> {
    let Start { bookie, process, registration, is_rolled_back } = start;
    let journal = directory.journal();
    // `known` is the metastore's state of the directory, with zeros if it has none.
    let (version, known) = catalog.directory(bookie, journal).await?.unzip();
    let known = known.unwrap_or_default();
    let incarnation = directory.incarnation().await?;
    let durable_batch = directory.store.durable_batch();
    let is_behind = incarnation < known.incarnation || durable_batch < known.durable_batch;

    let mut state = DirectoryState {
        // The new incarnation exceeds both, so that every earlier copy of the directory is behind it.
        incarnation: incarnation.max(known.incarnation) + 1,
        durable_batch,
        // An unfinished limbo continues if either side remembers it. `None`, for no limbo, is the lowest value.
        incomplete_below: known.incomplete_below.max(directory.stored_limbo_end().await),
        marked_at_ms: Some(unix_time_ms()),
    };
    // This writes a state to the metastore, and returns false if another process got in first.
    let try_record = async |state: &DirectoryState| {
        match catalog.start_directory(bookie, journal, version, state, registration).await {
            // The previous process may cause this conflict: it publishes its last durable batches after it has
            // deregistered. The caller retries.
            Err(CatalogError::Conflict { .. }) => Ok(false),
            recorded => recorded,
        }
    };

    if is_behind {
        // This directory may have been replaced earlier, and has come back. We record that it is in use again, so that
        // its replacement counts as stale if that ever returns.
        let open_journals =
            all_directories.open_directories().map(OpenDirectory::journal).collect();
        catalog.replace_lost_directories(bookie, &open_journals, &[]).await?;
    }
    if is_behind || is_rolled_back || directory.has_lost_limbo_end().await {
        // Any existing ledger may have lost entries here, and all of them have ids below this new one.
        let complete_from = catalog.next_ledger_id().await?;
        let dir = directory.path().display();
        if incarnation == 0 && durable_batch == 0 {
            tracing::info!(%dir, %complete_from, "empty data directory: refilling it from other bookies");
        } else {
            tracing::error!(
                %dir, %complete_from, incarnation, durable_batch, ?known, is_rolled_back,
                "stale data directory: entries of existing ledgers may be missing"
            );
        }
        state.incomplete_below = Some(complete_from.get());
        // We record the limbo in the metastore first. With its new incarnation the directory looks up to date, so in
        // the other order a crash would hide that it is stale.
        if !try_record(&state).await? {
            return Ok(None);
        }
        directory.set_incarnation(state.incarnation, process).await;
    } else {
        log_old_batch(directory, &known);
        // We write the incarnation to the directory first. If the metastore got it first, a crash in between would make
        // the directory look stale.
        let is_written = directory.set_incarnation(state.incarnation, process).await;
        if !is_written {
            // The metastore must not get ahead of the directory, or the next start would take that for stale.
            state.incarnation = known.incarnation;
        }
        if !try_record(&state).await? {
            // Another process got in first. We put the old incarnation back, so that this directory does not look newer
            // than it is at the next start.
            directory.set_incarnation(incarnation, process).await;
            return Ok(None);
        }
    }

    if let Some(complete_from) = state.complete_from() {
        directory.enter_limbo(complete_from).await;
        // We mark the replicas before the bookie registers, so that they never count as complete.
        catalog.mark_replicas_below(bookie, complete_from).await?;
    }
    Ok(Some(state))
}

/// Logs the time within which a rollback of the directory would not have been detected. This is no warning, because
/// the time includes the downtime, so every power cut causes it.
fn log_old_batch(directory: &OpenDirectory, published: &DirectoryState) {
    // `marked_at_ms` is when the durable batch was published. It is `None` after a graceful stop, whose batch is final.
    let age =
        published.marked_at_ms.map(|at| Duration::from_millis(unix_time_ms().saturating_sub(at)));
    if let Some(age) = age.filter(|age| *age > BATCH_AGE_MAX) {
        tracing::info!(
            dir = %directory.path().display(),
            "the bookie did not shut down gracefully, and last reported to the metastore {} s ago: a crash or a power \
             cut needs no action; only a directory that was restored from a snapshot needs --rolled-back",
            age.as_secs()
        );
    }
}

/// Publishes the durable batches until the bookie stops, and a last time then. `states` are those that
/// [`check`] has returned.
///
/// Ends early, with an error, if a newer process has started with a copy of the directories.
pub(crate) async fn publish_batches(
    catalog: Catalog,
    bookie: BookieId,
    directories: LedgerDirectories,
    mut states: Vec<DirectoryState>,
    mut stop: oneshot::Receiver<()>,
) -> Result<(), crate::Error> {
    let mut slowest_write = Duration::ZERO;
    let mut is_stopping = false;
    while !is_stopping {
        // A move to this bookie is conditional on the keys that we write, so we pause the moves in time for those in
        // progress to end. They take about four round trips, and our write takes two. We never wait for them, because
        // a late batch would hide a rollback. A move that is too slow conflicts, and is retried after the pause.
        let due = Instant::now() + INTERVAL;
        let pause_from = due - (2 * slowest_write).clamp(PAUSE_MIN, INTERVAL);
        // This delays new moves from its first poll until the end of the round.
        let mut pause = pin!(maybe_done(catalog.pause_publications()));
        let wait_until_due = async {
            sleep_until(pause_from).await;
            if timeout_at(due, &mut pause).await.is_ok() {
                sleep_until(due).await;
            }
        };
        tokio::select! {
            () = wait_until_due => {}
            _ = &mut stop => is_stopping = true,
        }

        slowest_write = Duration::ZERO;
        for (directory, state) in directories.open_directories().zip(&mut states) {
            let started = Instant::now();
            match publish_batch(&catalog, bookie, directory, state, is_stopping).await {
                Ok(Published::Replaced) => return Err(replaced(directory.path())),
                Ok(Published::Yes) => {}
                Err(error) => tracing::debug!(%error, "cannot publish the durable batch, retrying"),
            }
            slowest_write = slowest_write.max(started.elapsed());
        }
    }
    Ok(())
}

/// Returns the error of a process that must end because a newer one has started with a copy of this data
/// directory.
pub(crate) fn replaced(dir: &Path) -> crate::Error {
    let why = "a newer process has taken over this bookie id with a copy of the directory; keep \
               only one of the two";
    crate::Error::directory(dir, why)
}

enum Published {
    Yes,
    /// A newer process has started with a copy of the directory.
    Replaced,
}

/// Writes a directory's durable batch to the metastore and to `state`, if the batch has changed or is the final one
/// before the bookie stops.
async fn publish_batch(
    catalog: &Catalog,
    bookie: BookieId,
    directory: &OpenDirectory,
    state: &mut DirectoryState,
    is_final: bool,
) -> Result<Published, Error> {
    let durable_batch = directory.store.durable_batch();
    if durable_batch == state.durable_batch && !is_final {
        return Ok(Published::Yes);
    }

    let (version, known) = catalog.directory(bookie, directory.journal()).await?.unzip();
    // Only a start raises the incarnation, so a higher one in the metastore is that of a newer process.
    if known.is_some_and(|known| known.incarnation > state.incarnation) {
        return Ok(Published::Replaced);
    }

    // A metastore that was restored from a backup may know an older state, or none.
    let known = known.filter(|known| known.incarnation == state.incarnation).unwrap_or(*state);
    // We take `incomplete_below` from the metastore, because the directory may have left limbo meanwhile.
    let incomplete_below = known.incomplete_below;
    let marked_at_ms = if is_final { None } else { Some(unix_time_ms()) };
    let new_state = DirectoryState { durable_batch, incomplete_below, marked_at_ms, ..*state };
    // A final batch is written without a time, so that the next start does not warn of its age.
    match catalog.replace_directory(bookie, directory.journal(), version, &new_state).await {
        // The state has changed since we read it. The next round reads it again.
        Err(CatalogError::Conflict { .. }) => {}
        Err(error) => return Err(error.into()),
        Ok(()) => *state = new_state,
    }
    Ok(Published::Yes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_disk::{Disk, Executor, MemoryDisk};
    use inkfast_metastore::MemoryMetastore;
    use inkfast_protocol::{EntryId, LedgerId, Refusal};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::directories::ownership::Directory;
    use crate::journal;
    use crate::memory_budget::DEFAULT_BYTES;
    use crate::store::no_ledger_ids;

    const BOOKIE: BookieId = BookieId(Uuid::from_u128(1));
    const START: Start = Start {
        bookie: BOOKIE,
        process: Uuid::from_u128(2),
        registration: None,
        is_rolled_back: false,
    };

    struct World {
        catalog: Catalog,
        disk: Arc<MemoryDisk>,
        journal: Uuid,
    }

    impl World {
        async fn new() -> Self {
            let (disk, journal) = (Arc::new(MemoryDisk::new()), Uuid::from_u128(9));
            journal::create(&*disk, journal).unwrap();
            let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
            catalog.next_ledger_id().await.unwrap();
            Self { catalog, disk, journal }
        }

        /// Opens the directory, and fences a ledger there, which writes to its journal.
        async fn start(&self, fenced: u64) -> (LedgerDirectories, Vec<DirectoryState>) {
            let disk = Arc::clone(&self.disk) as Arc<dyn Disk>;
            let usable = vec![(Directory { path: "d".into(), disk }, self.journal)];
            let (executor, ids) = (Executor::Inline, no_ledger_ids());
            let opened =
                LedgerDirectories::open(usable, vec![], None, DEFAULT_BYTES, executor, ids).await;
            let directories = opened.unwrap().directories;
            let states = check(&self.catalog, START, &directories).await.unwrap().unwrap();
            directories.store(0).fence(LedgerId::new(fenced).unwrap()).await.unwrap();
            (directories, states)
        }

        /// Replaces the directory by an earlier state of it.
        fn roll_back(&mut self, earlier: MemoryDisk) {
            self.disk = Arc::new(earlier);
        }
    }

    async fn missing(directories: &LedgerDirectories, ledger: u64) -> Refusal {
        let store = directories.store(0);
        let ledger = LedgerId::new(ledger).unwrap();
        let located = store.locate(ledger, vec![EntryId::FIRST]).await.unwrap();
        located.into_iter().next().unwrap().1.unwrap_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_directory_from_before_the_last_start_is_in_limbo_from_then_on() {
        let mut world = World::new().await;
        drop(world.start(5).await);
        let earlier = world.disk.copy();
        let (directories, _) = world.start(6).await;
        assert_eq!(missing(&directories, 0).await, Refusal::Absent, "a restart is no rollback");
        drop(directories);

        world.roll_back(earlier);
        for _ in 0..2 {
            let (directories, mut states) = world.start(7).await;
            let next = states[0].incomplete_below.unwrap();
            let directory = directories.open_directories().next().unwrap();
            publish_batch(&world.catalog, BOOKIE, directory, &mut states[0], false).await.unwrap();
            let (_, known) = world.catalog.directory(BOOKIE, world.journal).await.unwrap().unwrap();
            assert_eq!(known.incomplete_below, Some(next));
            assert!(matches!(missing(&directories, next - 1).await, Refusal::Unknown(_)));
            assert_eq!(missing(&directories, next).await, Refusal::Absent);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_replacement_is_in_limbo_again_after_the_replaced_directory_was_back() {
        let original = World::new().await;
        drop(original.start(5).await);
        let (catalog, disk) = (original.catalog.clone(), Arc::new(MemoryDisk::new()));
        let replacement = World { catalog, disk, journal: Uuid::from_u128(10) };
        let World { catalog, disk, journal } = &replacement;
        journal::create(&**disk, *journal).unwrap();
        catalog.replace_lost_directories(BOOKIE, &[].into(), &[*journal]).await.unwrap();
        drop(replacement.start(6).await);

        drop(original.start(7).await);
        let written = catalog.next_ledger_id().await.unwrap().get();
        let (directories, _) = replacement.start(written + 9).await;
        assert!(matches!(missing(&directories, written).await, Refusal::Unknown(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_journal_that_ends_before_its_durable_mark_is_in_limbo() {
        let mut world = World::new().await;
        let (directories, mut states) = world.start(5).await;
        let earlier = world.disk.copy();
        directories.store(0).fence(LedgerId::new(6).unwrap()).await.unwrap();
        let directory = directories.open_directories().next().unwrap();
        publish_batch(&world.catalog, BOOKIE, directory, &mut states[0], false).await.unwrap();
        drop(directories);

        world.roll_back(earlier);
        let (directories, _) = world.start(7).await;
        assert!(matches!(missing(&directories, 0).await, Refusal::Unknown(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_limbo_outlasts_a_metastore_that_has_forgotten_it() {
        let mut world = World::new().await;
        let (directories, _) = world.start(5).await;
        check(&world.catalog, Start { is_rolled_back: true, ..START }, &directories).await.unwrap();
        drop(directories);

        world.catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let (directories, _) = world.start(6).await;
        assert!(matches!(missing(&directories, 0).await, Refusal::Unknown(_)));
        directories.open_directories().next().unwrap().leave_limbo().await.unwrap();
        drop(directories);

        world.catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        assert_eq!(missing(&world.start(7).await.0, 0).await, Refusal::Absent);
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_that_did_not_reach_the_metastore_is_no_rollback() {
        let world = World::new().await;
        let (directories, _) = world.start(5).await;
        let directory = directories.open_directories().next().unwrap();
        let next = directory.incarnation().await.unwrap() + 1;
        assert!(directory.set_incarnation(next, START.process).await);
        drop(directories);
        let (_, states) = world.start(6).await;
        assert_eq!(states[0].incomplete_below, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_that_found_no_space_for_its_incarnation_is_no_rollback() {
        let world = World::new().await;
        let (directories, _) = world.start(5).await;
        world.disk.set_capacity_bytes(Some(0));
        check(&world.catalog, START, &directories).await.unwrap();
        world.disk.set_capacity_bytes(None);
        drop(directories);
        let (_, states) = world.start(6).await;
        assert_eq!(states[0].incomplete_below, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_of_a_directory_in_use_is_in_limbo_though_it_has_the_same_batches() {
        let world = World::new().await;
        let (directories, _) = world.start(5).await;
        let start = Start { is_rolled_back: true, ..START };
        check(&world.catalog, start, &directories).await.unwrap().unwrap();
        assert!(matches!(missing(&directories, 0).await, Refusal::Unknown(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_starts_again_if_the_original_publishes_its_last_mark_meanwhile() {
        let world = World::new().await;
        let (directories, mut states) = world.start(5).await;
        let original = directories.open_directories().next().unwrap();
        let usable = vec![(
            Directory { path: "copy".into(), disk: Arc::new(world.disk.copy()) },
            Uuid::from_u128(9),
        )];
        let (executor, ids) = (Executor::Yielding, no_ledger_ids());
        let copy =
            LedgerDirectories::open(usable, vec![], None, DEFAULT_BYTES, executor, ids).await;
        let (copy, start) = (copy.unwrap().directories, Start { is_rolled_back: true, ..START });
        let (checked, published) = tokio::join!(
            biased;
            check(&world.catalog, start, &copy),
            publish_batch(&world.catalog, BOOKIE, original, &mut states[0], false),
        );
        assert!(matches!(published, Ok(Published::Yes)));
        assert!(checked.unwrap().is_none());
        assert!(check(&world.catalog, start, &copy).await.unwrap().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn marks_are_published_when_due_and_at_a_stop_without_waiting_for_moves() {
        let world = World::new().await;
        let (directories, states) = world.start(5).await;
        let published = async || {
            let known = world.catalog.directory(BOOKIE, Uuid::from_u128(9)).await;
            known.unwrap().unwrap().1.durable_batch
        };
        let before = published().await;
        let (stop, stopped) = oneshot::channel();
        let catalog = world.catalog.clone();
        let task =
            tokio::spawn(publish_batches(catalog, BOOKIE, directories.clone(), states, stopped));

        // This stands for a move that never ends.
        let _in_progress = world.catalog.pause_publications().await;
        sleep(INTERVAL + Duration::from_millis(10)).await;
        let when_due = published().await;
        assert!(when_due > before);

        directories.store(0).fence(LedgerId::new(6).unwrap()).await.unwrap();
        stop.send(()).unwrap();
        let joined = timeout(INTERVAL / 4, task).await.expect("a stop ends the wait");
        joined.unwrap().unwrap();
        assert!(published().await > when_due);
    }
}
