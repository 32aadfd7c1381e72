//! Keeps the bookie's [mirror](inkfast_catalog::mirror) of the catalog up to date.
//!
//! A bookie that starts continues its stored mirror. It scans the catalog into a new file if it has none, if the
//! metastore was restored or no longer has the changes since, and when the file is bloated. In the last case, the old
//! file gets all changes too, until the new one replaces it.

use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use inkfast::Error;
use inkfast_catalog::Catalog;
use inkfast_catalog::history::{History, HistoryPoint};
use inkfast_catalog::mirror::MirrorBatch;
use inkfast_catalog::mirror_feed::{MirrorEvent, MirrorFeed};
use inkfast_wire::Backoff;
use tokio::time::{Instant, timeout_at};

use super::history::HistoryCheck;
use crate::directories::LedgerDirectories;
use crate::directories::mirror_file::MirrorWriter;
use crate::directories::open_directory::OpenDirectory;

use lag::MirrorLag;

mod lag;

/// How often a lag is measured again while no mirrored key changes.
const LAG_INTERVAL: Duration = Duration::from_secs(5);
/// The usual time between two writes, which share the disk with the journal.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Mirrors the catalog for as long as the bookie runs.
pub(crate) async fn run(catalog: Catalog, history: HistoryCheck, directories: LedgerDirectories) {
    let mut backoff = Backoff::from_millis(200, 30_000);
    let mut has_warned = false;
    let mut stored = Stored::Continue;
    loop {
        let outcome = follow(&catalog, &history, &directories, stored).await;
        // Whatever has ended this attempt would also end another one with the same file.
        stored = Stored::Replace;
        directories.set_mirror_current(false);
        match outcome {
            Ok(Followed { was_complete: true }) => backoff.reset(),
            Ok(Followed { was_complete: false }) => {}
            Err(why) => {
                // `None` says that the mirror is not kept up to date, so nobody waits for it.
                let last_mirrored = directories.set_mirrored(None);
                // We warn only at the first failure and when a working mirror fails, and not at each retry.
                let has_worked = last_mirrored.is_some_and(|revision| revision > 0);
                if has_worked || !has_warned {
                    has_warned = true;
                    tracing::warn!(why, "cannot mirror the catalog, retrying");
                }
            }
        }
        backoff.wait().await;
    }
}

/// What becomes of the mirror on the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stored {
    Continue,
    Replace,
}

/// How far a feed has got before its end.
struct Followed {
    was_complete: bool,
}

/// Writes mirrors until changes were missed, or the metastore is restored.
async fn follow(
    catalog: &Catalog,
    check: &HistoryCheck,
    directories: &LedgerDirectories,
    stored: Stored,
) -> Result<Followed, String> {
    let mut mirror = Mirror::start(catalog, check, directories, stored).await?;
    while mirror.step().await?.is_continue() {}
    Ok(Followed { was_complete: mirror.current.is_some() })
}

/// The files that one feed is written to.
struct Mirror<'a> {
    check: &'a HistoryCheck,
    directories: &'a LedgerDirectories,
    feed: MirrorFeed,
    /// The state of the metastore when the feed began.
    begun_at: HistoryPoint,
    /// The file that a recovery would read; none before the first scan is complete.
    current: Option<OpenMirror<'a>>,
    /// The file of the running scan.
    new: Option<OpenMirror<'a>>,
    next_write_at: Instant,
    lag: Option<MirrorLag>,
}

struct OpenMirror<'a> {
    directory: &'a OpenDirectory,
    writer: MirrorWriter,
}

