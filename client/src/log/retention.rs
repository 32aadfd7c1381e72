//! Retention policies. A bookie enforces them.

use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_catalog::CatalogError;
use inkfast_catalog::access::Right;
use inkfast_catalog::cursors::Cursors;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_catalog::retention::expiry::{Clocks, ClosedSegments, Expiry};
use inkfast_catalog::retention::{CloseTime, Limits, LogRetention};
use inkfast_metastore::{Condition, Version};
use inkfast_protocol::log::{Deletion, Trim, VersionedLog};
use inkfast_protocol::{LedgerId, LedgerState, VersionedLedger};

use super::Log;
use super::operations::{READS_MAX, run, run_with};
use crate::clock::unix_time_ms;
use crate::{ClientName, Error};

/// A log's retention policy. By default, records are kept forever.
///
/// Bookies enforce the policy by deleting whole segments, when either limit is exceeded. Unless cursors are ignored,
/// they keep the records that a [cursor](Log::cursor) has not passed. Segments end at a quarter of each limit, also
/// if the writer is idle or gone.
///
/// [`Log::set_retention`] changes only the settings that were set here.
///
/// ```
/// # use std::time::Duration;
/// # use inkfast::Retention;
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let client = cluster.client().await?;
/// # client.log("orders").take_over().await?;
/// let week = Duration::from_secs(7 * 24 * 3600);
/// client.log("orders").set_retention(Retention::default().with_age(week)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Retention {
    /// Records older than this are deleted. Age counts from the close of a record's segment, by the bookies'
    /// clocks. If these disagree, the records are kept longer. The writer's clock does not count.
    pub age: Option<Duration>,
    /// The oldest segments are deleted as long as the remaining closed segments hold at least this many bytes.
    pub bytes: Option<u64>,
    /// Whether records are deleted even if a cursor has not passed them.
    pub ignores_cursors: bool,
    /// The archiver that must have copied a record before it is deleted, even if cursors are ignored.
    pub archived_by: Option<ClientName>,
    given: Given,
}

/// The settings that replace the stored ones even if they have their default values.
#[derive(Clone, Copy, Debug, Default)]
struct Given {
    age: bool,
    bytes: bool,
    ignores_cursors: bool,
    archived_by: bool,
}

impl PartialEq for Retention {
    fn eq(&self, other: &Self) -> bool {
        let values = |it: &Self| (it.age, it.bytes, it.ignores_cursors, it.archived_by);
        values(self) == values(other)
    }
}

impl Eq for Retention {}

/// What a retention policy does to a log at one moment. Ages are estimated with the caller's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetentionStatus {
    /// The policy.
    pub retention: Retention,
    /// The first position that remains once the policy is enforced.
    pub first: u64,
    /// The number of records before that position that have not been deleted yet.
    pub records: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The cursor that keeps further records, which have expired. `archive-*` stands for an archiver without one.
    pub held_by: Option<String>,
}

/// The segments of a log, and what is known about their age.
pub struct Segments {
    /// The log.
    pub log: VersionedLog,
    /// The ledger of the last segment, unless it was deleted.
    pub last: Option<VersionedLedger>,
    /// When the segments were closed.
    pub times: Vec<CloseTime>,
    /// The version of these times, unless none are stored.
    pub times_version: Option<Version>,
}

impl Retention {
    /// Sets the age after which records are deleted.
    #[must_use]
    pub const fn with_age(self, age: Duration) -> Self {
        Self { age: Some(age), ..self }
    }

    /// Sets how many bytes of closed segments to retain. Older segments are deleted.
    #[must_use]
    pub const fn with_bytes(self, bytes: u64) -> Self {
        Self { bytes: Some(bytes), ..self }
    }

    /// Sets whether records are deleted even if a cursor has not passed them.
    #[must_use]
    pub const fn with_ignored_cursors(mut self, ignores_cursors: bool) -> Self {
        self.given.ignores_cursors = true;
        Self { ignores_cursors, ..self }
    }

