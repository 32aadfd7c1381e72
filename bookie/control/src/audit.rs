//! Checks whether bookies have every confirmed entry of their [replicas](inkfast_protocol::replica).

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use inkfast::internal::Connections;
use inkfast::{Client, Error};
use inkfast_catalog::replication_status::{BookieReplicas, ReplicationStatus};
use inkfast_protocol::messages::{CheckReplicas, ReplicaProgress, ReplicaSpans};
use inkfast_protocol::replica::Progress;
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata, Refusal};
use inkfast_wire::Backoff;
use tokio::time::{Duration, Instant};

/// The most spans in one request, unless a single ledger has more.
const REQUEST_SPANS_MAX: usize = 256;
/// How long a replica may lag. Entries that are in flight, and small gaps, arrive within this time.
const LAG_MAX: Duration = Duration::from_millis(1500);
/// How long bookies may take to compare large replicas.
const COMPARISON_TIME_MAX: Duration = Duration::from_secs(10);
/// The backoff before lagging replicas are checked again.
const RECHECK_BACKOFF: Backoff = Backoff::from_millis(20, 400);

/// The check of some replicas.
struct Audit<'a> {
    connections: &'a Connections,
    ledgers: BTreeMap<LedgerId, AuditedLedger<'a>>,
    /// The outcome of the last request to each bookie.
    bookies: BTreeMap<BookieId, Response>,
}

struct AuditedLedger<'a> {
    metadata: &'a LedgerMetadata,
    /// Above all entries that were confirmed before the audit began.
    end: EntryId,
    progress: BTreeMap<BookieId, Progress>,
    /// The bookies whose replicas are not known to reach the end.
    pending: BTreeSet<BookieId>,
}

enum Response {
    Checked { is_refilling: bool },
    Failed(Refusal),
}

/// Returns the state of all replicas, as the metastore and the running bookies report it. A replica that is
/// not reported as under-replicated has every entry that was confirmed before this call.
pub async fn replication_status(client: &Client) -> Result<ReplicationStatus, Error> {
    run(client, &mut |_| {}).await
}

/// Returns, for each of some ledgers that are not closed, an entry above all that were confirmed before this
/// call, as far as the bookies respond.
pub async fn confirmed_ends(
    client: &Client,
    ledgers: &[LedgerMetadata],
) -> BTreeMap<LedgerId, EntryId> {
    let replicas = ledgers.iter().map(|ledger| (ledger, ledger.bookies())).collect();
    let bookies = ledgers.iter().flat_map(LedgerMetadata::bookies).collect();
    let audit = Audit::run(client.bookies().connections(), &bookies, replicas).await;
    audit.ledgers.into_iter().map(|(ledger, audited)| (ledger, audited.end)).collect()
}

/// Like [`replication_status`], and shows `observe` every ledger.
pub(crate) async fn run(
    client: &Client,
    observe: &mut (dyn FnMut(&LedgerMetadata) + Send),
) -> Result<ReplicationStatus, Error> {
    let mut status = client.catalog().replication_status().await?;
    let connections = client.bookies().connections();
    join_all(status.bookies.iter_mut().map(|(id, replicas)| probe(connections, *id, replicas)))
        .await;
    let unverified = client.catalog().unverified_ledgers(&status, observe).await?;
    let running = status.bookies.iter().filter(|(_, replicas)| replicas.has_responded());
    let running = running.map(|(bookie, _)| *bookie).collect();
    let replicas = unverified.iter().map(|(ledger, bookies)| (ledger, bookies.clone())).collect();
    let audit = Audit::run(connections, &running, replicas).await;
    for AuditedLedger { metadata, pending, end, .. } in audit.ledgers.into_values() {
        status.ends.extend(metadata.entry_count().is_none().then_some((metadata.ledger, end)));
        pending.into_iter().for_each(|bookie| status.note_incomplete(bookie, metadata));
    }
    for (bookie, response) in audit.bookies {
        let replicas = status.bookies.entry(bookie).or_default();
        match response {
            Response::Checked { is_refilling } => replicas.is_refilling = is_refilling,
            Response::Failed(refusal) => replicas.unresponsive = Some(refusal),
        }
    }
    Ok(status)
}

