//! Reads a range of records from the objects of a log and of its origins, one [window](crate::listing) at a time.
//!
//! A *part* is a range of positions in one object. A *branch* chooses one history where two epochs have records at the
//! same positions.
//!
//! An *obstacle* is the error at which a read must stop, such as a hole in the archive. A *refusal* is a permanent
//! error of the bucket.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::vec;

use futures::future::{BoxFuture, FutureExt, ok};
use futures::stream::{self, StreamExt};
use inkfast::internal::{Batches, Branch, LogIdentity, Origin};
use inkfast::{ArchiveSource, Error, Record};
use tokio::task::JoinSet;

use crate::Archive;
use crate::index::{Index, Part, Plan, is_gap};
use crate::lineage::{Lineage, Origins, RefusedOrigins, Source};
use crate::listing::FolderListing;
use crate::names::ObjectName;
use crate::object::ObjectRecords;

/// How many objects are fetched ahead of the one that is being read.
const FETCHES_MAX: usize = 2;
const BATCH_RECORDS_MAX: usize = 1024;

/// The task that fetches one object. The inner error says why the object is unusable.
type Fetch = JoinSet<Result<Result<ObjectRecords, Error>, Error>>;

/// A read in progress.
struct Reader {
    archive: Archive,
    /// The log itself, as if it were its own origin, and then the origins that are known.
    folders: Vec<Folder>,
    /// The future that finds the log's origins, or `None` once it has run.
    origins: Option<BoxFuture<'static, Result<Origins, Error>>>,
    refused: Option<RefusedOrigins>,
    /// The positions that follow the parts.
    rest: Range<u64>,
    /// What is left of the current object.
    records: Box<dyn Iterator<Item = Record> + Send>,
    fetches: VecDeque<(Part, Fetch)>,
    /// The planned parts that are not being fetched yet.
    parts: vec::IntoIter<Part>,
    unusable: Vec<(ObjectName, Error)>,
}

/// The folder of the log, or of one of its origins.
struct Folder {
    origin: Origin,
    /// The listing, or `None` until the read needs the folder.
    listing: Option<FolderListing>,
}

impl ArchiveSource for Archive {
    fn read(
        &self,
        log: LogIdentity,
        origin: BoxFuture<'static, Result<Option<Origin>, Error>>,
        positions: Range<u64>,
    ) -> Batches {
        let archive = self.clone();
        let descendant = log.clone();
        // This future runs only if the log's own folder lacks a record.
        let origins =
            async move { Lineage::origins_of(&archive, &descendant, origin.await?).await };
        Reader::start(self, log, None, origins.boxed(), positions)
    }
}

impl Source {
    /// Yields every record of a range, or an error.
    pub fn read(&self, archive: &Archive, positions: Range<u64>) -> Batches {
        let Self { log, branch, origins } = self.clone();
        Reader::start(archive, log, branch, ok(origins).boxed(), positions)
    }
}

impl Reader {
    /// Returns the stream of the records at `positions`. It sends no request until it is polled.
    fn start(
        archive: &Archive,
        log: LogIdentity,
        branch: Option<Branch>,
        origins: BoxFuture<'static, Result<Origins, Error>>,
        positions: Range<u64>,
    ) -> Batches {
        let reader = Self {
            archive: archive.clone(),
            // The log itself is searched first, like an origin that shares all positions.
            folders: vec![Folder { origin: Origin { log, end: u64::MAX, branch }, listing: None }],
            origins: Some(origins),
            refused: None,
            rest: positions,
            records: Box::new(std::iter::empty()),
            fetches: VecDeque::new(),
            parts: Vec::new().into_iter(),
            unusable: Vec::new(),
        };
        let next_batch =
            |mut reader: Self| async { Ok(reader.next().await?.map(|batch| (batch, reader))) };
        stream::try_unfold(reader, next_batch).boxed()
    }

    /// Returns the next batch of records, or `None` at the end of the range. Takes the next object once the current one
    /// is used up, and plans more objects once none is left.
    async fn next(&mut self) -> Result<Option<Vec<Record>>, Error> {
        loop {
            let batch: Vec<_> = self.records.by_ref().take(BATCH_RECORDS_MAX).collect();
            if !batch.is_empty() {
                return Ok(Some(batch));
            }

            self.fetch_ahead();
            let Some((Part { object, positions, .. }, mut fetch)) = self.fetches.pop_front() else {
                if self.rest.is_empty() {
                    return Ok(None);
                }
                self.plan().await?;
                continue;
            };

            let Some(Ok(fetched)) = fetch.join_next().await else {
                return Err(Error::RuntimeEnded { begun: true });
            };
            // The outer error is a failed request, and ends the read. The inner error concerns only this object.
            match fetched? {
                Ok(records) => {
                    self.records = Box::new(
                        records.filter(move |record| positions.contains(&record.position)),
                    );
                    self.fetch_ahead();
                }
                // Plan again without the unusable object, because another object may have the same records.
                Err(error) => {
                    self.unusable.push((object, error));
                    self.rest.start = positions.start;
                    self.parts = Vec::new().into_iter();
                    self.fetches.clear();
                }
            }
        }
    }

