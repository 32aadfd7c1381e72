//! Reads what a [mirror](crate::mirror) is made of: all changes of the catalog, and scans beside them.
//!
//! One watch runs for as long as the feed, also during a scan. So a scan may take any time, and the previous mirror
//! gets every change until the new one is complete.

use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;

use futures::future::maybe_done;
use inkfast_metastore::{Change, Error as StoreError, KeyValue, Page, Scan, Version, Watch};
use inkfast_wire::Backoff;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, sleep};

use crate::history::{History, HistoryPoint, with_start};
use crate::mirror::{MirrorBatch, SKIPPED, mirrored_prefixes};
use crate::proto::MirrorRow;
use crate::{Catalog, CatalogError, Key, METASTORE_BACKOFF};

/// How often we ask how far the watch has got, if that matters. Some revisions change no key, and so wake nobody.
const PROGRESS_POLL: Duration = Duration::from_secs(1);
/// The backoff after a page has failed.
const PAGE_BACKOFF: Backoff = Backoff::from_millis(200, 5000);
/// If two successive responses of the watch have this size together, more changes may be waiting. The metastore ends a
/// response before the revision that would take it beyond 64 KiB, so a single one may be small despite a backlog.
const BACKLOG_BYTES: usize = 48 << 10;

/// What a [`MirrorFeed`] reports.
#[derive(Debug)]
pub enum MirrorEvent {
    /// The watch has opened, at first or after an interruption. The caller must check that the metastore's history
    /// includes the feed's [point](MirrorFeed::point).
    Connected,
    /// The metastore is unavailable. The feed will resume where it has stopped.
    Interrupted,
    /// The next changes, with their revision. A mirror whose scan is not complete must store them without it.
    Changes(MirrorBatch),
    /// A page of the scan, without a revision.
    Page(MirrorBatch),
    /// The pages and the changes since the start of the scan add up to the catalog. The batch has no keys.
    ScanComplete(MirrorBatch),
    /// The time of [`report_progress_at`](MirrorFeed::report_progress_at) has come. The feed's point may have passed
    /// changes that are not mirrored.
    Progress,
    /// The watch cannot continue, so a new feed and a new mirror must begin.
    Ended(CatalogError),
}

/// Produces the batches of successive mirrors.
pub struct MirrorFeed {
    catalog: Catalog,
    /// None before the watch has opened, and after an interruption.
    watch: Option<Watch>,
    /// The history at the revision up to which all changes were returned.
    followed: History,
    /// The sizes of the last two responses of the watch, including the keys that are not mirrored.
    response_bytes: [usize; 2],
    scan: Option<RunningScan>,
    progress_due_at: Option<Instant>,
}

/// A scan that is not complete yet.
struct RunningScan {
    /// The request for the next page; none after the last one.
    next_page: Option<Scan>,
    /// The read of that page, once it has begun. It is a task, so that it does not occupy a slot for requests while the
    /// caller makes its own.
    read: JoinSet<Result<Page, StoreError>>,
    /// The keys whose changes were returned since that read began.
    changed_keys: BTreeSet<String>,
    /// The highest revision of a page.
    revision: u64,
    backoff: Backoff,
    has_failed: bool,
}

impl Catalog {
    /// Returns a feed of the catalog's changes. The feed begins after the revision of `history`, which is that of the
    /// metastore or of a stored mirror.
    pub fn mirror_feed(&self, history: History) -> MirrorFeed {
        MirrorFeed {
            catalog: self.clone(),
            watch: None,
            followed: history,
            response_bytes: [0, 0],
            scan: None,
            progress_due_at: None,
        }
    }
}

impl MirrorFeed {
    /// Starts the scan for a new mirror, which needs every batch from now on.
    pub fn start_scan(&mut self) {
        assert!(self.scan.is_none(), "the previous scan is complete");
        self.scan = Some(RunningScan {
            next_page: Some(Scan::new("")),
            read: JoinSet::new(),
            changed_keys: BTreeSet::new(),
            revision: 0,
            backoff: PAGE_BACKOFF,
            has_failed: false,
        });
    }

    /// Returns the state up to which all changes were returned.
    pub fn point(&self) -> HistoryPoint {
        self.followed.point()
    }

    /// Asks for one [`MirrorEvent::Progress`] at about this time. `None` cancels that.
    pub const fn report_progress_at(&mut self, time: Option<Instant>) {
        self.progress_due_at = time;
    }

    /// Waits for the next event. Lets changes accumulate until `pause` ends, unless the feed is behind.
    pub async fn next(
        &mut self,
        pause: impl Future<Output = ()>,
    ) -> Result<MirrorEvent, CatalogError> {
        let mut pause = pin!(maybe_done(pause));
        loop {
            let Some(watch) = &mut self.watch else { return Ok(self.connect().await) };
            self.followed.revision = watch.seen().get();

            // A page of revision 120 is ahead of changes that end at 100. They agree once the changes reach 120.
            let finished_scan = self.scan.as_ref().filter(|scan| scan.next_page.is_none());
            if finished_scan.is_some_and(|scan| scan.revision <= self.followed.revision) {
                self.scan = None;
                let batch = MirrorBatch::end_of_scan(self.followed.revision);
                return Ok(MirrorEvent::ScanComplete(batch));
            }

            if self.progress_due_at.is_some_and(|time| time <= Instant::now()) {
                self.progress_due_at = None;
                return Ok(MirrorEvent::Progress);
            }

            let is_catching_up = finished_scan.is_some();
            let needs_progress = is_catching_up || self.progress_due_at.is_some();
            let has_backlog = self.response_bytes.iter().sum::<usize>() >= BACKLOG_BYTES;
            let next_changes = async {
                if !is_catching_up && !has_backlog {
                    pause.as_mut().await;
                }
                watch.next().await
            };
            let next_page = async {
                match &mut self.scan {
                    Some(scan) => scan.read_page(&self.catalog).await,
                    None => pending().await,
                }
            };

            // Pages cannot starve the changes, because the read of a page begins only here.
            let response = tokio::select! {
                biased;
                page = next_page => return Ok(MirrorEvent::Page(page?)),
                response = next_changes => response,
                () = sleep(PROGRESS_POLL), if needs_progress => continue,
            };
            self.followed.revision = watch.seen().get();
            match response {
                Ok(changes) => {
                    if let Some(batch) = self.on_changes(changes) {
                        return Ok(MirrorEvent::Changes(batch));
                    }
                }
                Err(error) => return Ok(self.on_watch_failure(error).await),
            }
        }
    }