impl<'a> Mirror<'a> {
    async fn start(
        catalog: &Catalog,
        check: &'a HistoryCheck,
        directories: &'a LedgerDirectories,
        stored: Stored,
    ) -> Result<Self, String> {
        // Deletions need the same check, and must not overtake the scan once the metastore has passed it.
        directories.expect_mirror();
        // We keep the old mirror until the metastore has passed the check, however long that takes.
        let retry_any_error = |_: &Error| true;
        let history = verify(check, retry_any_error).await?;
        let mut mirror = Self {
            check,
            directories,
            feed: catalog.mirror_feed(history.clone()),
            begun_at: history.point(),
            current: None,
            new: None,
            next_write_at: Instant::now(),
            lag: None,
        };
        if stored == Stored::Continue {
            mirror.resume(catalog, &history).await?;
        }
        if mirror.current.is_none() {
            mirror.start_scan(&history).await?;
        }
        Ok(mirror)
    }

    /// Makes the stored mirror the current one, and begins the feed at its revision, if it can be continued.
    async fn resume(&mut self, catalog: &Catalog, history: &History) -> Result<(), String> {
        let directory = self.prepare_directory(history).await?;
        let resumed = directory.on_disk(MirrorWriter::resume).await;
        let resumed = resumed.map_err(|error| write_error(directory, &error))?;
        let Some((writer, stored)) = resumed else { return Ok(()) };
        let point = stored.point();
        if !can_continue(point, history) {
            return Ok(());
        }

        tracing::info!(revision = point.revision, "continuing the stored mirror");
        self.feed = catalog.mirror_feed(stored);
        self.current = Some(OpenMirror { directory, writer });
        self.directories.set_mirrored(Some(point.revision));
        Ok(())
    }

    async fn start_scan(&mut self, history: &History) -> Result<(), String> {
        let directory = self.prepare_directory(history).await?;
        let created = directory.on_disk(MirrorWriter::create).await;
        let writer = created.map_err(|error| write_error(directory, &error))?;
        self.new = Some(OpenMirror { directory, writer });
        self.feed.start_scan();
        Ok(())
    }