    /// Deletes only the records that the client with this name has copied with `inkfast archive copy`. Until it
    /// has begun, nothing is deleted. Without an age or a size, the policy deletes nothing itself, and only holds
    /// [`Log::trim`] back.
    #[must_use]
    pub const fn with_archiver(self, archiver: ClientName) -> Self {
        Self { archived_by: Some(archiver), ..self }
    }

    /// Removes the limit of age.
    #[must_use]
    pub const fn without_age(mut self) -> Self {
        self.given.age = true;
        Self { age: None, ..self }
    }

    /// Removes the limit of size.
    #[must_use]
    pub const fn without_bytes(mut self) -> Self {
        self.given.bytes = true;
        Self { bytes: None, ..self }
    }

    /// Stops waiting for an archiver.
    #[must_use]
    pub const fn without_archiver(mut self) -> Self {
        self.given.archived_by = true;
        Self { archived_by: None, ..self }
    }

    /// Returns the stored policy with the settings that are given here. A policy without any setting removes the stored
    /// one.
    fn over(self, stored: Self) -> Result<Self, Error> {
        let given = Given {
            age: self.given.age || self.age.is_some(),
            bytes: self.given.bytes || self.bytes.is_some(),
            ignores_cursors: self.given.ignores_cursors || self.ignores_cursors,
            archived_by: self.given.archived_by || self.archived_by.is_some(),
        };
        if !(given.age || given.bytes || given.archived_by) {
            if given.ignores_cursors {
                let why = "`ignores_cursors` needs a limit in the same call; to remove the policy, pass one without any setting";
                return Err(Error::Invalid(why.to_owned()));
            }
            return Ok(self);
        }
        let source = |is_given| if is_given { self } else { stored };
        Ok(Self {
            age: source(given.age).age,
            bytes: source(given.bytes).bytes,
            ignores_cursors: source(given.ignores_cursors).ignores_cursors,
            archived_by: source(given.archived_by).archived_by,
            given: stored.given,
        })
    }

    /// Decodes a stored policy, in which all settings count as given.
    #[doc(hidden)]
    pub fn of_message(message: &LogRetention) -> Result<Self, Error> {
        let Limits { age_ms, bytes, ignores_cursors, archiver } = message.limits();
        let archived_by = archiver.map(str::parse).transpose()?;
        let given = Given { age: true, bytes: true, ignores_cursors: true, archived_by: true };
        Ok(Self {
            age: age_ms.map(Duration::from_millis),
            bytes,
            ignores_cursors,
            archived_by,
            given,
        })
    }

    fn to_message(self, log: &Log) -> LogRetention {
        let Self { age, bytes, ignores_cursors, archived_by, .. } = self;
        let age_ms = age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let archiver = archived_by.as_ref().map(ClientName::as_str);
        LogRetention::new(&log.name, Limits { age_ms, bytes, ignores_cursors, archiver })
    }
}

