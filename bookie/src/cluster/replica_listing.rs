//! Finds the bookie's replicas that are not proven complete, after a start and whenever changes may have been missed.
//!
//! One such search is a *listing*. A replica is *marked* if the catalog says that it is incomplete. The *evidence* that
//! it is complete is the bookie's record in the catalog that it has verified the replica.
//!
//! Reading the metadata of a million ledgers takes long, so the [checks](super::replica_checks) get the results in
//! parts, the most urgent first:
//! 1. A scan of the replicas' records finds the marked ones.
//! 2. The ledgers are read page by page, from the newest to the oldest. Replicas of closed ledgers that lack only the
//!    evidence, as all do after a recovery of the metastore, are verified a page at a time, and need no check.
//!
//! The [inventory](super::inventory) requests the listings, and gets every ledger that they read.

use std::collections::BTreeSet;

use inkfast_catalog::CatalogError;
use inkfast_catalog::history::HistoryPoint;
use inkfast_catalog::incomplete::{RecordedReplica, ReplicaPage, ReplicaRecord};
use inkfast_protocol::LedgerId;
use inkfast_wire::Backoff;
use tokio::sync::mpsc;

use super::inventory::WatchNumber;
use super::own_replicas::OwnReplicas;

const BACKOFF: Backoff = Backoff::from_millis(100, 2000);

/// A part of a listing's result.
pub(super) enum Listed {
    /// These replicas need a check.
    Unverified(Vec<LedgerId>),
    /// All replicas that need a check were reported, by a listing that began at this state of the metastore.
    End(WatchNumber, HistoryPoint),
}

/// The ledger ids that one page of the first scan has covered. `None` is no bound.
struct IdRange {
    after: Option<LedgerId>,
    last: Option<LedgerId>,
}

struct ReplicaListing<'a> {
    replicas: &'a OwnReplicas,
    /// The watch that has requested the listing.
    watch: WatchNumber,
    results: &'a mpsc::Sender<Listed>,
}

/// Begins a listing after each request. Neither a request nor an error restarts a running listing, so each one ends.
pub(super) async fn run(replicas: &OwnReplicas, results: mpsc::Sender<Listed>) {
    loop {
        let watch = replicas.inventory.until_listing_is_needed().await;
        let listing = ReplicaListing { replicas, watch, results: &results };
        let begun_at = retry(|| replicas.client.catalog().history()).await.point();
        let (marked, ranges) = listing.find_marked().await;
        // The marked replicas are reported together, so that the checks can sort them by urgency.
        listing.report(marked.iter().copied().collect()).await;
        for range in ranges.iter().rev() {
            listing.list_range(range, &marked).await;
        }
        // The receiver lives as long as this task.
        let _ = results.send(Listed::End(watch, begun_at)).await;
    }
}

impl ReplicaListing<'_> {
    /// Returns the marked replicas, and ascending ranges that cover all ledger ids.
    async fn find_marked(&self) -> (BTreeSet<LedgerId>, Vec<IdRange>) {
        let mut marked = BTreeSet::new();
        let mut ranges = Vec::new();
        let mut after = None;
        loop {
            let ReplicaPage { mut records, continues_after } = self.page(after).await;
            records.retain(|(_, record)| record.missing.is_some());
            for replica in self.unverified_among(&records).await {
                marked.insert(replica.ledger.value.ledger);
            }

            ranges.push(IdRange { after, last: continues_after });
            if continues_after.is_none() {
                return (marked, ranges);
            }
            after = continues_after;
        }
    }

    /// Verifies or reports the unverified replicas in a range, except those that were `reported` before.
    ///
    /// The range takes more than one page if ledgers have moved to the bookie since the first scan.
    async fn list_range(&self, range: &IdRange, reported: &BTreeSet<LedgerId>) {
        let mut after = range.after;
        loop {
            let ReplicaPage { mut records, continues_after } = self.page(after).await;
            records.retain(|(ledger, _)| {
                range.last.is_none_or(|last| *ledger <= last) && !reported.contains(ledger)
            });
            self.verify_or_report(self.unverified_among(&records).await).await;

            let Some(reached) = continues_after else { return };
            if range.last.is_some_and(|last| reached >= last) {
                return;
            }
            after = Some(reached);
        }
    }

    async fn verify_or_report(&self, unverified: Vec<RecordedReplica>) {
        let mut closed = Vec::new();
        let mut to_check = Vec::new();
        for replica in unverified {
            let is_closed = replica.ledger.value.entry_count().is_some();
            if is_closed && replica.record.missing.is_none() {
                closed.push(replica);
            } else {
                to_check.push(replica.ledger.value.ledger);
            }
        }
        self.report(to_check).await;

        if !closed.is_empty() {
            self.until_registered().await;
            self.report(self.replicas.verify_closed(&closed).await).await;
        }
    }

    /// Waits until this process may record replicas as complete. A recovered metastore has no registrations at first.
    async fn until_registered(&self) {
        let OwnReplicas { client, bookie, process, .. } = self.replicas;
        let mut backoff = BACKOFF;
        while retry(|| client.catalog().registered(*bookie, *process)).await.is_none() {
            backoff.wait().await;
        }
    }

    async fn page(&self, after: Option<LedgerId>) -> ReplicaPage {
        retry(|| self.replicas.client.catalog().replica_page(self.replicas.bookie, after)).await
    }

    /// Reads the ledgers of some records, and adds them to the inventory. Returns the unverified replicas.
    async fn unverified_among(
        &self,
        records: &[(LedgerId, ReplicaRecord)],
    ) -> Vec<RecordedReplica> {
        let OwnReplicas { client, bookie, inventory, .. } = self.replicas;
        let mut replicas = retry(|| client.catalog().replicas_among(*bookie, records)).await;
        for replica in &replicas {
            inventory.on_listed(self.watch, &replica.ledger.value);
        }
        replicas.retain(|replica| !replica.record.proves(&replica.ledger));
        replicas
    }

    async fn report(&self, ledgers: Vec<LedgerId>) {
        if !ledgers.is_empty() {
            // The receiver lives as long as this task.
            let _ = self.results.send(Listed::Unverified(ledgers)).await;
        }
    }
}

/// Repeats a read until it succeeds.
async fn retry<T, F>(read: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, CatalogError>>,
{
    let mut backoff = BACKOFF;
    loop {
        match read().await {
            Ok(found) => return found,
            Err(error) if error.is_metastore_unavailable() => {
                tracing::debug!(%error, "replicas not listed, retrying");
            }
            Err(error) => tracing::warn!(%error, "replicas not listed, retrying"),
        }
        backoff.wait().await;
    }
}