    /// Returns the directory for the mirror, whose old mirror may then be overwritten.
    async fn prepare_directory(&self, history: &History) -> Result<&'a OpenDirectory, String> {
        // We prefer a writable directory, but write the mirror even if all are low on space. That is when operators add
        // bookies, and a restore must know those bookies.
        let directory = self.directories.open_directories().min_by_key(|it| it.is_read_only());
        let directory = directory.ok_or("no data directory is usable")?;
        // If the old mirror has changes that a restore has lost, it is set aside before we replace it.
        let followed = self.directories.follow_restore(history, directory.path()).await;
        followed.map_err(|error| write_error(directory, &error))?;
        Ok(directory)
    }

    /// Handles the next event of the feed. Breaks if a new feed must begin.
    async fn step(&mut self) -> Result<ControlFlow<()>, String> {
        // We let changes accumulate, unless someone waits for the mirror.
        let pause = async {
            let _ = timeout_at(self.next_write_at, self.directories.mirror_awaited()).await;
        };
        let event = self.feed.next(pause).await.map_err(|error| error.to_string())?;
        let is_connected = !matches!(event, MirrorEvent::Interrupted | MirrorEvent::Ended(_));
        if !is_connected {
            self.directories.set_mirror_current(false);
        }

        // We verify the history for every event, because the watch may have reconnected to a rolled-back or restored
        // metastore. Only an outage is retried here: after a rollback, this batch must not be written.
        let history = verify(self.check, Error::is_metastore_unavailable).await?;
        let was_restored = history.point().first_ledger != self.begun_at.first_ledger;
        if was_restored {
            return Ok(ControlFlow::Break(()));
        }

        match event {
            MirrorEvent::Interrupted | MirrorEvent::Progress => {}
            MirrorEvent::Ended(error) => {
                tracing::info!(%error, "the mirror has missed changes, scanning the catalog again");
                return Ok(ControlFlow::Break(()));
            }
            MirrorEvent::Connected => {
                // The feed may be ahead of what the check has seen, by changes that are not mirrored. If a rollback has
                // undone only those, the watch would skip the changes that now have their revisions.
                if !history.includes(self.feed.point()) {
                    return Ok(ControlFlow::Break(()));
                }
            }
            MirrorEvent::Page(batch) => self.append_to_new(batch).await?,
            MirrorEvent::Changes(batch) => {
                self.append_to_current(batch.clone()).await?;
                self.append_to_new(batch).await?;
                self.next_write_at = Instant::now() + WRITE_INTERVAL;
            }
            MirrorEvent::ScanComplete(batch) => {
                let replaced = self.current.take();
                self.current = self.new.take();
                self.append_to_current(batch).await?;
                if let Some(OpenMirror { directory, writer }) = replaced {
                    // Closing the replaced file frees its blocks, which may take a while.
                    directory.on_disk(move |_| drop(writer)).await;
                }
            }
        }

        if is_connected && self.current.is_some() {
            self.lag = MirrorLag::measure(self.lag, self.feed.point().revision, history.revision);
            self.feed.report_progress_at(self.lag.map(|_| Instant::now() + LAG_INTERVAL));
            // A mirror that was continued is as old as the outage of the bookie, which the lag does not show.
            let has_caught_up = self.feed.point().revision >= self.begun_at.revision;
            let is_lagging = self.lag.is_some_and(MirrorLag::is_excessive);
            self.directories.set_mirror_current(has_caught_up && !is_lagging);
        }

        let is_bloated = self.current.as_ref().is_some_and(|file| file.writer.is_bloated());
        if is_bloated && self.new.is_none() {
            self.start_scan(&history).await?;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Appends the feed's latest batch to the current file, if there is one, and publishes its revision.
    async fn append_to_current(&mut self, batch: MirrorBatch) -> Result<(), String> {
        let Some(file) = self.current.take() else { return Ok(()) };
        let point = self.feed.point();
        assert_eq!(batch.revision, point.revision, "the batch is the feed's latest");
        self.current = Some(file.append(batch).await?);
        self.check.on_mirrored(point);
        self.directories.set_mirrored(Some(point.revision));
        Ok(())
    }

    /// Appends a batch to the new file, if there is one. The revision 0 says that the file is not consistent yet.
    async fn append_to_new(&mut self, batch: MirrorBatch) -> Result<(), String> {
        let Some(file) = self.new.take() else { return Ok(()) };
        self.new = Some(file.append(MirrorBatch { revision: 0, ..batch }).await?);
        Ok(())
    }
}

impl OpenMirror<'_> {
    async fn append(self, batch: MirrorBatch) -> Result<Self, String> {
        let Self { directory, mut writer } = self;
        let appended = directory.on_disk(move |_| writer.append(&batch).map(|()| writer)).await;
        let writer = appended.map_err(|error| write_error(directory, &error))?;
        Ok(Self { directory, writer })
    }
}

/// Returns whether the changes after a mirror's revision bring it to the metastore's state.
///
/// A restore replaces keys without any change. A rollback gives the revisions that it has undone to other changes, which
/// only the eras reveal.
fn can_continue(mirrored: HistoryPoint, history: &History) -> bool {
    let was_restored = mirrored.first_ledger != history.point().first_ledger;
    let has_known_era = mirrored.era.is_some_and(|era| history.has_era(era));
    !was_restored && has_known_era && history.includes(mirrored)
}

fn write_error(directory: &OpenDirectory, error: &io::Error) -> String {
    format!("cannot write to {}: {error}", directory.path().display())
}

