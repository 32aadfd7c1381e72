//! The health of a cluster, as JSON and as text.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use inkfast_control::health::{ArchivedLog, Health, Severity};
use inkfast_control::text::{RECOVER_ABANDONED, age, counted, mebibytes, up_to};
use serde::Serialize;

use super::bookie::BookiesView;
use super::finding::FindingView;
use super::metastore::StatusView;
use crate::output::to_ms;

/// The printed status. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct ClusterView {
    /// `healthy`, `warning` or `unhealthy`.
    health: &'static str,
    metastore: StatusView,
    bookies: BookiesView,
    /// How many ledgers have one bookie down, how many have two, and so on.
    degraded_ledgers: Vec<DegradedLedgers>,
    /// The ledgers with incomplete replicas.
    incomplete_ledgers: IncompleteLedgers,
    /// How many ledgers have replicas in the wrong racks or group.
    misplaced_ledgers: usize,
    /// How many ledgers have entries without a complete replica on a running bookie.
    unreadable_ledgers: usize,
    /// How many ledgers are open or in recovery, including the segments of logs.
    open_ledgers: usize,
    /// How many of those have no writer.
    abandoned_ledgers: usize,
    /// How many open ledgers could not be recovered now.
    unrecoverable_ledgers: usize,
    /// How many open ledgers would have no ack quorum, even with spare bookies.
    unwritable_ledgers: usize,
    /// The progress of the running rebalances together; null if there is none.
    rebalance: Option<Rebalance>,
    /// How many logs could not be taken over now.
    blocked_logs: usize,
    /// The ids of the bookies that have not registered since the metastore was restored from a backup.
    missing_since_restore: Vec<String>,
    /// How many bookies keep a mirror of the metadata, from which a lost metastore can be restored.
    metadata_mirrors: usize,
    /// The logs that are being archived, those that are furthest behind first.
    archived_logs: Vec<ArchivedLog>,
    /// The age of the oldest record that was found not to be archived. Null if there is none, or it cannot be read.
    archive_lag_ms: Option<u64>,
    /// The age of the newest scheduled backup of the metastore. Null if no member knows one.
    backup_age_ms: Option<u64>,
    /// All that needs attention, most severe first. The next two fields have only the texts.
    findings: Vec<FindingView>,
    /// Why `inkfast status` exits with 1, most severe first. Includes the warnings about certificates.
    problems: Vec<String>,
    /// What needs attention, although it does not make the cluster unhealthy.
    warnings: Vec<String>,
    /// How fast the number of under-replicated ledgers falls. Only with `--watch`, after the first
    /// refresh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) repaired_per_second: Option<f64>,
    /// Whether every client may use every ledger and log. Only the command knows that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) open_access: Option<bool>,
    /// How many logs have an unfinished restore from an archive. The JSON has them among the warnings.
    #[serde(skip)]
    restoring_logs: usize,
    #[serde(skip)]
    down: Option<String>,
}

#[derive(Clone, Copy, Serialize)]
struct IncompleteLedgers {
    count: usize,
    /// An upper bound on the bytes that remain to be copied.
    missing_bytes: u64,
}

#[derive(Clone, Copy, Serialize)]
struct Rebalance {
    planned_bytes: u64,
    finished_bytes: u64,
}

#[derive(Serialize)]
struct DegradedLedgers {
    bookies_away: usize,
    ledgers: usize,
}

