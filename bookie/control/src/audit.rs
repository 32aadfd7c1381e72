//! Checks whether bookies have every confirmed entry of their [replicas](inkfast_protocol::replica).
//!
//! A *refusal* is any error of a request to a bookie, including a timeout. A *place* is an index in an ensemble.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use futures::stream::TryStreamExt;
use inkfast::internal::{Connections, silent};
use inkfast::{Client, Error};
use inkfast_catalog::CatalogError;
use inkfast_protocol::messages::{
    CheckReplicas, ReplicaProgress, ReplicaSpans, ReplicasProgress, kind,
};
use inkfast_protocol::replica::Progress;
use inkfast_protocol::{
    BookieId, EntryId, Fragment, LedgerId, LedgerMetadata, Places, Refusal, VersionedLedger,
};
use inkfast_wire::{Backoff, Frame};
use tokio::time::{Duration, Instant};

use crate::bookies::{Bookie, Bookies};
use crate::open_ledgers::OpenLedgers;
use crate::probe::Question;
use crate::unreadable::Unreadable;
use crate::writers::{self, Report};

/// How many ledgers are verified together. This bounds the memory when no replica has a verdict, as after a recovery of
/// the metastore.
pub(crate) const BATCH_LEDGERS: usize = 32_768;
/// A bookie with more marks is catching up or refilling, and an audit does not ask it about each of them.
const ASKED_MARKS_MAX: usize = 16_384;
/// The most spans in one request, unless a single ledger has more.
const REQUEST_SPANS_MAX: usize = 256;
/// How long a replica may lag. Entries that are in flight, and small gaps, arrive within this time.
const LAG_MAX: Duration = Duration::from_millis(1500);
/// How long bookies may take to compare large replicas.
const COMPARISON_TIME_MAX: Duration = Duration::from_secs(10);
/// The backoff before lagging replicas are checked again.
const RECHECK_BACKOFF: Backoff = Backoff::from_millis(20, 400);

/// What a bookie reports among its faults if the metastore responds too late. Released bookies send this very text.
pub const HISTORY_TIMED_OUT: &str =
    "cannot compare the metastore with the mirror: it has timed out";

/// The ledgers that an audit reads.
pub(crate) enum Scope {
    /// The bookies have the records of all replicas.
    All,
    /// The audit reads all ledgers of some bookies and some further ledgers, with the records of their replicas.
    Selected { all_of: BTreeSet<BookieId>, ledgers: BTreeSet<LedgerId> },
}

/// The check of some replicas.
struct Audit<'a> {
    connections: &'a Connections,
    ledgers: BTreeMap<LedgerId, AuditedLedger<'a>>,
    /// The outcome of the last request to each bookie.
    bookies: BTreeMap<BookieId, Response>,
}

struct AuditedLedger<'a> {
    metadata: &'a LedgerMetadata,
    /// An entry id above all entries that were confirmed before the audit began.
    end: EntryId,
    /// All entries below this one are confirmed, as the writer has told a bookie.
    confirmed_end: EntryId,
    progress: BTreeMap<BookieId, Progress>,
    /// The bookies whose replicas are not known to reach the end.
    pending: BTreeSet<BookieId>,
    /// The bookies that may have lost entries with a disk, and cannot tell which.
    in_limbo: BTreeSet<BookieId>,
    /// What each bookie has last stated about the writer.
    writer_reports: BTreeMap<BookieId, Report>,
}

enum Response {
    Checked { is_refilling: bool },
    Failed(Refusal),
}

/// What an audit has found besides the state of the bookies.
#[derive(Default)]
pub(crate) struct Findings {
    /// For each open ledger, an entry above all that were confirmed before the audit.
    pub(crate) open_ends: BTreeMap<LedgerId, EntryId>,
    /// The open ledgers, with their writers.
    pub(crate) open: OpenLedgers,
    /// The ledgers that an outage has made unreadable.
    pub(crate) unreadable: Unreadable,
    /// The ledgers that may have a confirmed entry without a complete replica.
    pub(crate) possibly_lost: Vec<ReportedLedger>,
    /// The open ledgers that a bookie has reported to be in limbo, or whose last ensemble has a decommissioned bookie.
    pub(crate) in_limbo: Vec<LedgerInLimbo>,
    /// The error of a ledger whose metadata this release cannot decode.
    pub(crate) undecodable: Option<CatalogError>,
}

