//! `inkfast status`. Every healthy report is checked against the disks.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast::{EntryId, Error, LedgerId, LedgerMetadata};
use inkfast_metastore::{Metastore, Scan, Version};
use tokio::time::sleep;

use super::Operator;
use crate::invariants::healthy_means_replicated;
use crate::world::elapsed;

/// The manuals' `until inkfast status; do sleep 1; done`.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two reports while the operator has nothing else to do.
const WATCH_INTERVAL_MAX_MS: u64 = 8000;

impl Operator {
    pub(super) async fn wait_until_healthy(&self) {
        while !self.is_healthy().await {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks for the status at random times until the plan ends.
    pub(super) async fn watch_status(&mut self) {
        loop {
            let interval = Duration::from_millis(self.plan.random.u64(..WATCH_INTERVAL_MAX_MS));
            if elapsed() + interval >= self.plan.end {
                return;
            }
            sleep(interval).await;
            self.is_healthy().await;
        }
    }

    async fn is_healthy(&self) -> bool {
        match self.checked_status().await {
            Err(error) if error.is_metastore_unavailable() => false,
            checked => checked.unwrap(),
        }
    }

    async fn checked_status(&self) -> Result<bool, Error> {
        let confirmed = self.confirmed_ends().await?;
        let began = self.store.scan(Scan::new("no such key")).await?.revision;
        let status = self.session.client.replication_status().await?;
        if !status.is_healthy() {
            let lacking = status.under_replicated();
            tracing::info!(target: "fault", ?lacking, "the operator is told: unhealthy");
            return Ok(false);
        }
        let exempt = self.plan.loses_data.then(|| self.session.shape.unlucky_bookie());
        let read = move |cluster: &mut _| healthy_means_replicated::Disks::read(cluster, exempt);
        let disks = self.shell.run(read).await;
        for metadata in self.ledgers_unchanged_since(began).await? {
            let end = confirmed.get(&metadata.ledger).copied().unwrap_or(EntryId::FIRST);
            if let Err(violation) = healthy_means_replicated::check(&disks, &metadata, end) {
                self.session.oracle.violation(violation);
            }
        }
        self.session.oracle.count("healthy reports checked");
        Ok(true)
    }

    /// Returns for each ledger that is written the entry after the last one that a client was told of.
    async fn confirmed_ends(&self) -> Result<BTreeMap<LedgerId, EntryId>, Error> {
        let oracle = &self.session.oracle;
        let ledgers = oracle.ledgers().into_iter();
        let mut ends: BTreeMap<_, _> =
            ledgers.map(|(ledger, known)| (ledger, EntryId::after(known.confirmed))).collect();
        for name in oracle.logs.names() {
            let end = oracle.logs.end(&name);
            if let Some(log) = self.session.client.catalog().log(&name).await? {
                let last = log.value.last();
                ends.insert(last.ledger, EntryId::new(end.saturating_sub(last.first)));
            }
        }
        Ok(ends)
    }

    /// Returns the metadata that has not changed since a revision. A report may be about either version of the
    /// others.
    async fn ledgers_unchanged_since(
        &self,
        revision: Version,
    ) -> Result<Vec<LedgerMetadata>, Error> {
        let (mut ledgers, mut scan) = (Vec::new(), Scan::new("ledgers/"));
        loop {
            let page = self.store.scan(scan.clone()).await?;
            let unchanged = page.entries.iter().filter(|found| found.version <= revision);
            ledgers.extend(unchanged.map(|found| LedgerMetadata::decode(&found.value).unwrap()));
            if !page.more {
                return Ok(ledgers);
            }
            scan.after = page.entries.last().map(|found| found.key.clone());
        }
    }
}
