//! Decides whether a ledger's writer is gone, so that the ledger may be recovered, which fences that writer.
//!
//! A writer keeps a session with each bookie of its last fragment, also while it is idle. It is gone only if every
//! bookie that can observe it states that it has no such session. An error or a timeout is no evidence. A writer that
//! is frozen or cut off loses its sessions too, so whoever acts on the decision first waits for [`GRACE`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use inkfast::Client;
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::messages::{
    CheckReplicas, FenceStatus, ReplicaProgress, ReplicaSpans, ReplicasProgress, kind,
};
use inkfast_protocol::replica::Replica;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, LedgerState};
use inkfast_wire::Frame;
use tokio::time::timeout;

use crate::ends::places;

/// How long a ledger must be without its writer before it is recovered. A live writer reconnects sooner.
pub const GRACE: Duration = Duration::from_secs(10);
/// The most ledgers in one request.
const REQUEST_LEDGERS_MAX: usize = 1024;

/// What is known about the writer of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// A bookie has a session with the writer.
    Connected,
    /// No bookie has a session with the writer, or the writer is already fenced.
    Gone {
        /// Whether a recovery may find any entry.
        may_have_entries: bool,
    },
    /// The bookies cannot tell.
    Unknown,
}

/// What one bookie has stated about the writer of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Connected,
    NotConnected {
        has_entry: bool,
    },
    /// The bookie has not responded, or its release cannot tell.
    Silent,
}

/// Asks for the writers of many ledgers, with a few requests to each bookie.
pub struct WriterQuery<'a> {
    client: &'a Client,
    request_timeout: Duration,
    /// The bookies that are not asked again, because a request has failed.
    silent: BTreeSet<BookieId>,
}

impl Writer {
    /// Returns whether the writer is known to be gone.
    pub const fn is_gone(self) -> bool {
        matches!(self, Self::Gone { .. })
    }
}

impl From<&FenceStatus> for Report {
    fn from(status: &FenceStatus) -> Self {
        if status.has_writer {
            Self::Connected
        } else if status.has_no_writer {
            Self::NotConnected { has_entry: status.last_entry.is_some() }
        } else {
            Self::Silent
        }
    }
}

impl From<&ReplicaProgress> for Report {
    fn from(progress: &ReplicaProgress) -> Self {
        match progress.has_writer {
            Some(true) => Self::Connected,
            Some(false) => Self::NotConnected { has_entry: progress.last.is_some() },
            None => Self::Silent,
        }
    }
}

impl<'a> WriterQuery<'a> {
    /// Creates a query that waits for each bookie's response for at most `request_timeout`.
    pub const fn new(client: &'a Client, request_timeout: Duration) -> Self {
        Self { client, request_timeout, silent: BTreeSet::new() }
    }

    /// Returns the writer of each ledger among `ledgers` that is not closed. A bookie that fails delays only one call.
    pub async fn writers(
        &mut self,
        roster: &Roster,
        ledgers: &[LedgerMetadata],
    ) -> BTreeMap<LedgerId, Writer> {
        let mut ledgers_by_bookie = BTreeMap::<_, Vec<_>>::new();
        // Nobody is asked about a ledger in recovery, because `judge` then needs no response.
        for ledger in ledgers.iter().filter(|ledger| ledger.state == LedgerState::Open) {
            for &bookie in &ledger.last_fragment().ensemble {
                if is_writable(roster, bookie) && !self.silent.contains(&bookie) {
                    ledgers_by_bookie.entry(bookie).or_default().push(ledger);
                }
            }
        }

        let asking: Vec<_> =
            ledgers_by_bookie.iter().map(|(bookie, ledgers)| self.ask(*bookie, ledgers)).collect();
        let responses = join_all(asking).await;
        let mut reports = BTreeMap::new();
        for (&bookie, response) in ledgers_by_bookie.keys().zip(responses) {
            match response {
                Some(replicas) => reports
                    .extend(replicas.iter().map(|it| ((it.ledger, bookie), Report::from(it)))),
                None => drop(self.silent.insert(bookie)),
            }
        }

        let writer_of = |ledger: &LedgerMetadata| {
            let report_of = |bookie| reports.get(&(ledger.ledger.get(), bookie)).copied();
            (ledger.ledger, judge_for_operator(ledger, roster, report_of))
        };
        ledgers.iter().filter(|ledger| ledger.entry_count().is_none()).map(writer_of).collect()
    }

