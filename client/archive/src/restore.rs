//! Creates a log from its archived records, at their positions.

use std::ops::Range;
use std::pin::pin;

use futures::stream::TryStreamExt;
use inkfast::{Client, Error, Log, LogWriter, Record};
use inkfast_catalog::logs::ChangeDetails;
use inkfast_protocol::log::{GAP, LogMetadata, LogTransaction};
use inkfast_protocol::writer::CasOutcome;

use crate::Archive;
use crate::index::{Index, Plan, is_gap};
use crate::reader::read;

/// How often a change of the metadata is tried.
const TRIES_MAX: usize = 10;
/// Later writers add to the positions of a log.
const POSITION_MAX: u64 = 1 << 62;

/// A restore that has not begun.
pub struct Restore {
    index: Index,
    /// The positions that it copies, with a gap of the original log between each two ranges. There is at least one.
    pub ranges: Vec<Range<u64>>,
    /// The position at which the archive continues, if the restore ends at a hole.
    pub hole_end: Option<u64>,
    /// The end of the archived positions that the next writer must not use.
    used_end: u64,
}

/// The new log, and its writer. The client must be an admin.
pub struct Target {
    /// The client.
    pub client: Client,
    /// The log.
    pub log: Log,
    /// The writer that has just created it.
    pub writer: LogWriter,
}

impl Restore {
    /// Decides what to restore: from a position or the first one, up to a position, the end or the first hole.
    pub fn plan(index: Index, from: Option<u64>, before: Option<u64>) -> Result<Self, Error> {
        let all = index.positions();
        let (mut next, before) =
            (from.unwrap_or(all.start), before.unwrap_or(all.end).min(all.end));
        if before <= next || all.end > POSITION_MAX {
            return Err(Error::Invalid(format!(
                "cannot restore these positions: the archive has log {} from position {} and before {}",
                index.log.name, all.start, all.end
            )));
        }
        let mut ranges = Vec::new();
        let hole_end = loop {
            let Plan { end, obstacle, .. } = index.plan(next..before);
            ranges.push(next..end);
            match obstacle {
                Some(Error::Lost { to, .. }) if next < end && to < before && is_gap(&(end..to)) => {
                    next = to
                }
                Some(Error::Lost { to, .. }) if next < end => break Some(to),
                Some(error) => return Err(error),
                None => break None,
            }
        };
        Ok(Self { index, ranges, hole_end, used_end: all.end })
    }

    /// Returns the position after the last hole that ends before a position, if there is one.
    pub fn after_last_hole(&self, before: Option<u64>) -> Option<u64> {
        let ends = self.index.holes().into_iter().map(|hole| hole.end);
        ends.filter(|end| before.is_none_or(|before| *end < before)).max()
    }

    /// Extends the [gap](Self::leave_gap) beyond the archived positions of all logs that have had a name.
    pub async fn avoid_positions_of(&mut self, archive: &Archive, name: &str) -> Result<(), Error> {
        for log in archive.logs(Some(name)).await? {
            let end = archive.index(log).await?.positions().end;
            self.used_end = self.used_end.max(end.min(POSITION_MAX));
        }
        Ok(())
    }

    /// Fills the log, and reports the size of each batch. Returns false if `stop` has interrupted that.
    ///
    /// If the future is cancelled instead, the target may not know the log's epoch and end, and leaving a gap fails.
    pub async fn run(
        &self,
        archive: &Archive,
        target: &mut Target,
        mut report: impl FnMut(usize),
        stop: impl Future,
    ) -> Result<bool, Error> {
        let (mut end, mut stop) = (0, pin!(stop));
        for positions in self.ranges.iter().cloned() {
            if end < positions.start {
                target.skip(end..positions.start).await?;
            }
            end = positions.end;
            let mut batches = read(archive, self.index.clone(), positions);
            let copy = async {
                while let Some(batch) = batches.try_next().await? {
                    report(batch.len());
                    for Record { position, bytes, .. } in batch {
                        // A failure also fails the later appends, and the flush.
                        expect(target.writer.append(bytes).await?.position(), position)?;
                    }
                }
                target.writer.flush().await
            };
            tokio::select! {
                biased;
                _ = &mut stop => return Ok(false),
                copied = copy => copied?,
            };
        }
        target.writer.close().await.map(|_| true)
    }

    /// Has the next writer skip the positions that the original log may have used, and readers report that.
    pub async fn leave_gap(&self, target: &mut Target) -> Result<(), Error> {
        // The first gap needs no bookie, so it is left even if the restore has failed for lack of them.
        let mark = |log: &mut LogMetadata| log.restored = true;
        target.amend(mark).await?;
        let end = target.writer.close().await?;
        // The original log may have continued after gaps of its own, where the next writer would begin.
        // Half a gap or more is left for its records that are not archived.
        let skipped = (self.used_end + GAP / 2).saturating_sub(end) / GAP * GAP;
        if skipped == 0 {
            return Ok(());
        }
        // This takeover skips one gap, and removes the mark.
        target.take_over().await?;
        if skipped > GAP {
            target.skip(end + GAP..end + skipped).await?;
        }
        target.writer.close().await?;
        target.amend(mark).await
    }
}

impl Target {
    /// Continues at a later position, by moving an empty last segment there.
    async fn skip(&mut self, positions: Range<u64>) -> Result<(), Error> {
        // A restore of the metastore derives the length of a segment from the start of the next one.
        assert!(positions.start == 0 || is_gap(&positions), "a log would skip {positions:?}");
        self.take_over().await?;
        expect(self.writer.close().await?, positions.start)?;
        self.amend(|log| {
            let gap = log.segments.len() > 1;
            log.segments
                .last_mut()
                .into_iter()
                .for_each(|last| (last.first, last.gap) = (positions.end, gap));
        })
        .await?;
        self.take_over().await
    }

    async fn take_over(&mut self) -> Result<(), Error> {
        self.writer.close().await?;
        self.writer = self.log.take_over().after(self.writer.epoch()).await?;
        Ok(())
    }

    /// Changes the log's metadata, unless another writer has taken it over. The change must be safe to repeat.
    async fn amend(&self, change: impl Fn(&mut LogMetadata)) -> Result<(), Error> {
        let (catalog, name) = (self.client.catalog(), self.log.name());
        for _ in 0..TRIES_MAX {
            let known = catalog.log(name).await?;
            let known = known
                .filter(|it| it.value.epoch.get() == self.writer.epoch() && !it.value.deleting);
            let mut known = known.ok_or_else(|| Error::Fenced(format!("log {name}")))?;
            change(&mut known.value);
            let change = LogTransaction {
                version: Some(known.version),
                log: Some(known.value),
                ledgers: Vec::new(),
            };
            if let CasOutcome::Won(_) =
                catalog.commit_log(name, &change, &ChangeDetails::default()).await?
            {
                return Ok(());
            }
        }
        Err(Error::TimedOut { what: format!("changing log {name}") })
    }
}

fn expect(found: u64, position: u64) -> Result<(), Error> {
    let why =
        || Error::Invalid(format!("the new log is at position {found} instead of {position}"));
    (found == position).then_some(()).ok_or_else(why)
}
