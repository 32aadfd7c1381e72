//! Reads a range of records from the objects of a log.

use std::collections::VecDeque;
use std::ops::Range;
use std::vec;

use futures::future::{BoxFuture, TryFutureExt};
use futures::stream::{self, StreamExt};
use inkfast::internal::{Batches, LogIdentity, Origin};
use inkfast::{ArchiveSource, Error, Record};
use tokio::task::JoinSet;

use crate::Archive;
use crate::index::{Index, Part, Plan};
use crate::lineage::Lineage;
use crate::names::ObjectName;

/// How many objects are fetched ahead of the one that is being read.
const FETCHES_MAX: usize = 2;
const BATCH_RECORDS_MAX: usize = 1024;

type Records = Box<dyn Iterator<Item = Record> + Send>;
/// The task that fetches one object. The inner error says why that is unusable.
type Fetch = JoinSet<Result<Result<Records, Error>, Error>>;

/// A read in progress.
struct Reader {
    archive: Archive,
    index: Index,
    /// The end of the range.
    end: u64,
    /// What is left of the current object.
    records: Records,
    fetches: VecDeque<(Part, Fetch)>,
    /// The parts after those.
    parts: vec::IntoIter<Part>,
    /// The error after these.
    obstacle: Option<Error>,
    unusable: Vec<(ObjectName, Error)>,
}

impl ArchiveSource for Archive {
    fn read(
        &self,
        log: LogIdentity,
        origin: BoxFuture<'static, Result<Option<Origin>, Error>>,
        positions: Range<u64>,
    ) -> Batches {
        let archive = self.clone();
        let listed = async move {
            let mut index = archive.index(log.clone()).await?;
            let is_needed = |it: &Range<u64>| it.start < positions.end && positions.start < it.end;
            if index.lacking().iter().any(is_needed) {
                index = Lineage::of(&archive, index, origin.await?).await?.index(&log, false);
            }
            Ok(read(&archive, index, positions))
        };
        listed.try_flatten_stream().boxed()
    }
}

/// Yields every record of a range, or an error.
pub fn read(archive: &Archive, index: Index, positions: Range<u64>) -> Batches {
    let mut reader = Reader {
        archive: archive.clone(),
        index,
        end: positions.end,
        records: Box::new(std::iter::empty()),
        fetches: VecDeque::new(),
        parts: Vec::new().into_iter(),
        obstacle: None,
        unusable: Vec::new(),
    };
    reader.plan(positions.start);
    let next = |mut reader: Reader| async { Ok(reader.next().await?.map(|batch| (batch, reader))) };
    stream::try_unfold(reader, next).boxed()
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Vec<Record>>, Error> {
        loop {
            let batch: Vec<_> = self.records.by_ref().take(BATCH_RECORDS_MAX).collect();
            if !batch.is_empty() {
                return Ok(Some(batch));
            }
            self.fetch_ahead();
            let Some((Part { object, positions, .. }, mut fetch)) = self.fetches.pop_front() else {
                return self.obstacle.take().map_or(Ok(None), Err);
            };
            let fetched = fetch.join_next().await.and_then(Result::ok);
            match fetched.ok_or(Error::RuntimeEnded { begun: true })?? {
                Ok(records) => {
                    self.records =
                        Box::new(records.filter(move |it| positions.contains(&it.position)));
                    self.fetch_ahead();
                }
                // Another object may have the same records.
                Err(error) => {
                    self.index.exclude(&object);
                    self.unusable.push((object, error));
                    self.plan(positions.start);
                }
            }
        }
    }

    fn plan(&mut self, from: u64) {
        let Plan { parts, end, obstacle } = self.index.plan(from..self.end);
        // The records of an unusable object are not known to be lost.
        let cause = self.unusable.iter().find(|(it, _)| (it.first..it.end).contains(&end));
        self.obstacle = obstacle.map(|obstacle| cause.map_or(obstacle, |(_, error)| error.clone()));
        (self.parts, self.fetches) = (parts.into_iter(), VecDeque::new());
    }

    fn fetch_ahead(&mut self) {
        for part in self.parts.by_ref().take(FETCHES_MAX - self.fetches.len()) {
            let (archive, log, object) =
                (self.archive.clone(), LogIdentity::clone(&part.log), part.object.clone());
            let mut fetch = Fetch::new();
            fetch.spawn(async move {
                Ok(archive.fetch(log, object).await?.map(|it| Box::new(it) as Records))
            });
            self.fetches.push_back((part, fetch));
        }
    }
}
