//! Retention policies and their enforcement.

use std::time::Duration;

use inkfast_catalog::retention::LogRetention;
use inkfast_protocol::log::{LogMetadata, VersionedLog};
use inkfast_protocol::{LedgerId, LedgerState};

use super::{Log, operations::existing};
use crate::clock::unix_time_ms;
use crate::{Client, Error};

/// A log's retention policy. By default, records are kept forever.
///
/// Bookies enforce the policy every minute by deleting whole segments. Unless cursors are ignored, they keep
/// the records that a [cursor](Log::cursor) has not passed. The last segment is never deleted, so a short
/// retention period needs [short segments](super::LogOptions::with_segment_age).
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    /// Records older than this are deleted. Age is measured by a bookie's clock: a clock that is days ahead
    /// deletes records days too early.
    pub age: Option<Duration>,
    /// The oldest segments are deleted as long as the remaining closed segments hold at least this many bytes.
    pub bytes: Option<u64>,
    /// Whether records are deleted even if a cursor has not passed them.
    pub ignores_cursors: bool,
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
    pub const fn with_ignored_cursors(self, ignores_cursors: bool) -> Self {
        Self { ignores_cursors, ..self }
    }

    fn of_message(message: &LogRetention) -> Self {
        Self {
            age: message.age_ms.map(Duration::from_millis),
            bytes: message.bytes,
            ignores_cursors: message.ignores_cursors,
        }
    }
}

impl Log {
    /// Sets the log's retention policy. The default policy keeps records forever.
    pub async fn set_retention(&self, retention: Retention) -> Result<(), Error> {
        self.client.runtime().run(self.store_retention(retention)).await
    }

    /// Returns the log's retention policy.
    pub async fn retention(&self) -> Result<Retention, Error> {
        let read = async {
            let id = self.metadata().await?.value.id;
            let found = self.client.catalog().retention(id).await?;
            Ok(found.as_ref().map(Retention::of_message).unwrap_or_default())
        };
        self.client.runtime().run(read).await
    }

    async fn store_retention(&self, retention: Retention) -> Result<(), Error> {
        let catalog = self.client.catalog();
        if retention.age.is_none() && retention.bytes.is_none() {
            return Ok(catalog.remove_retention(self.metadata().await?.value.id).await?);
        }
        let age_ms = retention.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let message = LogRetention {
            log: self.name.to_string(),
            age_ms,
            bytes: retention.bytes,
            ignores_cursors: retention.ignores_cursors,
        };
        while !catalog.set_retention(&self.metadata().await?, &message).await? {}
        Ok(())
    }

    /// Returns the position before which the log need not keep its records.
    async fn expired_before(&self, log: &LogMetadata, retention: Retention) -> Result<u64, Error> {
        let now = unix_time_ms();
        let too_old = |closed_at_ms: u64| {
            retention
                .age
                .is_some_and(|age| u128::from(now.saturating_sub(closed_at_ms)) > age.as_millis())
        };
        // From the newest closed segment to the oldest.
        let mut kept_bytes = 0_u64;
        for pair in log.segments.windows(2).rev() {
            let (segment, next) = (pair[0], pair[1]);
            if too_old(next.created_at_ms) {
                return Ok(next.first);
            }
            if let Some(limit) = retention.bytes {
                let ledger = existing(self.client.catalog().ledger(segment.ledger)).await?;
                if let Some(LedgerState::Closed { length, .. }) = ledger.map(|it| it.value.state) {
                    kept_bytes += length;
                }
                if kept_bytes >= limit {
                    return Ok(segment.first);
                }
            }
        }
        Ok(log.first())
    }
}

impl Client {
    /// Enforces the retention policies of all logs. Called by bookies. A failure on one log does not affect the
    /// others.
    #[doc(hidden)]
    pub async fn enforce_retention(&self) -> Result<(), Error> {
        for (id, message) in self.catalog().all_retentions().await? {
            if let Err(error) = self.trim_expired(id, &message).await {
                tracing::warn!(log = message.log, %error, "failed to enforce retention, retrying later");
            }
        }
        Ok(())
    }

    async fn trim_expired(&self, id: LedgerId, message: &LogRetention) -> Result<(), Error> {
        let log = self.log(&message.log);
        let known = match log.metadata().await {
            Ok(VersionedLog { value, .. }) if value.id == id => value,
            // The log was deleted, and this is another one.
            Ok(_) | Err(Error::LogNotFound(_)) => {
                return Ok(self.catalog().remove_retention(id).await?);
            }
            Err(error) => return Err(error),
        };
        let retention = Retention::of_message(message);
        let mut before = log.expired_before(&known, retention).await?;
        if !retention.ignores_cursors {
            let cursors = self.catalog().cursors(id).await?;
            before = cursors.into_values().fold(before, u64::min);
        }
        if before > known.first() {
            let first = log.trim(before).await?;
            tracing::info!(log = message.log, first, "log trimmed by its retention policy");
        }
        Ok(())
    }
}
