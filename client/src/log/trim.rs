//! Trims: the deletion of a log's oldest segments by a client.

use std::time::SystemTime;

use inkfast_catalog::access::Right;
use inkfast_metastore::Condition;
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::{Trim, VersionedLog};

use super::operations::run;
use super::{Log, repeat_if_trimmed, times};
use crate::Error;

/// How often a trim is decided again, because the policy or a cursor has changed.
const TRIES_MAX: usize = 10;

/// Whose records a trim keeps.
#[derive(Clone, Copy)]
enum KeptFor {
    /// Every consumer and every archiver.
    AllCursors,
    /// The archiver that the log's policy names, if it names one.
    NamedArchiver,
}

/// What keeps the records of a log from [`Log::trim_consumed`].
pub struct Holders {
    /// The name and the position of the slowest cursor, or of an archiver without one.
    pub slowest: Option<(String, u64)>,
    /// Whether retention is paused, because a restore of the metastore may have lost cursors.
    pub is_paused: bool,
    /// Holds until the policy changes. If that waits for cursors, one that needs more segments changes it too.
    unchanged: Condition,
}

impl Holders {
    /// Returns how far a trim may go that is to end at `before`.
    pub fn limit(&self, before: u64) -> u64 {
        if self.is_paused {
            return 0;
        }
        match &self.slowest {
            Some((_, needed)) => before.min(*needed),
            None => before,
        }
    }
}