impl Log {
    /// Changes the log's retention policy. Settings that are not set in `retention` keep their stored values, but
    /// `Retention::default()` removes the policy, so that records are kept forever. Requires the permission to delete
    /// the log.
    ///
    /// Once the call returns, the previous policy deletes nothing more. A policy never applies to a later log with the
    /// same name.
    ///
    /// # Bounds
    /// Running and idle writers follow a new policy at once. They start a segment at a quarter of each limit if that is
    /// lower than their [options](super::LogOptions), but not below 64 KiB and 1 s. A bookie checks all policies
    /// every 5 s, or up to every 60 s if there are many.
    ///
    /// | Limit | A log keeps at least | and at most |
    /// |---|---|---|
    /// | B bytes | the newest B bytes | B plus two segments (1.5 B), plus about 2 s of writes |
    /// | age A, live writer | the records younger than A | A plus the age limit of a segment (1.25 A), plus one check interval |
    /// | age A, writer gone | the same | that, plus the grace period and two more check intervals |
    ///
    /// If no bookie has seen the writer for a *grace period*, a bookie recovers the last segment, which fences that
    /// writer. The period is a quarter of the age limit, between 10 s and 10 minutes, or 10 minutes without an age
    /// limit.
    ///
    /// The upper bounds do not hold:
    /// - while a cursor or the archiver holds the policy back;
    /// - for a segment that was written before the policy, because it is not split;
    /// - beyond 10,000 segments, where a writer stops rolling;
    /// - while an operator has made all bookies of the current segment read-only, because the writer cannot roll;
    /// - while the bookies' clocks disagree or cannot be read;
    /// - after a recovery or restore of the metastore, until `inkfast metastore resume-retention`. A log with a
    ///   possible gap must also be taken over.
    ///
    /// # Clocks and cursors
    /// Nothing expires by age unless two bookies respond, on two hosts, as far as the cluster has two. `inkfast status`
    /// warns if the clocks differ by more than 10 s. A close time that a fast clock has set stays after the clock is
    /// corrected: the segment then expires with the next one, or you can trim it. The close time is stored some seconds
    /// after the close, and a preview of a policy does not count the segment before that.
    ///
    /// A cursor protects the remaining records once its creation or move is confirmed. One that moves back into a
    /// closed segment makes a concurrent trim start again, so consumers that do this without a backoff can hold
    /// retention back.
    pub async fn set_retention(&self, retention: Retention) -> Result<(), Error> {
        let store = async {
            let mut log = self.metadata().await?;
            let original_id = log.value.id;
            // A conflict with a change of the log or the policy is retried. Another id means that it was deleted and created again.
            while log.value.id == original_id {
                let catalog = self.client.catalog();
                let (stored, unchanged) =
                    catalog.retention_or_default(&self.name, original_id).await?;
                let policy = retention.over(Retention::of_message(&stored)?)?.to_message(self);
                match catalog.set_retention(&log, unchanged, &policy).await {
                    Err(CatalogError::Conflict { .. }) => log = self.metadata().await?,
                    outcome => return Ok(outcome?),
                }
            }
            Err(Error::LogDeleted(self.name.to_string()))
        };
        self.with_permission_hint(&[Right::Delete], self.client.runtime().run(store)).await
    }

    /// Returns the log's retention policy.
    pub async fn retention(&self) -> Result<Retention, Error> {
        let read = async {
            let id = self.metadata().await?.value.id;
            let found = self.client.catalog().retention(&self.name, id).await?;
            Retention::of_message(&found.map(|found| found.policy).unwrap_or_default())
        };
        self.client.runtime().run(read).await
    }

    /// Returns what would be deleted now after [`set_retention`](Self::set_retention) with this policy, and which cursor
    /// would hold it back. Changes nothing.
    pub async fn retention_status(&self, retention: Retention) -> Result<RetentionStatus, Error> {
        let retention = retention.over(self.retention().await?)?;
        self.client.runtime().run(self.estimate(retention)).await
    }

    /// Trims the log with this id, provided that a condition holds. Returns the first position that is left, unless the
    /// log was deleted.
    #[doc(hidden)]
    pub async fn trim_provided(
        &self,
        id: LedgerId,
        before: u64,
        premise: Condition,
    ) -> Result<Option<u64>, Error> {
        let details = ChangeDetails { premise: Some(premise), ..Default::default() };
        Ok(run_with(self, Trim::of(id, before), &details).await?.ok())
    }

    /// Finishes the deletion of the log with this id, if one has begun.
    #[doc(hidden)]
    pub async fn finish_deletion(&self, id: LedgerId) -> Result<(), Error> {
        run(self, Deletion::rest_of(id)).await.map(drop)
    }

