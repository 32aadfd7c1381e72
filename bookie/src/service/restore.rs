//! The requests of a recovery of the metastore. Only admins may make them.

use std::cmp::max_by_key;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast_catalog::history::HistoryPoint;
use inkfast_disk::Disk;
use inkfast_protocol::messages::{Inspect, Inspection, ReadMirror, Survey, SurveyResult, kind};
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal};
use inkfast_wire::{Endpoint, FRAME_HEADER_BYTES, Frame, FrameBatch, Stream};
use tokio::time::timeout;

use super::{BookieService, Served, bad_request, decode};
use crate::directories::LedgerStore;
use crate::directories::mirror_file::{MirrorReader, list_set_aside, point};
use crate::directories::numbers::{FORGOTTEN_AT, REFUSED_ROLLBACK};
use crate::directories::open_directory::OpenDirectory;

/// How long the metastore may take to show that it is running.
const METASTORE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most entries that one response lists.
const LISTED_MAX: usize = 1 << 16;
/// How much of a mirror is read and sent in one step. A large mirror may have millions of small batches.
const MIRROR_STEP_BYTES: usize = 64 << 10;

impl BookieService {
    /// Reports what a recovery can get from this bookie. With `fence_below`, first fences the writers of all lower
    /// ledgers. Without it, checks whether the bookie still reaches a metastore.
    pub(super) async fn survey(&self, request: &Frame) -> Result<SurveyResult, Refusal> {
        let Survey { fence_below } = decode(request)?;
        let mut has_metastore = false;
        if let Some(first) = fence_below.and_then(LedgerId::new) {
            tracing::warn!(%first, "fencing all writers for a recovery of the metastore");
            // `first` is the generation of the recovered metastore. We refuse members of older generations from here on,
            // because they could accept changes that the recovered metastore lacks.
            if let Some(endpoint) = &self.metastore {
                endpoint.learn_generation(first.get());
            }
            for directory in self.directories.open_directories() {
                directory.remember_generation(first.get()).await;
            }
            self.directories.fence_writers_below(first).await?;
        } else if let Some(catalog) = self.access.catalog() {
            // The value does not matter: any successful read shows that a metastore is running.
            let read = timeout(METASTORE_TIMEOUT, catalog.first_ledger_since_restore());
            has_metastore = matches!(read.await, Ok(Ok(_)));
        }
        let mut result = SurveyResult {
            has_metastore,
            is_complete: !self.is_rolled_back && self.directories.has_all_entries().await,
            generation: self.metastore.as_ref().map_or(0, Endpoint::newest_generation),
            ..SurveyResult::default()
        };

        let mut newest_mirror = HistoryPoint::default();
        // This is the revision that the bookie had seen when it refused a rolled-back metastore, or 0 if it never has.
        let mut refused_at_revision = 0;
        for directory in self.directories.open_directories() {
            let read = |disk: Arc<dyn Disk>| {
                (point(&*disk), REFUSED_ROLLBACK.read(&*disk), list_set_aside(&*disk))
            };
            let (mirror_point, revision_at_refusal, set_aside) = directory.on_disk(read).await;
            newest_mirror =
                max_by_key(newest_mirror, mirror_point.unwrap_or_default(), |point| point.revision);
            refused_at_revision = refused_at_revision.max(revision_at_refusal);
            result
                .set_aside
                .extend(set_aside.map_err(|error| Refusal::Unknown(error.to_string()))?);

            let journal = directory.journal().to_string();
            result.durable_batches.insert(journal, directory.store.durable_batch());
        }

        // `first_ledger` is the number at which the last restore continued. A refusal from before it no longer counts.
        result.has_refused_rollback = refused_at_revision > newest_mirror.first_ledger;
        // A tombstone is forgotten only when the mirror has its deletion. If that mirror is lost, a recovery from an older
        // backup would take the deleted ledger for one that has never had an entry here.
        if newest_mirror.revision < self.directories.highest(FORGOTTEN_AT).await {
            result.is_complete = false;
        }
        result.mirror_revision = newest_mirror.revision;
        result.mirror_era = newest_mirror.era;
        result.mirror_first_ledger = newest_mirror.first_ledger;
        Ok(result)
    }

    /// Lists a ledger's entries beginning at `from`, and returns its length through the entry `measure`, each only if
    /// requested.
    pub(super) async fn inspect(&self, request: &Frame) -> Result<Inspection, Refusal> {
        let Inspect { ledger, from, measure } = decode(request)?;
        let ledger =
            LedgerId::new(ledger).ok_or_else(|| bad_request("the ledger id is too large"))?;
        let store = self.directories.find_by_id(ledger).await?;

        let mut inspection = Inspection::default();
        if let Some(from) = from {
            inspection.entries =
                store.indexed_entries(ledger, EntryId::new(from), LISTED_MAX).await?;
        }
        if let Some(measured_entry) = measure {
            inspection.length =
                length_through(&store, ledger, EntryId::new(measured_entry).min(EntryId::MAX))
                    .await?;
        }
        Ok(inspection)
    }

    /// Sends the newest mirror batch by batch, or nothing if there is none.
    ///
    /// If the request names a mirror that was set aside, sends that one instead.
    pub(super) async fn send_mirror(&self, request: &Frame, mut stream: Stream) -> Served {
        let ReadMirror { set_aside } = request.decode()?;
        if let Some((_, mut reader, directory)) = self.newest_mirror(set_aside).await {
            loop {
                // The reader moves to the disk's executor for each step, and comes back with the batches.
                let batches;
                (batches, reader) =
                    directory.on_disk(move |_| (next_batches(&mut reader), reader)).await;
                if batches.is_empty() {
                    break;
                }

                let mut frames = FrameBatch::default();
                for batch in &batches {
                    frames.push(kind::MIRROR_BATCH, batch);
                }
                stream.sender.send_response(frames.take()).await?;
            }
        }
        stream.sender.finish();
        Ok(())
    }