impl Log {
    /// Deletes the records before a position that no consumer and no archiver needs, in whole segments. Returns the
    /// first remaining position. Use it after a snapshot.
    ///
    /// The trim stops at the slowest [cursor](Self::cursors), including those of archives. One that is created or moved
    /// back during the call may come too late. If the log's policy [names an archiver](super::Retention::with_archiver),
    /// nothing is deleted before that has begun, nor while retention is paused after a restore of the metastore. The
    /// remaining records need a later trim, so a replay may begin before the last snapshot.
    ///
    /// ```
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let log = cluster.client().await?.log("state");
    /// let writer = log.take_over().await?;
    /// writer.append("an old change").await?.await?;
    /// let begin = log.roll().await?; // a trim deletes only whole segments
    /// writer.append("the whole state").await?.await?;
    /// assert_eq!(log.trim_consumed(begin).await?, begin);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn trim_consumed(&self, before: u64) -> Result<u64, Error> {
        let trim = async { self.trim_consumed_of(self.metadata().await?.value.id, before).await };
        self.with_permission_hint(&[Right::Delete], self.client.runtime().run(trim)).await
    }

    /// Deletes the records before a position, in whole segments. Returns the first remaining position, which
    /// may be lower than `before`. To delete the current segment too, [roll](Self::roll) the log first.
    ///
    /// Cursors do not hold this trim back, so it can leave a hole in an archive. [`trim_consumed`](Self::trim_consumed)
    /// waits for them.
    pub async fn trim(&self, before: u64) -> Result<u64, Error> {
        self.with_permission_hint(&[Right::Delete], run(self, Trim::new(before)))
            .await?
            .map_err(|error| self.error(error))
    }

    /// Deletes the segments whose records all have a [time](super::Record::time) before `time`, like
    /// [`trim`](Self::trim).
    ///
    /// A client that may not read the log keeps a segment unless the next one was created before `time`.
    pub async fn trim_older(&self, time: SystemTime) -> Result<u64, Error> {
        let trim = async {
            let (known, before) = self.older_than(time).await?;
            run(self, Trim::of(known.value.id, before)).await
        };
        self.with_permission_hint(&[Right::Delete], trim).await?.map_err(|error| self.error(error))
    }

    /// Like [`trim`](Self::trim), but keeps the records that are not archived yet if the log's policy names an
    /// archiver. Such a log is not trimmed while retention is paused. The cursors of consumers do not hold it back.
    #[doc(hidden)]
    pub async fn trim_archived(&self, before: u64) -> Result<u64, Error> {
        let trim = async {
            let id = self.metadata().await?.value.id;
            self.trim_unneeded(id, before, KeptFor::NamedArchiver).await
        };
        self.with_permission_hint(&[Right::Delete], self.client.runtime().run(trim)).await
    }

    /// Like [`trim_consumed`](Self::trim_consumed), for the log with this id.
    #[doc(hidden)]
    pub async fn trim_consumed_of(&self, id: LedgerId, before: u64) -> Result<u64, Error> {
        self.trim_unneeded(id, before, KeptFor::AllCursors).await
    }

    /// Trims as far as the holders allow, provided that they have not changed since they were read.
    async fn trim_unneeded(
        &self,
        id: LedgerId,
        before: u64,
        kept_for: KeptFor,
    ) -> Result<u64, Error> {
        for _ in 0..TRIES_MAX {
            // A cursor can move back within the open segment unnoticed, so later segments do not count.
            let last_segment_start = self.metadata_of(id).await?.value.last().first;
            let before = before.min(last_segment_start);

            let holders = match kept_for {
                KeptFor::AllCursors => self.holders(id).await?,
                KeptFor::NamedArchiver => self.archiver_as_holder(id).await?,
            };
            let unneeded_before = holders.limit(before);
            match self.trim_provided(id, unneeded_before, holders.unchanged).await {
                // The policy or a cursor has changed, so decide again.
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error),
                Ok(Some(first_remaining)) => return Ok(first_remaining),
                Ok(None) => return Err(Error::LogNotFound(self.name.to_string())),
            }
        }

        let what = format!("trimming log {}, whose cursors keep moving back; try again", self.name);
        Err(Error::TimedOut { what })
    }

    /// Returns the log, and the position before which [`trim_older`](Self::trim_older) deletes its segments.
    #[doc(hidden)]
    pub async fn older_than(&self, time: SystemTime) -> Result<(VersionedLog, u64), Error> {
        let find_position = async || {
            let metadata = self.metadata().await?;
            let before = match times::position_at(self, &metadata, time).await {
                // A client that may not read the records goes by the creation times of the segments.
                Err(Error::PermissionDenied(_)) => {
                    metadata.value.segments[times::segment_at(&metadata, time)].first
                }
                position => position?,
            };
            Ok((metadata, before))
        };
        self.client.runtime().run(repeat_if_trimmed(find_position)).await
    }

    /// Reads what keeps the records of the log with this id.
    #[doc(hidden)]
    pub async fn holders(&self, id: LedgerId) -> Result<Holders, Error> {
        let catalog = self.client.catalog();
        // Read the policy first. The trim is conditional on its version, which must not be newer than the cursors and
        // the pause that the trim is based on.
        let (policy, policy_unchanged) = catalog.retention_or_default(&self.name, id).await?;

        let archiver = policy.limits().archiver;
        let cursors = catalog.cursors_for(id, archiver).await?;
        let slowest =
            cursors.first_needed(archiver).map(|(name, position)| (name.to_owned(), position));
        let is_paused = catalog.is_retention_paused().await?;
        Ok(Holders { slowest, is_paused, unchanged: policy_unchanged })
    }

    /// Like [`holders`](Self::holders), but counts only the archiver that the policy names.
    async fn archiver_as_holder(&self, id: LedgerId) -> Result<Holders, Error> {
        let catalog = self.client.catalog();
        let (policy, unchanged) = catalog.retention_or_default(&self.name, id).await?;
        let Some(archiver) = policy.limits().archiver else {
            return Ok(Holders { slowest: None, is_paused: false, unchanged });
        };

        let cursors = catalog.cursors_for(id, Some(archiver)).await?;
        // An archiver without a cursor has not copied anything yet.
        let archived_end = cursors.archived_by(archiver).map_or(0, |(_, end)| end);
        let is_paused = catalog.is_retention_paused().await?;
        Ok(Holders { slowest: Some((archiver.to_owned(), archived_end)), is_paused, unchanged })
    }
}
