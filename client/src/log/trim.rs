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

/// What keeps the records of a log from [`Log::trim`].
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
    /// first remaining position, which may be lower than `before`. To delete the current segment too, [roll](Self::roll)
    /// the log first.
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
    /// assert_eq!(log.trim(begin).await?, begin);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn trim(&self, before: u64) -> Result<u64, Error> {
        let trim = async { self.trim_of(self.metadata().await?.value.id, before).await };
        self.with_permission_hint(&[Right::Delete], self.client.runtime().run(trim)).await
    }

    /// The same as [`trim`](Self::trim).
    pub async fn trim_consumed(&self, before: u64) -> Result<u64, Error> {
        self.trim(before).await
    }

    /// Like [`trim`](Self::trim), for the segments whose records all have a [time](super::Record::time) before `time`.
    ///
    /// A client that may not read the log keeps a segment unless the next one was created before `time`.
    pub async fn trim_older(&self, time: SystemTime) -> Result<u64, Error> {
        let trim = async {
            let (known, before) = self.older_than(time).await?;
            self.trim_of(known.value.id, before).await
        };
        self.with_permission_hint(&[Right::Delete], self.client.runtime().run(trim)).await
    }

    /// Like [`trim`](Self::trim), but also deletes records that a consumer or an archiver has not read. The consumer then
    /// fails with [`Error::Trimmed`], and the archive has a hole.
    pub async fn trim_forced(&self, before: u64) -> Result<u64, Error> {
        self.with_permission_hint(&[Right::Delete], run(self, Trim::new(before)))
            .await?
            .map_err(|error| self.error(error))
    }

    /// Like [`trim_forced`](Self::trim_forced), for the log with this id.
    #[doc(hidden)]
    pub async fn trim_forced_of(&self, id: LedgerId, before: u64) -> Result<u64, Error> {
        self.with_permission_hint(&[Right::Delete], run(self, Trim::of(id, before)))
            .await?
            .map_err(|error| self.error(error))
    }

    /// Trims the log with this id as far as the holders allow, provided that they have not changed since they were read.
    #[doc(hidden)]
    pub async fn trim_of(&self, id: LedgerId, before: u64) -> Result<u64, Error> {
        for _ in 0..TRIES_MAX {
            // A cursor can move back within the open segment unnoticed, so later segments do not count.
            let last_segment_start = self.metadata_of(id).await?.value.last().first;
            let before = before.min(last_segment_start);

            let holders = self.holders(id).await?;
            let unneeded_before = holders.limit(before);
            if unneeded_before < before {
                // The trim may delete nothing now, and then no server checks it. It would fail once the holder moves on.
                self.check_permission(Right::Delete).await?;
            }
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
}