    async fn connect(&mut self) -> MirrorEvent {
        // The empty prefix covers all keys with one watch, so that no transaction is split.
        match self.catalog.store.watch("", Version::new(self.followed.revision)).await {
            Ok(watch) => {
                self.watch = Some(watch);
                MirrorEvent::Connected
            }
            Err(error) => self.on_watch_failure(error).await,
        }
    }

    async fn on_watch_failure(&mut self, error: StoreError) -> MirrorEvent {
        self.watch = None;
        let error = CatalogError::from(error);
        if !error.is_metastore_unavailable() {
            return MirrorEvent::Ended(error);
        }
        let mut backoff = METASTORE_BACKOFF;
        backoff.wait().await;
        MirrorEvent::Interrupted
    }

    /// Returns the batch for a response of the watch; none if it has no mirrored key.
    fn on_changes(&mut self, changes: Vec<Change>) -> Option<MirrorBatch> {
        let [_, previous_bytes] = self.response_bytes;
        self.response_bytes = [previous_bytes, changes.iter().map(Change::bytes).sum()];

        let revision = changes.last()?.revision.get();
        let rows: Vec<_> = changes.into_iter().filter_map(|it| row(it.key, it.now)).collect();
        if rows.is_empty() {
            return None;
        }
        if let Some(scan) = &mut self.scan
            && !scan.read.is_empty()
        {
            scan.changed_keys.extend(rows.iter().map(|row| row.key.clone()));
        }
        let batch = MirrorBatch::new(revision, rows);
        batch.advance(&mut self.followed);
        Some(batch)
    }
}

impl RunningScan {
    /// Reads the next page, and repeats that while the metastore is unavailable. Never returns after the last page.
    /// This method is cancel safe.
    async fn read_page(&mut self, catalog: &Catalog) -> Result<MirrorBatch, CatalogError> {
        loop {
            let Some(request) = &self.next_page else { return pending().await };
            if self.read.is_empty() {
                // The page will be at least as new as all changes so far.
                self.changed_keys.clear();
                let store = catalog.store.clone();
                let request = request.clone();
                let delay = if self.has_failed { Some(self.backoff.next_delay()) } else { None };
                self.read.spawn(async move {
                    if let Some(delay) = delay {
                        sleep(delay).await;
                    }
                    store.scan(request).await
                });
            }

            let joined = self.read.join_next().await.expect("a read has begun");
            let outcome = joined.map_err(|error| CatalogError::Invalid(error.to_string()))?;
            self.has_failed = outcome.is_err();
            match outcome.map_err(CatalogError::from) {
                Ok(page) => return Ok(self.on_page(page)),
                Err(error) if error.is_metastore_unavailable() => {
                    tracing::debug!(%error, "cannot read a page for the mirror, retrying");
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Moves the scan past a page, and returns its batch.
    ///
    /// Changes may overtake a page. Suppose that a page is read at revision 100, one of its keys is deleted at 101, and
    /// that change arrives first. The page would bring the key back. So we omit the keys that have changed during the
    /// read: the mirror has them from the watch, which also reports all their later changes.
    fn on_page(&mut self, page: Page) -> MirrorBatch {
        self.backoff.reset();
        self.revision = self.revision.max(page.revision.get());
        self.next_page = match page.entries.last() {
            Some(last) if page.more => page_after(&last.key),
            _ => None,
        };

        let mut rows = Vec::new();
        for entry in page.entries {
            if !self.changed_keys.contains(&entry.key) {
                rows.extend(row(entry.key.clone(), Some(entry)));
            }
        }
        MirrorBatch::new(0, rows)
    }
}

/// Returns the request for the mirrored keys after a key; none if there can be none. It jumps over the skipped kinds
/// and over the keys of other programs, which may grow faster than a scan reads them.
fn page_after(last_key: &str) -> Option<Scan> {
    let unfinished =
        mirrored_prefixes().filter(|prefix| last_key.starts_with(prefix) || *prefix > last_key);
    let next_prefix = unfinished.min()?;
    // A prefix may be a whole key, so the page must begin just before it.
    let before_prefix = &next_prefix[..next_prefix.len() - 1];
    Some(Scan { after: Some(last_key.max(before_prefix).to_owned()), ..Scan::new("") })
}

/// Returns the row of a key; none if the key is not mirrored. `now` is none for a deletion.
fn row(key: String, now: Option<KeyValue>) -> Option<MirrorRow> {
    // Most keys are skipped, and need not be parsed.
    let is_skipped = SKIPPED.iter().any(|kind| key.starts_with(kind.prefix()));
    if is_skipped || Key::parse(&key).is_none() {
        return None;
    }
    Some(MirrorRow { key, value: now.map(|entry| with_start(entry).value) })
}

#[cfg(test)]
mod tests;