impl ClusterView {
    pub(crate) fn new(health: &Health) -> Self {
        // Count the ledgers by how many of their bookies are down: {1: 40, 2: 3} means 40 with one, and 3 with two.
        let down: Vec<_> = health.bookies.iter().filter(|bookie| bookie.is_down()).collect();
        let mut ledgers_by_bookies_down = BTreeMap::<usize, usize>::new();
        for ledger in &health.under_replicated {
            let bookies_down = down.iter().filter(|bookie| bookie.has_replica_of(*ledger)).count();
            *ledgers_by_bookies_down.entry(bookies_down).or_default() += 1;
        }
        // Leave out the ledgers that have incomplete replicas, but no bookie that is down.
        ledgers_by_bookies_down.remove(&0);
        let degraded = |(bookies_away, ledgers)| DegradedLedgers { bookies_away, ledgers };

        let findings_except = |severity| {
            let findings = health.findings.iter().filter(|it| it.severity != severity);
            findings.map(|finding| finding.text.clone()).collect()
        };

        let mut archived_logs = health.archived_logs.clone();
        // A log whose lag is unknown counts as the furthest behind.
        archived_logs.sort_by_key(|log| Reverse(log.unarchived_records.unwrap_or(u64::MAX)));

        let rebalance = if health.rebalances.is_empty() {
            None
        } else {
            Some(Rebalance {
                planned_bytes: health.rebalances.iter().map(|it| it.planned_bytes).sum(),
                finished_bytes: health.rebalances.iter().map(|it| it.finished_bytes).sum(),
            })
        };

        Self {
            archived_logs,
            archive_lag_ms: health.archive_lag.as_ref().map(|lag| to_ms(lag.age)),
            backup_age_ms: health.members.backup_age().map(to_ms),
            // The first finding is the most severe.
            health: match health.findings.first().map(|finding| finding.severity) {
                None => "healthy",
                Some(Severity::Unhealthy) => "unhealthy",
                Some(Severity::Certificate | Severity::Warning) => "warning",
            },
            metastore: StatusView::new(&health.members),
            bookies: BookiesView::new(&health.bookies),
            degraded_ledgers: ledgers_by_bookies_down.into_iter().rev().map(degraded).collect(),
            incomplete_ledgers: IncompleteLedgers {
                count: health.incomplete.len(),
                missing_bytes: health.incomplete.values().sum(),
            },
            misplaced_ledgers: health.misplaced.len(),
            unreadable_ledgers: health.unavailable.unreadable.len(),
            unrecoverable_ledgers: health.unavailable.unrecoverable.len(),
            open_ledgers: health.open.count(),
            abandoned_ledgers: health.open.abandoned().count(),
            unwritable_ledgers: health.unavailable.unwritable.len(),
            rebalance,
            blocked_logs: health.blocked_logs.len(),
            missing_since_restore: health
                .missing_since_restore
                .iter()
                .map(|it| it.to_string())
                .collect(),
            metadata_mirrors: health.bookies.iter().filter(|it| it.has_mirror).count(),
            findings: health.findings.iter().map(FindingView::new).collect(),
            // A finding of the third severity, `Certificate`, is in both lists.
            problems: findings_except(Severity::Warning),
            warnings: findings_except(Severity::Unhealthy),
            repaired_per_second: None,
            open_access: None,
            restoring_logs: health.restoring_logs,
            down: health.bookies.describe_down(),
        }
    }

    /// Writes a line for each kind of unfinished restore: from an archive, and of the metastore.
    fn write_restores(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.restoring_logs > 0 {
            let logs = counted(self.restoring_logs, "log");
            writeln!(f, "restore   UNFINISHED: {logs} not yet restored from the archive")?;
        }
        if !self.missing_since_restore.is_empty() {
            let bookies = counted(self.missing_since_restore.len(), "bookie");
            writeln!(f, "restore   UNFINISHED: waiting for {bookies} to register")?;
        }
        Ok(())
    }

    /// Writes a line such as `ledgers   5 open`, if any ledger is open.
    fn write_open_ledgers(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.open_ledgers == 0 {
            return Ok(());
        }
        write!(f, "\nledgers   {} open", self.open_ledgers)?;
        if self.unwritable_ledgers > 0 {
            write!(f, ", {} without an ack quorum", self.unwritable_ledgers)?;
        }
        if self.unrecoverable_ledgers > 0 {
            write!(f, ", {} whose recovery may fail now", self.unrecoverable_ledgers)?;
        }
        if self.abandoned_ledgers > 0 {
            write!(f, ", {} without a writer: {RECOVER_ABANDONED}", self.abandoned_ledgers)?;
        }
        Ok(())
    }

