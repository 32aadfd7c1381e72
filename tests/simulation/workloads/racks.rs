//! Logs that must survive the loss of a rack. Clients take them from each other, and often abandon their writers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::join_all;
use inkfast::ledger::{BookieId, Fragment};
use inkfast::{Client, Config, Log, LogOptions, LogWriter, Replication};
use inkfast_catalog::access::{Grant, Right};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::connect;
use crate::cluster::Shape;
use crate::cluster::security;
use crate::oracle::Oracle;

/// The rack of a server is its index modulo three.
pub(crate) const RACKS: [&str; 3] = ["a", "b", "c"];
/// The logs with `survive_rack_loss`.
pub(crate) const STRICT_LOGS: [&str; 2] = ["orders", "payments"];

/// The confirmed records of each log, by position.
#[derive(Clone, Default)]
pub(crate) struct Confirmed(Arc<Mutex<BTreeMap<String, BTreeMap<u64, Bytes>>>>);

/// Returns the grants of a client.
pub(crate) fn grants() -> Vec<Grant> {
    security::grants(&STRICT_LOGS, &[Right::Write])
}

/// Runs a client's process.
pub(crate) async fn run(
    config: Config,
    oracle: Oracle,
    confirmed: Confirmed,
    (machine, shape): (usize, Shape),
) {
    let Some(client) = connect(config, &oracle, machine).await else { return };
    let write = async |(name, ensemble)| {
        let options = LogOptions::default().with_survive_rack_loss(true).with_segment_bytes(20_000);
        let log = client
            .log(name)
            .with_options(options.with_replication(Replication::new(ensemble, 3, 2).unwrap()));
        while !oracle.is_over() {
            if let Ok(writer) = log.take_over().await {
                for _ in 0..fastrand::u8(..40) {
                    if oracle.is_over() || !confirmed.append(&writer).await {
                        break;
                    }
                    sleep(Duration::from_millis(fastrand::u64(..400))).await;
                }
            }
            sleep(Duration::from_millis(fastrand::u64(..8000))).await;
        }
    };
    // With nine bookies, the second log is striped.
    join_all(STRICT_LOGS.into_iter().zip([3, shape.bookies - 3]).map(write)).await;
}

impl Confirmed {
    /// Appends a record, and returns whether it was confirmed.
    pub(crate) async fn append(&self, writer: &LogWriter) -> bool {
        let record: Bytes = std::iter::repeat_with(|| fastrand::u8(..)).take(2000).collect();
        let Ok(position) = async { writer.append(record.clone()).await?.await }.await else {
            return false;
        };
        let mut logs = self.0.lock();
        let earlier =
            logs.entry(writer.log().name().to_owned()).or_default().insert(position, record);
        assert!(earlier.is_none(), "position {position} was confirmed twice");
        true
    }

    /// Returns a copy that later confirmations do not change.
    pub(crate) fn snapshot(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }

    /// Panics unless a log has every record that was confirmed before this call.
    pub(crate) async fn check(&self, log: &Log) {
        let confirmed = self.0.lock().get(log.name()).cloned().unwrap_or_default();
        let Some(last) = confirmed.keys().next_back().copied() else { return };
        let records: Vec<_> = log.read(..=last).try_collect().await.unwrap();
        for (position, bytes) in confirmed {
            let found = records.get(usize::try_from(position).unwrap()).map(|record| &record.bytes);
            assert!(found == Some(&bytes), "log {} has lost record {position}", log.name());
        }
    }
}

/// Returns the ledgers that have two replicas of an entry in one rack, among the fragments that `pick` selects. It
/// does not use the code that it checks.
pub(crate) async fn crowded(
    client: &Client,
    pick: fn(&inkfast::ledger::LedgerMetadata) -> &[Fragment],
) -> Result<Vec<inkfast::ledger::LedgerMetadata>, inkfast::Error> {
    let mut ledgers: Vec<_> = client.list_ledgers(None).try_collect().await?;
    let roster = client.catalog().roster().await?;
    let is_crowded = |Fragment { ensemble, .. }: &Fragment| {
        let racks: Vec<_> = ensemble
            .iter()
            .chain(ensemble)
            .map(|it: &BookieId| &roster.bookies[it].registration.rack)
            .collect();
        racks.windows(3).any(|write_set| BTreeSet::from_iter(write_set).len() < 3)
    };
    ledgers.retain(|ledger| pick(ledger).iter().any(is_crowded));
    Ok(ledgers)
}