/// Probes a registered bookie. A bookie that is just restarting gets a moment.
async fn probe(connections: &Connections, bookie: BookieId, replicas: &mut BookieReplicas) {
    let Some(registration) = &replicas.registration else { return };
    let (began, mut backoff) = (Instant::now(), RECHECK_BACKOFF);
    loop {
        match crate::probe::run(connections, bookie, registration).await {
            Ok(it) => return (replicas.faults, replicas.has_mirror) = (it.faults, it.has_mirror),
            Err(_) if began.elapsed() < LAG_MAX => backoff.wait().await,
            Err(refusal) => return replicas.unresponsive = Some(refusal),
        }
    }
}

impl<'a> Audit<'a> {
    /// Sends a request to each of `bookies`, and checks the given replicas of ledgers on them.
    async fn run(
        connections: &'a Connections,
        bookies: &BTreeSet<BookieId>,
        replicas: Vec<(&'a LedgerMetadata, BTreeSet<BookieId>)>,
    ) -> Self {
        let ledgers = replicas.into_iter().map(|(metadata, pending)| {
            let progress = BTreeMap::new();
            (metadata.ledger, AuditedLedger { metadata, end: EntryId::MAX, progress, pending })
        });
        let mut audit = Self { connections, ledgers: ledgers.collect(), bookies: BTreeMap::new() };
        let (began, mut backoff) = (Instant::now(), RECHECK_BACKOFF);
        let mut asked = bookies.clone();
        loop {
            audit.ask(&asked).await;
            asked = bookies.intersection(&audit.unsettled()).copied().collect();
            let patience = if audit.is_comparing() { COMPARISON_TIME_MAX } else { LAG_MAX };
            if asked.is_empty() || began.elapsed() >= patience {
                return audit;
            }
            backoff.wait().await;
        }
    }

    /// Asks bookies for the progress of their pending replicas.
    async fn ask(&mut self, bookies: &BTreeSet<BookieId>) {
        let responses = join_all(bookies.iter().map(|bookie| self.ask_one(*bookie))).await;
        let mut joined = BTreeSet::new();
        for (bookie, (response, progress)) in bookies.iter().zip(responses) {
            for (ledger, progress) in progress.iter().filter_map(ReplicaProgress::parse) {
                if let Some(audited) = self.ledgers.get_mut(&ledger)
                    && audited.progress.insert(*bookie, progress).is_none()
                {
                    joined.insert(ledger);
                }
            }
            self.bookies.insert(*bookie, response);
        }
        for AuditedLedger { metadata, end, progress, pending } in self.ledgers.values_mut() {
            // Later responses include later entries, so the end only falls. But the first response of a bookie
            // may have entries that no other has reported.
            let newest = metadata.confirmed_end_max(progress);
            *end = if joined.contains(&metadata.ledger) { newest } else { newest.min(*end) };
            pending.extend(progress.keys());
            pending.retain(|it| progress.get(it).is_none_or(|it| it.complete_below < *end));
        }
    }

    async fn ask_one(&self, bookie: BookieId) -> (Response, Vec<ReplicaProgress>) {
        let pending = self.ledgers.values().filter(|audited| audited.pending.contains(&bookie));
        let replicas: Vec<_> = pending.map(|audited| audited.metadata.replica(bookie)).collect();
        let mut replicas = replicas.into_iter().peekable();
        let mut progress = Vec::new();
        loop {
            let (mut request, mut spans) = (CheckReplicas::default(), 0);
            while let Some(replica) = replicas.next_if(|_| spans < REQUEST_SPANS_MAX) {
                spans += replica.spans.len();
                request.replicas.push(ReplicaSpans::new(&replica));
            }
            match self.connections.check_replicas(bookie, &request).await {
                Ok(response) => {
                    progress.extend(response.replicas);
                    if replicas.peek().is_none() {
                        let is_refilling = response.is_refilling;
                        return (Response::Checked { is_refilling }, progress);
                    }
                }
                Err(refusal) => return (Response::Failed(refusal), progress),
            }
        }
    }

    /// Returns the bookies that have failed or have pending replicas.
    fn unsettled(&self) -> BTreeSet<BookieId> {
        let failed = self.bookies.iter().filter(|(_, it)| matches!(it, Response::Failed(_)));
        let pending = self.ledgers.values().flat_map(|audited| &audited.pending);
        failed.map(|(bookie, _)| bookie).chain(pending).copied().collect()
    }

    /// Returns whether a bookie has run out of time before it found a missing entry.
    fn is_comparing(&self) -> bool {
        self.ledgers.values().any(|AuditedLedger { pending, progress, .. }| {
            pending.iter().filter_map(|bookie| progress.get(bookie)).any(|it| !it.is_missing)
        })
    }
}
