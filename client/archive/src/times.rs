//! Converts between the positions and the times of archived records.
//!
//! A restored record has the time of its restore, so the oldest origin that has a position decides its time.

use std::time::SystemTime;

use futures::stream::TryStreamExt;
use inkfast::Error;
use inkfast::internal::{Branch, LogIdentity, Origin, warn_of_future_time};

use crate::Archive;
use crate::lineage::Lineage;

impl Lineage {
    /// Returns the original time of a log's record. Returns `None` if the archive has no usable one at the position.
    pub async fn time_at(
        &self,
        archive: &Archive,
        (log, branch): (&LogIdentity, Option<Branch>),
        position: u64,
    ) -> Result<Option<SystemTime>, Error> {
        for origin in self.oldest_first(log, branch) {
            // The log shares only the origin's records before `origin.end`.
            if position >= origin.end {
                continue;
            }
            let source = self.source(&origin.log, origin.branch);
            match source.read(archive, position..position + 1).try_next().await {
                Ok(Some(records)) => return Ok(records.first().map(|record| record.time)),
                Err(error) if error.is_retryable() => return Err(error),
                // This log has no usable record at the position, but a later one of the chain may.
                Ok(None) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns the position of a log's first record whose original time is at or after a time, or else the log's end.
    pub async fn position_at(
        &self,
        archive: &Archive,
        (log, branch): (&LogIdentity, Option<Branch>),
        time: SystemTime,
    ) -> Result<u64, Error> {
        // If an origin could not be listed, the original times of its records are unknown.
        self.check_origins()?;

        // All records before `low` are older than `time`. That carries over from one origin to the next.
        let mut low = 0;
        for origin in self.oldest_first(log, branch) {
            let index = self.index(&origin.log, origin.branch);
            let source = self.source(&origin.log, origin.branch);

            // Bisect the positions that the older origins have not ruled out. Not every position has a record.
            let mut high = index.positions().end.min(origin.end);
            let mut earliest_match = None;
            while low < high {
                let middle = low + (high - low) / 2;
                let Some(position) = index.next_record(middle).filter(|position| *position < high)
                else {
                    high = middle;
                    continue;
                };
                let batch = source.read(archive, position..position + 1).try_next().await?;
                if let Some(record) = batch.iter().flatten().find(|record| record.time >= time) {
                    earliest_match = Some((position, record.time));
                    high = middle;
                } else {
                    low = position + 1;
                }
            }
            if let Some((position, written_at)) = earliest_match {
                warn_of_future_time(&log.name, written_at);
                return Ok(position);
            }
        }
        Ok(low)
    }

    /// Returns a log's origins, oldest first, and then the log. Each comes with its chosen branch, and the position up
    /// to which the log shares its records.
    fn oldest_first(
        &self,
        log: &LogIdentity,
        mut branch: Option<Branch>,
    ) -> impl Iterator<Item = Origin> + use<> {
        let mut chain = vec![Origin { log: log.clone(), branch, end: u64::MAX }];
        for origin in self.origins(log) {
            // A branch chooses among two histories. A link without one inherits the choice of the nearer logs.
            branch = origin.branch.or(branch);
            chain.push(Origin { branch, ..origin });
        }
        chain.into_iter().rev()
    }
}