/// Checks the metastore's history, and repeats that after some errors.
async fn verify(check: &HistoryCheck, is_retried: fn(&Error) -> bool) -> Result<History, String> {
    let mut backoff = Backoff::from_millis(50, 1000);
    loop {
        match check.verify().await {
            Err(error) if is_retried(&error) => backoff.wait().await,
            verified => return verified.map_err(|error| error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use inkfast_catalog::Key;
    use inkfast_catalog::mirror::Snapshot;
    use inkfast_disk::{Executor, MemoryDisk};
    use inkfast_metastore::state::RECENT_BYTES_MAX;
    use inkfast_metastore::{MemoryMetastore, Metastore, Transaction, VALUE_BYTES_MAX};
    use prost::Message;
    use uuid::Uuid;

    use super::*;
    use crate::directories::mirror_file::MirrorReader;
    use crate::directories::ownership::Directory;
    use crate::journal;
    use crate::memory_budget::MIN_BYTES;
    use crate::store::no_ledger_ids;

    /// Returns the revision and the number of keys that a recovery would read.
    fn recoverable(disk: &MemoryDisk) -> (u64, usize) {
        let (_, mut reader) = MirrorReader::open(disk, None).unwrap();
        let mut snapshot = Snapshot::default();
        while let Some((_, batch)) = reader.next() {
            snapshot.apply(MirrorBatch::decode(batch).unwrap());
        }
        (snapshot.revision, snapshot.keys.len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_mirror_is_current_during_a_rewrite_but_not_if_it_lags_or_misses_changes() {
        let disk = MemoryDisk::new();
        journal::create(&disk, Uuid::nil()).unwrap();
        let directory = Directory { path: "d".into(), disk: Arc::new(disk.clone()) };
        let usable = vec![(directory, Uuid::nil())];
        let executor = Executor::Inline;
        let opened =
            LedgerDirectories::open(usable, vec![], None, MIN_BYTES, executor, no_ledger_ids());
        let directories = opened.await.unwrap().directories;
        let store = Arc::new(MemoryMetastore::new());
        let check = HistoryCheck::load(store.clone(), Vec::new(), executor).await;
        let put = async |log: &str, bytes: usize| {
            let write = Transaction::new().put(Key::Log(log.into()), vec![0; bytes]);
            store.commit(write).await.unwrap().get()
        };

        let first_revision = put("unchanged", 1).await;
        let may_delete = || directories.until_mirrored(first_revision).now_or_never().is_some();
        let catalog = Catalog::new(store.clone());
        assert!(!may_delete(), "a deletion does not wait for the mirror's start");
        // An attempt has failed.
        directories.set_mirrored(None);
        let mut mirror =
            Mirror::start(&catalog, &check, &directories, Stored::Continue).await.unwrap();
        while mirror.new.is_some() {
            assert!(!directories.has_mirror());
            assert!(!may_delete(), "a deletion does not wait for the scan");
            assert!(mirror.step().await.unwrap().is_continue());
        }
        assert!(may_delete());
        while mirror.new.is_none() {
            put("busy", VALUE_BYTES_MAX).await;
            assert!(mirror.step().await.unwrap().is_continue());
        }

        let revision = put("during the rewrite", 1).await;
        while mirror.new.is_some() {
            assert!(mirror.step().await.unwrap().is_continue());
            assert_eq!(recoverable(&disk), (revision, 3));
            assert!(directories.has_mirror());
        }

        // Each of these changes fills a response. The last one is not mirrored, and so causes no event.
        put("busy", VALUE_BYTES_MAX).await;
        let revision = put("busy", VALUE_BYTES_MAX).await;
        store.commit(Transaction::new().put("other", vec![0; VALUE_BYTES_MAX])).await.unwrap();
        assert!(mirror.step().await.unwrap().is_continue());
        assert!(directories.has_mirror());
        tokio::time::advance(2 * lag::LAG_MAX).await;
        assert!(mirror.step().await.unwrap().is_continue());
        assert!(!directories.has_mirror());
        let deadline = Instant::now() + lag::LAG_MAX;
        while !directories.has_mirror() || mirror.new.is_some() {
            assert!(timeout_at(deadline, mirror.step()).await.unwrap().unwrap().is_continue());
        }
        let (caught_up, _) = recoverable(&disk);
        assert!(caught_up >= revision);

        for _ in 0..=RECENT_BYTES_MAX / VALUE_BYTES_MAX {
            put("busy", VALUE_BYTES_MAX).await;
        }
        assert!(mirror.step().await.unwrap().is_break());
        assert!(!directories.has_mirror());
        assert_eq!(recoverable(&disk), (caught_up, 3));
    }
}
