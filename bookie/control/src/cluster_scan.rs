//! A scan of a whole cluster: its health, and the size, write rate and lag of every log. The console and
//! `inkfast log stats` both report from it. The console's JSON calls a scan a *survey*.
//!
//! A scan reads all ledgers. Rates are their growth since the previous scan,
//! so a record counts once, however many replicas it has.

use std::sync::Arc;

use inkfast::internal::Permissions;
use inkfast::internal::unix_time_ms;
use inkfast::ledger::LedgerMetadata;
use inkfast::{Client, Error};
use inkfast_catalog::access::Subject;
use inkfast_metastore::RemoteMetastore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::ends::OpenLedger;
use crate::health::Health;
use crate::logs::Logs;

use rates::Rates;

pub use ledgers::{Ledger, Ledgers};
pub use logs::{CursorStats, LogStats};
pub use totals::Totals;

mod ledgers;
mod logs;
mod rates;
mod sizes;
mod totals;

/// The first stage of a [`ClusterScan`]: the health, and the metadata.
pub struct MetadataScan {
    /// The health.
    pub health: Arc<Health>,
    ledgers: Ledgers,
    open: Vec<OpenLedger>,
    logs: Logs,
}

/// The state of a cluster.
pub struct ClusterScan {
    /// The health.
    pub health: Arc<Health>,
    /// When the sizes were read.
    pub taken_at: Instant,
    /// The same as Unix time.
    pub time_ms: u64,
    /// All ledgers.
    pub ledgers: Ledgers,
    /// Sorted by name.
    pub logs: Vec<LogStats>,
    /// The cursors of all logs, with the largest lag first.
    pub cursors: Vec<CursorStats>,
    /// The sums over all ledgers and logs.
    pub totals: Totals,
}

impl MetadataScan {
    /// Evaluates the health, and keeps the metadata that it reads.
    pub async fn read(client: &Client, store: &RemoteMetastore) -> Result<Self, Error> {
        let permissions = Permissions::read(client).await?;
        let mut ledgers = Ledgers::default();
        let mut open = Vec::new();
        let mut observe = |ledger: &LedgerMetadata| {
            ledgers.add(ledger);

            // `complete` asks the bookies for the sizes of the `open` ledgers, which needs permission to read them.
            if let Some(open_ledger) = OpenLedger::of(ledger)
                && permissions.may_read(&Subject::of(ledger))
            {
                open.push(open_ledger);
            }
        };

        let (health, logs) = Health::scan(client, store, &mut observe).await?;
        Ok(Self { health: Arc::new(health), ledgers, open, logs })
    }

    /// Adds the sizes of open ledgers, and the rates since a previous scan.
    pub async fn complete(
        self,
        client: &Client,
        previous: Option<Arc<ClusterScan>>,
    ) -> Result<ClusterScan, Error> {
        let Self { health, mut ledgers, open, logs } = self;
        let taken_at = Instant::now();
        let time_ms = unix_time_ms();
        let previous_ledgers = previous.as_ref().map(|previous| &previous.ledgers);
        sizes::read(client, &health, open, &mut ledgers, previous_ledgers).await;

        // Summarizing 100,000 logs takes long, so it runs on a blocking thread: a daemon may have only one worker
        // thread.
        let summarize = move || {
            let rates = previous.map_or_else(Rates::default, |previous| {
                let elapsed = taken_at - previous.taken_at;
                Rates::between(&previous.ledgers, &ledgers, elapsed, &health)
            });
            let cursors = logs::cursors(&logs, &ledgers);
            let stats = logs::summarize(&logs, &ledgers, &rates, &health);
            let totals = Totals::new(&health, &ledgers, &stats, rates.total);
            ClusterScan { health, taken_at, time_ms, ledgers, logs: stats, cursors, totals }
        };
        let interrupted = |error| Error::Invalid(format!("the scan was interrupted: {error}"));
        spawn_blocking(summarize).await.map_err(interrupted)
    }
}

impl ClusterScan {
    /// Returns the figures of a log.
    pub fn log(&self, name: &str) -> Option<&LogStats> {
        self.logs.binary_search_by(|log| log.log.as_str().cmp(name)).ok().map(|at| &self.logs[at])
    }
}