    /// Chooses the next parts. Fails if the next position cannot be read.
    async fn plan(&mut self) -> Result<(), Error> {
        let next_position = self.rest.start;
        let (index, complete_end) = self.window().await?;
        let Plan { parts, end, obstacle } =
            index.plan(next_position..self.rest.end.min(complete_end));

        // An obstacle, such as a hole, is reported only once the records before it have been read.
        if let Some(obstacle) = obstacle
            && parts.is_empty()
        {
            // If an unusable object covers the position, return its error. The records are not known to be lost.
            for (object, error) in mem::take(&mut self.unusable) {
                if (object.first..object.end).contains(&next_position) {
                    return Err(error);
                }
            }
            return Err(self.refusal_behind(&obstacle).unwrap_or(obstacle));
        }

        self.parts = parts.into_iter();
        self.rest.start = end;
        Ok(())
    }

    /// Returns the bucket's refusal if that may be why the next record was not found. Programs skip records after
    /// `Trimmed` and `Lost`, so a refusal must not look like one of those.
    fn refusal_behind(&self, obstacle: &Error) -> Option<Error> {
        let RefusedOrigins { end, refusal } = self.refused.as_ref()?;
        let position = self.rest.start;
        if position >= *end {
            return None;
        }
        let (log, next_found) = match obstacle {
            Error::Trimmed { log, first } => (log, *first),
            // No origin fills a gap of the log itself.
            Error::Lost { log, from, to } if !is_gap(&(*from..*to)) => (log, *to),
            _ => return None,
        };
        Some(Error::Invalid(format!(
            "cannot look for the records of log {log} from position {position} and before {} in its origin: {refusal}",
            next_found.min(*end)
        )))
    }

    /// Lists the objects around the next position: in the log's folder, and then in its origins until one has the
    /// record. Returns their index, and the position up to which that index is complete.
    async fn window(&mut self) -> Result<(Index, u64), Error> {
        let position = self.rest.start;
        let log = self.folders[0].origin.log.clone();
        let mut combined = Index::new(log, Vec::new(), Vec::new());
        let mut complete_end = u64::MAX;
        let mut branch = None;

        // Depth 0 is the log's own folder, 1 that of its origin, and so on.
        for depth in 0.. {
            // Look for the origins only once the log's own folder has turned out to lack the record.
            if depth > 0
                && let Some(find_origins) = self.origins.take()
            {
                let origins = find_origins.await?;
                self.refused = origins.refused;
                for origin in origins.listed {
                    self.folders.push(Folder { origin, listing: None });
                }
            }
            let Some(Folder { origin, listing }) = self.folders.get_mut(depth) else { break };

            // An origin that ends at or before `position` cannot have the record. It is still listed if no earlier
            // record is known yet, to find out whether `position` is in a hole or before the start of the archive.
            let has_earlier_record = !combined.is_empty() && combined.positions().start < position;
            let is_needed = position < origin.end || (!has_earlier_record && origin.end > 0);
            if !is_needed {
                break;
            }

            let listing = match listing {
                Some(listing) => listing,
                None => listing.insert(FolderListing::open(&self.archive, &origin.log).await?),
            };
            // A link without a branch inherits the choice of the nearer logs.
            branch = origin.branch.or(branch);
            // If objects are left out, others that overlap them are needed, which a partial listing may omit.
            if branch.is_some() || !self.unusable.is_empty() {
                listing.complete().await?;
            }
            let last_shared = origin.end - 1;
            let (index, window_end) = listing.window(position.min(last_shared)).await?;
            let mut index = index.resolve(branch);
            for (object, _) in &self.unusable {
                index.exclude(object);
            }

            combined.inherit(&index, origin.end);
            // A window that covers all positions shared with this origin omits nothing that the log needs.
            if window_end < origin.end {
                complete_end = complete_end.min(window_end);
            }
            if combined.next_record(position) == Some(position) {
                break;
            }
        }
        Ok((combined, complete_end))
    }

    /// Starts to fetch the next planned objects, until `FETCHES_MAX` fetches are in flight.
    fn fetch_ahead(&mut self) {
        for part in self.parts.by_ref().take(FETCHES_MAX - self.fetches.len()) {
            let archive = self.archive.clone();
            let log = LogIdentity::clone(&part.log);
            let object = part.object.clone();
            // A `Fetch` is a `JoinSet` with one task, so dropping it cancels the request.
            let mut fetch = Fetch::new();
            fetch.spawn(async move { archive.fetch(log, object).await });
            self.fetches.push_back((part, fetch));
        }
    }
}