    /// Works out what a policy would delete now. This client's clock stands in for those of the bookies.
    async fn estimate(&self, retention: Retention) -> Result<RetentionStatus, Error> {
        let mut segments = Segments::read(self, self.metadata().await?).await?;
        let clocks = Clocks { earliest_ms: unix_time_ms(), latest_ms: unix_time_ms() };
        if segments.needs_times() {
            // Some closed segments have no close time yet, so estimate it. Bookies record close times from this ledger
            // id on, and `MAX` means that they have not begun.
            let recorded_from =
                self.client.catalog().close_times_from().await?.unwrap_or(LedgerId::MAX);
            segments.times = segments.closed().with_times(&segments.times, recorded_from, clocks);
        }

        let expiry = segments.expiry(self, &retention.to_message(self), Some(clocks)).await?;
        let Expiry { delete_before: first, held_by, .. } = expiry;

        let segments_to_delete =
            segments.log.value.segments.iter().take_while(|segment| segment.first < first);
        let sizes: Vec<_> =
            segments_to_delete.map(|segment| self.closed_size(segment.ledger)).collect();
        let mut sizes = stream::iter(sizes).buffered(READS_MAX);
        let mut records = 0;
        let mut bytes = 0;
        while let Some((segment_records, segment_bytes)) = sizes.try_next().await? {
            records += segment_records;
            bytes += segment_bytes;
        }
        Ok(RetentionStatus { retention, first, records, bytes, held_by })
    }

    /// Returns the number of records and bytes in a closed segment. One that was deleted has none.
    async fn closed_size(&self, ledger: LedgerId) -> Result<(u64, u64), Error> {
        if let Some(found) = self.client.catalog().existing_ledger(ledger).await?
            && let Some(count) = found.value.entry_count()
            && let LedgerState::Closed { length, .. } = found.value.state
        {
            return Ok((count, length));
        }
        Ok((0, 0))
    }
}

impl Segments {
    /// Reads the last ledger and the close times of a log.
    pub async fn read(log: &Log, known: VersionedLog) -> Result<Self, Error> {
        let catalog = log.client.catalog();
        let last = catalog.existing_ledger(known.value.last().ledger).await?;
        let (times_version, times) = catalog.close_times(known.value.id).await?;
        Ok(Self { log: known, last, times, times_version })
    }

    /// Returns the closed segments.
    pub fn closed(&self) -> ClosedSegments<'_> {
        let last_count = self.last.as_ref().and_then(|last| last.value.entry_count());
        ClosedSegments { log: &self.log.value, last_count }
    }

    /// Returns whether a closed segment has no close time yet.
    pub fn needs_times(&self) -> bool {
        self.closed().needs_times(&self.times)
    }

    /// Reads the sizes and the cursors that a policy depends on, and decides what it deletes. Without `clocks`, nothing
    /// expires by age.
    pub async fn expiry(
        &self,
        log: &Log,
        policy: &LogRetention,
        clocks: Option<Clocks>,
    ) -> Result<Expiry, Error> {
        let policy = policy.limits();
        let closed = self.closed();

        // Read the sizes of the closed segments, newest first, until they add up to the size limit.
        let mut lengths = Vec::new();
        let mut kept_bytes = 0;
        let open_segments = if closed.last_count.is_none() { 1 } else { 0 };
        for segment in self.log.value.segments.iter().rev().skip(open_segments) {
            // Without a size limit, no size is needed. Even a limit of 0 keeps the newest segment that has any bytes.
            if policy.bytes.is_none_or(|limit| kept_bytes >= limit.max(1)) {
                break;
            }
            let (_, length) = log.closed_size(segment.ledger).await?;
            lengths.push(length);
            kept_bytes += length;
        }

        // The cursors are read only if something has expired.
        let decide = |cursors| closed.expiry(policy, (&self.times, clocks), &lengths, &cursors);
        let expiry = decide(Cursors::default());
        if expiry.expired_before == self.log.value.first() {
            return Ok(expiry);
        }
        let cursors = log.client.catalog().cursors_for(self.log.value.id, policy.archiver).await?;
        Ok(decide(cursors))
    }
}