    /// Returns what a bookie reports about its replicas of some ledgers, or `None` if it fails.
    async fn ask(
        &self,
        bookie: BookieId,
        ledgers: &[&LedgerMetadata],
    ) -> Option<Vec<ReplicaProgress>> {
        // A replica without spans gives the bookie nothing to compare.
        let without_spans = |ledger: &&LedgerMetadata| {
            let replica = Replica { spans: Vec::new(), ..ledger.replica(bookie) };
            ReplicaSpans::new(&replica, ledger.writer)
        };

        let connections = self.client.bookies().connections();
        let mut replicas = Vec::new();
        for batch in ledgers.chunks(REQUEST_LEDGERS_MAX) {
            let request = CheckReplicas { replicas: batch.iter().map(without_spans).collect() };
            let request = Frame::message(kind::CHECK_REPLICAS, &request);
            let call =
                connections.call::<ReplicasProgress>(bookie, request, kind::REPLICAS_PROGRESS);
            replicas.extend(timeout(self.request_timeout, call).await.ok()?.ok()?.replicas);
        }
        Some(replicas)
    }
}

/// Returns whether a bookie can tell that a writer is gone. A withdrawn one closes the sessions of live writers too. So
/// does a full one, but retention must be able to free its space, and fencing is safe.
pub(crate) fn is_observer(roster: &Roster, bookie: BookieId) -> bool {
    roster.bookies.get(&bookie).is_some_and(|entry| entry.is_running && !entry.is_withdrawn())
}

fn is_writable(roster: &Roster, bookie: BookieId) -> bool {
    roster.bookies.get(&bookie).is_some_and(RosterEntry::is_writable)
}

/// Asks those bookies of a ledger's last fragment that can observe its writer. Bookies of all releases respond to this.
pub(crate) async fn find(
    client: &Client,
    ledger: &LedgerMetadata,
    is_observer: impl Fn(BookieId) -> bool,
) -> Writer {
    let connections = client.bookies().connections();
    let deadline = connections.deadlines().add;
    let ensemble = ledger.last_fragment().ensemble.iter().copied();

    // Nobody is asked about a ledger that is not open, because `judge` then needs no response.
    let observers =
        ensemble.filter(|bookie| ledger.state == LedgerState::Open && is_observer(*bookie));

    let should_fence = false;
    let requests: Vec<_> = observers
        .map(|bookie| connections.status(bookie, ledger.into(), should_fence, deadline))
        .collect();
    let responses = join_all(requests).await;
    let reports =
        responses.iter().map(|response| response.as_ref().map_or(Report::Silent, Report::from));
    judge(ledger, &Vec::from_iter(reports))
}

/// Judges a writer for a command or a metric, from the reports that have arrived.
///
/// Only writable bookies are observers, because a full one refuses the sessions of live writers too. Until a recovery
/// has begun, the writer also counts as unknown if the bookies that are not running could form an ack quorum: they may
/// only be cut off from the metastore, and still confirm its entries.
pub(crate) fn judge_for_operator(
    ledger: &LedgerMetadata,
    roster: &Roster,
    report_of: impl Fn(BookieId) -> Option<Report>,
) -> Writer {
    let fragment = ledger.last_fragment();
    let observers = fragment.ensemble.iter().filter(|bookie| is_writable(roster, **bookie));
    let reports = observers.map(|bookie| report_of(*bookie).unwrap_or(Report::Silent));
    let running = places(fragment, |bookie| roster.is_running(bookie));
    let may_write_unseen =
        ledger.state == LedgerState::Open && !ledger.replication.is_fenced_by(running);
    match judge(ledger, &Vec::from_iter(reports)) {
        Writer::Gone { .. } if may_write_unseen => Writer::Unknown,
        writer => writer,
    }
}

/// Decides whether a ledger's writer is gone, from the report of each observer.
pub(crate) fn judge(ledger: &LedgerMetadata, reports: &[Report]) -> Writer {
    assert!(
        reports.len() <= ledger.replication.ensemble(),
        "only the last fragment observes the writer"
    );
    if ledger.state != LedgerState::Open {
        // A recovery has begun, so the writer counts as gone. Its sessions say nothing: an idle writer stays connected
        // even after it was fenced.
        return Writer::Gone { may_have_entries: true };
    }
    if reports.contains(&Report::Connected) {
        return Writer::Connected;
    }
    if reports.is_empty() || reports.contains(&Report::Silent) {
        return Writer::Unknown;
    }

    // Only bookies of the last fragment were asked, so an earlier fragment may have entries that they lack.
    let has_entry = reports.contains(&Report::NotConnected { has_entry: true });
    Writer::Gone { may_have_entries: has_entry || ledger.fragments.len() > 1 }
}