    /// Writes a line such as `archive   5 logs, up to date`, if any log is being archived.
    ///
    /// The cluster does not store when the archiver has run. But if a record has waited for 20 s, no pass that began in
    /// those 20 s has been completed.
    fn write_archive(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.archived_logs.is_empty() {
            return Ok(());
        }
        write!(f, "\narchive   {}, ", counted(self.archived_logs.len(), "log"))?;
        if let Some(lag_ms) = self.archive_lag_ms {
            write!(f, "last complete pass at least {} ago", age(Duration::from_millis(lag_ms)))
        } else if self.archived_logs.iter().any(ArchivedLog::is_behind) {
            write!(f, "new records wait for the next pass")
        } else {
            write!(f, "up to date")
        }
    }
}

impl fmt::Display for ClusterView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_restores(f)?;
        writeln!(f, "{}\n", self.metastore)?;
        writeln!(f, "{}\n", self.bookies)?;

        write!(f, "VERSION  DAEMON")?;
        let members = self.metastore.versions().map(|daemon| ("metastore", daemon));
        let bookies = self.bookies.versions().map(|daemon| ("bookie", daemon));
        for (kind, (name, version)) in members.chain(bookies) {
            write!(f, "\n{:<7}  {kind} {name}", version.unwrap_or("-"))?;
        }

        for DegradedLedgers { bookies_away, ledgers } in &self.degraded_ledgers {
            let ledgers = counted(*ledgers, "ledger");
            let bookies = counted(*bookies_away, "bookie");
            // A bookie that has only timed out is not called down.
            let state = if self.down.is_some() { "down" } else { "unavailable" };
            write!(f, "\n\n{ledgers} with {bookies} {state}")?;
        }
        if let Some(down) = &self.down {
            write!(f, "\n\n{down}")?;
        }
        if self.unreadable_ledgers > 0 {
            write!(
                f,
                "\n\n{} cannot be read completely",
                counted(self.unreadable_ledgers, "ledger")
            )?;
        }
        if self.blocked_logs > 0 {
            write!(f, "\n\n{} cannot be taken over", counted(self.blocked_logs, "log"))?;
        }

        let IncompleteLedgers { count, missing_bytes } = self.incomplete_ledgers;
        if count > 0 {
            let ledgers = counted(count, "ledger");
            let bytes = up_to(missing_bytes);
            write!(f, "\n\nbookies are missing entries of {ledgers}{bytes}")?;
        }
        if self.misplaced_ledgers > 0 {
            write!(f, "\n\n{}", counted(self.misplaced_ledgers, "misplaced ledger"))?;
        }
        if let Some(Rebalance { planned_bytes, finished_bytes }) = self.rebalance {
            let left = mebibytes(planned_bytes.saturating_sub(finished_bytes));
            write!(f, "\n\nrebalancing: {left} of {} left", mebibytes(planned_bytes))?;
        }
        for bookie in &self.missing_since_restore {
            write!(
                f,
                "\n\nbookie {bookie} has not registered since the metastore was recovered or restored"
            )?;
        }
        for warning in &self.warnings {
            write!(f, "\n\nWARNING: {warning}")?;
        }

        // A ledger can both have a bookie down and be incomplete, so the estimate takes the larger count, not the sum.
        let degraded: usize = self.degraded_ledgers.iter().map(|degraded| degraded.ledgers).sum();
        let under_replicated = degraded.max(self.incomplete_ledgers.count);
        if let Some(rate) = self.repaired_per_second
            && rate > 0.0
            && under_replicated > 0
        {
            let seconds_left = under_replicated as f64 / rate;
            write!(f, "\nrepairing {rate:.0} ledgers/s, {seconds_left:.0} s left")?;
        }

        writeln!(f)?;
        if self.open_access == Some(true) {
            write!(
                f,
                "\naccess    open to every client; `inkfast access close` enforces the ACLs"
            )?;
        }
        match self.metadata_mirrors {
            0 => write!(f, "\nmirrors   none yet: only a backup protects the metadata")?,
            count => write!(
                f,
                "\nmirrors   the metadata can be restored from {}",
                counted(count, "bookie")
            )?,
        }
        if let Some(backup_age) = self.backup_age_ms.map(Duration::from_millis) {
            write!(f, "\nbackup    the newest was written {} ago", age(backup_age))?;
        }
        self.write_archive(f)?;
        self.write_open_ledgers(f)?;
        write!(f, "\nhealth    {}", self.health)
    }
}
