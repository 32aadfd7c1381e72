//! How far the archive is behind, in time.

use std::time::Duration;

use futures::future::join_all;
use inkfast::{Client, Error, Role};
use inkfast_text::shell::CommandLine;
use tokio::time::timeout;

use super::code::Code;
use super::finding::Finding;
use crate::logs::{ArchivedLog, Logs};
use crate::text::age;

/// How many logs are read: those whose oldest unarchived segment is the oldest.
const READS_MAX: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A daily archiver stays below this lag.
const WARNING_LAG: Duration = Duration::from_secs(25 * 3600);

/// The oldest record that was found not to be archived.
#[derive(Clone, Debug)]
pub struct ArchiveLag {
    /// Its log.
    pub log: String,
    /// Its age.
    pub age: Duration,
}

impl ArchiveLag {
    /// Finds the oldest unarchived record among the few logs that are likely to have it. Returns `None` if all records
    /// are archived, or if the caller cannot read the others.
    pub(super) async fn read(
        client: &Client,
        logs: &Logs,
        archived: &[ArchivedLog],
    ) -> Option<Self> {
        let mut behind = Vec::new();
        for log in archived.iter().filter(|log| log.is_behind()) {
            if let Some(segment) = logs.segment_at(&log.log, log.archived_before) {
                behind.push((segment, log));
            }
        }
        if behind.is_empty() {
            return None;
        }

        // A client does not try the reads if the cluster denies by default, because the bookies would log each denial.
        // If that setting cannot be read, we assume that it is on.
        let is_client = client.certificate_name().role == Role::Client;
        if is_client && client.catalog().denies_by_default().await.unwrap_or(true) {
            return None;
        }

        behind.sort_by_key(|(segment, _)| segment.created_at_ms);
        let reads = behind.into_iter().take(READS_MAX).map(|(segment, log)| {
            // The log may have been trimmed beyond the archive's cursor.
            let first_unarchived = log.archived_before.max(segment.first);
            timeout(READ_TIMEOUT, Self::of_log(client, &log.log, first_unarchived))
        });

        // A read that fails or times out is left out, so the result is a lower bound.
        let lags = join_all(reads).await.into_iter().filter_map(|read| read.ok().flatten());
        lags.max_by_key(|lag| lag.age)
    }

    /// Returns the age of the record at a position, or of the next one after a loss. Returns `None` if the read fails.
    async fn of_log(client: &Client, name: &str, position: u64) -> Option<Self> {
        let read = async |position: u64| client.log(name).read(position..=position).next().await;
        let record = match read(position).await? {
            Err(Error::Lost { to: gap_end, .. }) => read(gap_end).await?,
            record => record,
        };

        let written_at = record.ok()?.time.duration_since(std::time::UNIX_EPOCH).ok()?;
        let now = Duration::from_millis(inkfast::internal::unix_time_ms());
        Some(Self { log: name.to_owned(), age: now.saturating_sub(written_at) })
    }

    /// Returns a warning if the lag has reached `WARNING_LAG`.
    pub(super) fn warning(&self) -> Option<Finding> {
        let Self { log, .. } = self;
        let text = format!(
            "log {log} has not been archived for {}: check that `inkfast archive copy` runs; if the archive is no \
             longer used, delete its cursor, which `{command}` shows",
            age(self.age),
            command = CommandLine::new("log cursors").arg(log)
        );
        (self.age >= WARNING_LAG).then(|| Finding {
            logs: vec![log.clone()],
            ..Finding::warning(Code::ArchiveBehind, text)
        })
    }
}