/// A ledger, and the last report of each bookie that has compared its replica.
pub(crate) struct ReportedLedger {
    pub(crate) metadata: LedgerMetadata,
    pub(crate) progress: BTreeMap<BookieId, Progress>,
    /// All entries below this one are known to be confirmed. It counts only in the last fragment of an open ledger.
    pub(crate) confirmed_end: EntryId,
}

/// An open ledger, and the bookies that have responded that it is in limbo.
pub(crate) struct LedgerInLimbo {
    pub(crate) reported: ReportedLedger,
    pub(crate) bookies: BTreeSet<BookieId>,
}

impl Findings {
    fn add_batch(&mut self, batch: Self) {
        self.open_ends.extend(batch.open_ends);
        self.open.extend(batch.open);
        self.unreadable.extend(batch.unreadable);
        self.possibly_lost.extend(batch.possibly_lost);
        self.in_limbo.extend(batch.in_limbo);
    }
}

/// Returns the bookies after an audit. A replica that is not reported as under-replicated has every entry that was
/// confirmed before this call.
pub async fn audited_bookies(client: &Client) -> Result<Bookies, Error> {
    let mut bookies = Bookies::read(client.catalog()).await?;
    run(client, &mut bookies, &mut |_| {}).await?;
    Ok(bookies)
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

/// Probes the bookies, and asks them about the replicas that the metastore does not prove complete. `observe` sees
/// every ledger. The results are recorded in `bookies`.
pub(crate) async fn run(
    client: &Client,
    bookies: &mut Bookies,
    observe: &mut (dyn FnMut(&LedgerMetadata) + Send),
) -> Result<Findings, Error> {
    probe_all(client, bookies, Question::Faults).await;
    run_on(client, bookies, Scope::All, observe).await
}

/// Like [`run`], for bookies that were probed, and for the ledgers of a scope.
pub(crate) async fn run_on(
    client: &Client,
    bookies: &mut Bookies,
    scope: Scope,
    observe: &mut (dyn FnMut(&LedgerMetadata) + Send),
) -> Result<Findings, Error> {
    let connections = client.bookies().connections();
    let has_all_records = matches!(scope, Scope::All);
    let mut pages = match scope {
        Scope::All => client.catalog().scan_ledgers(),
        Scope::Selected { all_of, mut ledgers } => {
            add_joined(client, bookies, all_of.clone()).await?;
            bookies.read_replicas_of(client.catalog(), &all_of).await?;
            for bookie in bookies.iter() {
                ledgers.extend(bookie.ledgers.iter());
            }
            client.catalog().scan_selected_ledgers(ledgers)
        }
    };

    let mut findings = Findings::default();
    let mut unverified = Vec::new();
    while let Some((ledgers, scan)) = pages.try_next().await? {
        if scan.undecodable.is_some() {
            findings.undecodable = scan.undecodable;
        }

        // A bookie may have joined and got ledgers during the scan. It must not count as down.
        let named = ledgers.iter().flat_map(|versioned| versioned.value.bookies()).collect();
        add_joined(client, bookies, named).await?;
        if !has_all_records {
            bookies.read_replicas_among(client.catalog(), &ledgers).await?;
        }

        let roster = bookies.serving_roster();
        for versioned in ledgers {
            observe(&versioned.value);
            let to_ask = bookies_to_ask(bookies, &versioned);
            if to_ask.is_empty() {
                findings.unreadable.observe(bookies, &roster, &versioned.value);
            } else {
                unverified.push((versioned.value, to_ask));
            }
        }
        if unverified.len() >= BATCH_LEDGERS {
            findings.add_batch(verify(connections, bookies, &unverified).await);
            unverified.clear();
        }
    }
    findings.add_batch(verify(connections, bookies, &unverified).await);
    bookies.end_audit();
    Ok(findings)
}

/// Adds and probes those of some bookies that have joined the cluster since `bookies` was read.
async fn add_joined(
    client: &Client,
    bookies: &mut Bookies,
    ids: BTreeSet<BookieId>,
) -> Result<(), Error> {
    for mut joined in bookies.read_joined(client.catalog(), ids).await? {
        probe(client.bookies().connections(), &mut joined, Question::Faults).await;
        bookies.add(joined);
    }
    Ok(())
}

/// Like [`run`], but asks the bookies only about themselves, and reads no ledger.
pub(crate) async fn without_ledgers(client: &Client, bookies: &mut Bookies) {
    probe_all(client, bookies, Question::Faults).await;
    verify(client.bookies().connections(), bookies, &[]).await;
}

/// Probes the registered bookies, and records the results in `bookies`.
pub(crate) async fn probe_all(client: &Client, bookies: &mut Bookies, question: Question) {
    let connections = client.bookies().connections();
    join_all(bookies.iter_mut().map(|bookie| probe(connections, bookie, question))).await;
}

/// Returns the bookies that have to be asked about their replicas of a ledger.
fn bookies_to_ask(bookies: &Bookies, ledger: &VersionedLedger) -> BTreeSet<BookieId> {
    // All bookies of an open ledger are asked, because together they tell how far it has got.
    let all = ledger.value.bookies();
    if ledger.value.entry_count().is_none() {
        return all;
    }
    let mut to_ask = all.clone();
    to_ask.retain(|id| !bookies.get(*id).is_some_and(|bookie| bookie.has_verdict_on(ledger)));

    // A mark says only that entries may be missing. A takeover marks all three replicas of the old segment, which are
    // usually complete, and their bookies clear the marks up to 3 s later.
    let is_at_risk = may_be_lost(bookies, &ledger.value, EntryId::FIRST, &to_ask);
    for bookie in all.into_iter().filter_map(|id| bookies.get(id)) {
        let is_cheap_to_ask = !bookie.is_down() && bookie.incomplete.len() <= ASKED_MARKS_MAX;
        if bookie.is_suspect(ledger.value.ledger) && (is_at_risk || is_cheap_to_ask) {
            to_ask.insert(bookie.id);
        }
    }
    to_ask
}

/// Returns the fragments of a ledger, each with its last entry that is known to be confirmed. In the last fragment of an
/// open ledger, these are the entries below `confirmed_end`.
pub(crate) fn confirmed_fragments(
    ledger: &LedgerMetadata,
    confirmed_end: EntryId,
) -> impl Iterator<Item = (&Fragment, Option<EntryId>)> {
    let growing = ledger.entry_count().is_none().then(|| ledger.last_fragment());
    let growing = growing.map(|it| (it, confirmed_end.previous().filter(|last| *last >= it.first)));
    ledger.fixed_fragments().chain(growing)
}

/// Returns whether a ledger has a suspect replica, and a confirmed entry that only suspect or `unverified` replicas store.
fn may_be_lost(
    bookies: &Bookies,
    ledger: &LedgerMetadata,
    confirmed_end: EntryId,
    unverified: &BTreeSet<BookieId>,
) -> bool {
    let is_suspect = |id| bookies.get(id).is_some_and(|bookie| bookie.is_suspect(ledger.ledger));
    if !ledger.bookies().into_iter().any(is_suspect) {
        return false;
    }
    let is_complete = |id| !is_suspect(id) && !unverified.contains(&id);
    confirmed_fragments(ledger, confirmed_end)
        .any(|fixed| ledger.places_without_source(fixed, is_complete) != Places::default())
}

/// Asks each bookie that is up about its replicas among `unverified`, and records the results in `bookies`. Returns what
/// it has found about these ledgers.
pub(crate) async fn verify(
    connections: &Connections,
    bookies: &mut Bookies,
    unverified: &[(LedgerMetadata, BTreeSet<BookieId>)],
) -> Findings {
    let running =
        bookies.iter().filter(|bookie| !bookie.is_down()).map(|bookie| bookie.id).collect();
    let replicas = unverified.iter().map(|(ledger, to_ask)| (ledger, to_ask.clone())).collect();
    let mut audit = Audit::run(connections, &running, replicas).await;

    let mut findings = Findings::default();
    let roster = bookies.roster();
    for audited in audit.ledgers.into_values() {
        let AuditedLedger {
            metadata,
            pending,
            in_limbo,
            end,
            confirmed_end,
            progress,
            writer_reports,
        } = audited;
        let reported = || ReportedLedger {
            metadata: metadata.clone(),
            progress: progress.clone(),
            confirmed_end,
        };
        // A replica that is still pending has not shown that it reaches the end, and one in limbo cannot.
        for bookie in pending.union(&in_limbo) {
            bookies.note_incomplete(*bookie, metadata);
        }
        if metadata.entry_count().is_none() {
            findings.open_ends.insert(metadata.ledger, end);
            let report_of = |bookie| writer_reports.get(&bookie).copied();
            let writer = writers::judge_for_operator(metadata, &roster, report_of);
            findings.open.add(metadata, writer, &in_limbo);
            let ensemble = &metadata.last_fragment().ensemble;
            if !in_limbo.is_empty() || ensemble.iter().any(|it| bookies.is_decommissioned(*it)) {
                findings.in_limbo.push(LedgerInLimbo { reported: reported(), bookies: in_limbo });
            }
        } else {
            for bookie in progress.keys() {
                if !pending.contains(bookie) && !in_limbo.contains(bookie) {
                    bookies.note_complete(*bookie, metadata);
                }
            }
        }
        if may_be_lost(bookies, metadata, confirmed_end, &BTreeSet::new()) {
            findings.possibly_lost.push(reported());
        }
    }

    for bookie in bookies.iter_mut() {
        match audit.bookies.remove(&bookie.id) {
            Some(Response::Checked { is_refilling }) => bookie.is_refilling |= is_refilling,
            Some(Response::Failed(refusal)) => bookie.unresponsive = Some(refusal),
            // The bookie was not asked, because it is down.
            None => {}
        }
    }

    let roster = bookies.serving_roster();
    for (ledger, _) in unverified {
        findings.unreadable.observe(bookies, &roster, ledger);
    }
    findings
}

/// Probes a bookie if it is registered, and records the result in `bookie`. Retries for a moment, because the bookie
/// may be restarting, unless it has been silent for a moment already.
async fn probe(connections: &Connections, bookie: &mut Bookie, question: Question) {
    let began = Instant::now();
    let mut backoff = RECHECK_BACKOFF;

    // The registration does not change here, so the loop either never starts, or ends with a return.
    while let Some(registration) = bookie.registration() {
        match crate::probe::run(connections, bookie.id, registration, question).await {
            Ok(result) => {
                bookie.awaits_metastore =
                    result.faults.iter().any(|fault| fault == HISTORY_TIMED_OUT);
                bookie.faults = result.faults;
                bookie.faults.retain(|fault| fault != HISTORY_TIMED_OUT);
                bookie.is_only_corrupt = result.is_only_corrupt;
                bookie.has_mirror = result.has_mirror;
                bookie.has_set_aside = result.has_set_aside;
                bookie.exceptions = result.exceptions;
                return;
            }
            Err(refusal) if refusal != silent() && began.elapsed() < LAG_MAX => {
                backoff.wait().await
            }
            Err(refusal) => {
                bookie.unresponsive = Some(refusal);
                return;
            }
        }
    }
}

impl<'a> Audit<'a> {
    /// Sends a request to each of `bookies`, and checks the given replicas of ledgers on them. Bookies that fail or lag
    /// are asked again until the time limit. The replicas that are still `pending` in the result are not known to be
    /// complete.
    async fn run(
        connections: &'a Connections,
        bookies: &BTreeSet<BookieId>,
        replicas: Vec<(&'a LedgerMetadata, BTreeSet<BookieId>)>,
    ) -> Self {
        let ledgers = replicas.into_iter().map(|(metadata, pending)| {
            let audited = AuditedLedger {
                metadata,
                // The end is unknown until `ask` has seen the first responses.
                end: EntryId::MAX,
                confirmed_end: EntryId::FIRST,
                progress: BTreeMap::new(),
                pending,
                in_limbo: BTreeSet::new(),
                writer_reports: BTreeMap::new(),
            };
            (metadata.ledger, audited)
        });
        let mut audit = Self { connections, ledgers: ledgers.collect(), bookies: BTreeMap::new() };

        let began = Instant::now();
        let mut backoff = RECHECK_BACKOFF;
        let mut to_ask = bookies.clone();
        let mut is_first_round = true;
        loop {
            audit.ask(&to_ask).await;
            to_ask = bookies.intersection(&audit.unsettled()).copied().collect();

            // A bookie that is still comparing a large replica has found nothing missing, so it gets more time.
            let time_limit = if audit.is_comparing() { COMPARISON_TIME_MAX } else { LAG_MAX };
            if began.elapsed() >= time_limit {
                if !is_first_round {
                    return audit;
                }
                // With many ledgers, the first round alone outlasts the limit. Entries that were in flight then are not
                // missing, so the bookies that have responded get a second round.
                to_ask.retain(|id| matches!(audit.bookies.get(id), Some(Response::Checked { .. })));
            }
            if to_ask.is_empty() {
                return audit;
            }
            is_first_round = false;
            backoff.wait().await;
        }
    }

    /// Asks bookies for the progress of their pending replicas. Then updates the end of each ledger, and which replicas
    /// fall short of it.
    async fn ask(&mut self, bookies: &BTreeSet<BookieId>) {
        let responses = join_all(bookies.iter().map(|bookie| self.ask_bookie(*bookie))).await;

        // The ledgers on which some bookie reports for the first time.
        let mut with_first_report = BTreeSet::new();
        for (bookie, (response, reports)) in bookies.iter().zip(responses) {
            for reported in reports {
                let Some((ledger, progress)) = reported.parse() else { continue };
                let Some(audited) = self.ledgers.get_mut(&ledger) else { continue };
                if reported.is_in_limbo {
                    audited.in_limbo.insert(*bookie);
                }
                // Only a bookie that has lost data needs the writer's word to show what it lacks.
                if let Some(end) = reported.confirmed_end.filter(|_| reported.is_in_limbo) {
                    audited.confirmed_end = audited.confirmed_end.max(EntryId::new(end));
                }
                audited.writer_reports.insert(*bookie, Report::from(&reported));
                let previous = audited.progress.insert(*bookie, progress);
                if previous.is_none() {
                    with_first_report.insert(ledger);
                }
            }
            self.bookies.insert(*bookie, response);
        }

        for AuditedLedger { metadata, end, progress, pending, .. } in self.ledgers.values_mut() {
            // The writer keeps appending, and the audit must not chase its new entries, so a repeated response can only
            // lower the end. But a bookie's first response may raise it, with entries that no other bookie has
            // reported.
            let reported_end = metadata.confirmed_end_max(progress);
            *end = if with_first_report.contains(&metadata.ledger) {
                reported_end
            } else {
                reported_end.min(*end)
            };

            // A replica that had reached the old end becomes pending again if the end has risen beyond it.
            pending.extend(progress.keys());
            pending.retain(|bookie| {
                progress.get(bookie).is_none_or(|replica| replica.complete_below < *end)
            });
        }
    }

    /// Asks a bookie about its pending replicas, in as many requests as they need, and at least one. After a failure,
    /// returns the progress that was reported before it.
    async fn ask_bookie(&self, bookie: BookieId) -> (Response, Vec<ReplicaProgress>) {
        let pending = self.ledgers.values().filter(|audited| audited.pending.contains(&bookie));
        let replicas: Vec<_> = pending
            .map(|audited| {
                ReplicaSpans::new(&audited.metadata.replica(bookie), audited.metadata.writer)
            })
            .collect();
        let mut replicas = replicas.into_iter().peekable();

        let mut progress = Vec::new();
        loop {
            let mut request = CheckReplicas::default();
            let mut span_count = 0;
            while span_count < REQUEST_SPANS_MAX
                && let Some(replica) = replicas.next()
            {
                span_count += replica.spans.len();
                request.replicas.push(replica);
            }

            let request = Frame::message(kind::CHECK_REPLICAS, &request);
            match self.connections.call(bookie, request, kind::REPLICAS_PROGRESS).await {
                Ok(ReplicasProgress { replicas: reported, is_refilling }) => {
                    progress.extend(reported);
                    if replicas.peek().is_none() {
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

    /// Returns whether a bookie is still comparing a replica: its time ran out before it found a missing entry.
    fn is_comparing(&self) -> bool {
        self.ledgers.values().any(|AuditedLedger { pending, progress, .. }| {
            pending.iter().filter_map(|bookie| progress.get(bookie)).any(|it| !it.is_missing)
        })
    }
}