    /// Opens the mirror with the highest revision among the directories, and returns that revision too. `set_aside`
    /// selects a mirror that was set aside instead of the current one.
    async fn newest_mirror(
        &self,
        set_aside: Option<u64>,
    ) -> Option<(u64, MirrorReader, &OpenDirectory)> {
        let mut mirrors = Vec::new();
        for directory in self.directories.open_directories() {
            let opened = directory.on_disk(move |disk| MirrorReader::open(&*disk, set_aside)).await;
            // We skip a directory that has no such mirror, or cannot open it.
            if let Some((revision, reader)) = opened {
                mirrors.push((revision, reader, directory));
            }
        }
        mirrors.into_iter().max_by_key(|(revision, ..)| *revision)
    }
}

/// Reads the batches of one step; none at the end of the mirror.
fn next_batches(reader: &mut MirrorReader) -> Vec<Bytes> {
    let mut batches = Vec::new();
    let mut bytes = 0;
    while bytes < MIRROR_STEP_BYTES
        && let Some((_, batch)) = reader.next()
    {
        bytes += FRAME_HEADER_BYTES + batch.len();
        batches.push(batch);
    }
    batches
}

/// Returns the total payload size of a ledger up to and including an entry; none if that is unreadable.
async fn length_through(
    store: &LedgerStore,
    ledger: LedgerId,
    entry: EntryId,
) -> Result<Option<u64>, Refusal> {
    let located = store.locate(ledger, vec![entry]).await?;
    let Some(Ok(frame)) = store.read(ledger, located).await.pop() else { return Ok(None) };

    // The store leaves room for a frame header before the entry.
    let encoded = Bytes::from(frame).slice(FRAME_HEADER_BYTES..);
    let Ok(entry) = Entry::decode(encoded) else { return Ok(None) };
    // The header's `length` is that of the ledger so far, not that of the entry.
    Ok(Some(entry.header().length))
}

#[cfg(test)]
mod tests {
    use inkfast_catalog::mirror::MirrorBatch;
    use inkfast_disk::{Executor, MemoryDisk};
    use inkfast_protocol::EntryHeader;
    use inkfast_protocol::gate::AddSource;
    use tokio::sync::mpsc;
    use uuid::Uuid;

    use super::*;
    use crate::directories::LedgerDirectories;
    use crate::directories::mirror_file::MirrorWriter;
    use crate::directories::ownership::Directory;
    use crate::journal;
    use crate::memory_budget::MIN_BYTES;
    use crate::service::access::LedgerAccess;
    use crate::store::{AddRequest, no_ledger_ids};

    async fn bookie(disk: &MemoryDisk) -> BookieService {
        journal::create(disk, Uuid::nil()).unwrap();
        let usable =
            vec![(Directory { path: "d".into(), disk: Arc::new(disk.clone()) }, Uuid::nil())];
        let opened = LedgerDirectories::open(
            usable,
            vec![],
            None,
            MIN_BYTES,
            Executor::Threads,
            no_ledger_ids(),
        );
        BookieService::new(opened.await.unwrap().directories, LedgerAccess::default())
    }

    #[tokio::test]
    async fn a_bookie_is_incomplete_if_its_mirror_lacks_the_deletions_that_it_has_forgotten() {
        let disk = MemoryDisk::new();
        let bookie = bookie(&disk).await;
        for directory in bookie.directories.open_directories() {
            assert!(directory.set_incarnation(1, Uuid::nil()).await);
        }
        let request = Frame::message(kind::SURVEY, &Survey { fence_below: None });
        assert!(bookie.survey(&request).await.unwrap().is_complete);

        FORGOTTEN_AT.raise(&disk, 7).unwrap();
        assert!(!bookie.survey(&request).await.unwrap().is_complete);
        let mut mirror = MirrorWriter::create(Arc::new(disk)).unwrap();
        for (revision, is_complete) in [(6, false), (7, true)] {
            mirror.append(&MirrorBatch::end_of_scan(revision)).unwrap();
            assert_eq!(bookie.survey(&request).await.unwrap().is_complete, is_complete);
        }
    }

    #[tokio::test]
    async fn a_fence_that_is_not_drained_is_refused() {
        let disk = MemoryDisk::new();
        let bookie = bookie(&disk).await;
        let journal_file =
            disk.list().unwrap().into_iter().filter(|it| it.starts_with("log-")).max();
        let hanging = disk.hang_syncs(&journal_file.unwrap());
        let (ledger, entry) = (LedgerId::new(7).unwrap(), EntryId::FIRST);
        let header =
            EntryHeader { ledger, entry, last_add_confirmed: None, length: 0, written_at_ms: 0 };
        let add = AddRequest::first(
            &Arc::new(AddSource::Replica {
                id: inkfast_protocol::WriterId(Uuid::from_u128(1)),
                fragment: Bytes::new(),
            }),
            Entry::encode(header, b""),
        );
        let (outcomes, _received) = mpsc::unbounded_channel();
        bookie.directories.store(0).add(&mut vec![add], &outcomes).await.unwrap();

        let request = Frame::message(kind::SURVEY, &Survey { fence_below: Some(8) });
        for _ in 0..2 {
            assert!(bookie.survey(&request).await.is_err());
        }
        drop(hanging);
        assert!(bookie.survey(&request).await.is_ok());
    }
}
