//! Decides when the bookie [completes](super::own_replicas) each of its replicas.
//!
//! * A closed ledger is checked once after each change of its metadata. The [inventory](super::inventory) has the changes.
//!   Nearly all such replicas lack only the evidence, so they are first verified in batches.
//! * An open ledger is checked whenever its writer resumes here: the writer sends all later entries. While the
//!   writer is not connected, the bookie asks the others from time to time how far the ledger has got.
//! * After a start, a [listing](super::replica_listing) runs beside the checks, and reports the replicas that need one.
//! * All ledgers are checked slowly after each start and every hour, for entries that a corrupt journal has lost.
//!   The fault of such a journal ends once this *scan* has found all older replicas final.
//!
//! A replica is *final* once it has all entries and gets no more, and *pending* until a check has shown that. A *round*
//! makes the checks that are due. It looks only at the pending ledgers that are *awake*. The others have a connected
//! writer that sends all entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast_catalog::history::HistoryPoint;
use inkfast_control::audit::confirmed_ends;
use inkfast_control::pacer;
use inkfast_control::roster::RosterWatch;
use inkfast_metastore::PAGE_ENTRIES_MAX;
use inkfast_protocol::{EntryId, LedgerId};
use inkfast_wire::Backoff;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::inventory::{Change, Changes};
use super::own_replicas::{Completion, OwnReplicas};
use super::refill_order::by_urgency;
use super::replica_listing::{self, Listed};
use crate::store::Store;

/// How often the bookie takes in the changes of its ledgers, between two rounds of checks.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// How often the bookie looks for writers that have connected or left.
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long a ledger is without its writer before it is checked. A takeover usually closes it before.
const WRITER_GRACE: Duration = Duration::from_secs(3);
/// The longest time between two checks of an open ledger whose writer is not connected.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How many ledgers are checked together, and how many of them at once: more than are fetched at once.
const BATCH_LEDGERS: usize = 1024;
const LEDGERS_IN_FLIGHT: usize = 64;
/// The time between two scans of all ledgers, and how many ledgers a scan adds to each round.
const SCAN_INTERVAL: Duration = Duration::from_secs(3600);
const SCAN_LEDGERS: usize = 16;
/// How often the pause between two scans looks for a new corruption, which ends it.
const CORRUPTION_INTERVAL: Duration = Duration::from_secs(10);
/// How many results of a listing may wait for the end of a round.
const LISTED_MAX: usize = 1024;
/// The shortest time between two warnings about failed checks.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The replicas that are not known to be final.
struct Checks {
    replicas: OwnReplicas,
    pending: BTreeMap<LedgerId, Pending>,
    /// The pending ledgers that each round looks at. The others have a connected writer that sends all entries.
    awake: BTreeSet<LedgerId>,
    /// The pending replicas that may have lost entries with a disk. The limbo ends when there are none.
    to_refill: BTreeSet<LedgerId>,
    /// The state at which the last finished listing began. It is `None` from a gap in the changes until a listing
    /// ends: `pending` and `to_refill` may then lack replicas.
    listed_at: Option<HistoryPoint>,
    listed: mpsc::Receiver<Listed>,
    scanned: mpsc::Receiver<Scanned>,
    /// The bounds of the corruptions that a whole scan has followed. Their unverified replicas are all pending.
    scanned_corruptions: BTreeSet<LedgerId>,
    awaiting_end: watch::Sender<BTreeSet<LedgerId>>,
    failures: Failures,
}

/// The progress of the slow scan.
enum Scanned {
    Ledger(LedgerId),
    /// The scan has ended. It began after the corruptions with these bounds.
    End(BTreeSet<LedgerId>),
}

/// Limits the warnings about failed checks. One cause, such as a slow metastore, fails thousands of them.
#[derive(Default)]
struct Failures {
    warned_at: Option<Instant>,
    since_warning: usize,
}

struct Pending {
    /// The outcome of the last check since the metadata changed.
    outcome: Option<Completion>,
    /// The next check while the writer is not connected.
    poll_at: Instant,
    /// The earliest next check.
    retry_at: Instant,
    has_failed: bool,
    backoff: Backoff,
    /// Whether the last change has left the ledger closed.
    is_newly_closed: bool,
}

/// Checks replicas for as long as the bookie runs. Publishes the ledgers that have to be closed before their
/// replicas can be refilled.
pub(crate) async fn run(
    replicas: OwnReplicas,
    roster: RosterWatch,
    awaiting_end: watch::Sender<BTreeSet<LedgerId>>,
) {
    // The checks read the indexes, so we wait until those are rebuilt. The wait is bounded, because a store that has
    // failed never ends its rebuild.
    let rebuilt = join_all(replicas.directories.stores().map(Store::rebuilt));
    let _ = timeout(SCAN_INTERVAL, rebuilt).await;

    let (scan_sender, scanned) = mpsc::channel(SCAN_LEDGERS);
    let (listed_sender, listed) = mpsc::channel(LISTED_MAX);
    let mut checks = Checks {
        replicas: replicas.clone(),
        pending: BTreeMap::new(),
        awake: BTreeSet::new(),
        to_refill: BTreeSet::new(),
        listed_at: None,
        listed,
        scanned,
        scanned_corruptions: BTreeSet::new(),
        awaiting_end,
        failures: Failures::default(),
    };
    tokio::join!(
        replicas.inventory.follow(replicas.client.catalog(), replicas.bookie, roster),
        checks.follow_ledgers(),
        replica_listing::run(&replicas, listed_sender),
        scan(&replicas, scan_sender),
    );
}

impl Checks {
    /// Alternates between a round of checks and a pause, in which it takes in the changes of the bookie's ledgers.
    async fn follow_ledgers(&mut self) {
        loop {
            let begun_at = Instant::now();
            self.round().await;
            let round_ms = pacer::milliseconds(begun_at.elapsed());
            let resume_at = pacer::REPLICA_CHECKS.due_at(Instant::now(), round_ms);
            // The listing waits for room in its channel, so we keep taking input during a long pause.
            while Instant::now() < resume_at {
                sleep(UPDATE_INTERVAL).await;
                // We wait for one input, and then take all others that are ready.
                let mut wait = ROUND_INTERVAL_MAX;
                while timeout(wait, self.take_input()).await.is_ok() {
                    wait = Duration::ZERO;
                }
            }
        }
    }

    /// Waits for changes or a result of the listing, and handles them. This method is cancel safe.
    async fn take_input(&mut self) {
        let listed = tokio::select! {
            biased;
            Some(listed) = self.listed.recv() => Some(listed),
            () = self.replicas.inventory.until_changed() => None,
        };

        // The changes come first, so that a gap does not cancel the listing that has followed it.
        let Changes { has_gap, ledgers } = self.replicas.inventory.take_changes();
        if has_gap {
            self.listed_at = None;
        }
        for (ledger, change) in ledgers {
            self.on_change(ledger, change);
        }
        if let Some(listed) = listed {
            self.on_listed(listed);
        }
    }

    fn on_listed(&mut self, listed: Listed) {
        match listed {
            Listed::Unverified(ledgers) => {
                // The limbo covers the ledger ids below its end. `None` means that no directory is in limbo.
                let limbo_end = self.replicas.directories.limbo_end();
                for ledger in ledgers {
                    self.schedule(ledger, Pending::new());
                    // Unmarked replicas are refilled too, because a restored metastore has forgotten the marks.
                    if limbo_end.is_some_and(|end| ledger < end) {
                        self.to_refill.insert(ledger);
                    }
                }
            }
            Listed::End(watch, begun_at) => {
                self.listed_at = Some(begun_at);
                self.replicas.inventory.on_listing_ended(watch, begun_at);
            }
        }
    }

    /// Schedules the check that a change of a ledger calls for.
    fn on_change(&mut self, ledger: LedgerId, change: Change) {
        // We give the writer time to connect before we ask other bookies about the ledger.
        let awaiting_writer = Pending { poll_at: Instant::now() + WRITER_GRACE, ..Pending::new() };
        match change {
            Change::New => {
                // A writer that connects before its first confirmation sends every entry. So we act as if a check had
                // already found the empty replica complete.
                let outcome = Some(Completion::Below(EntryId::FIRST));
                self.schedule(ledger, Pending { outcome, ..awaiting_writer });
            }
            Change::NotClosed => self.schedule(ledger, awaiting_writer),
            Change::Closed => {
                self.schedule(ledger, Pending { is_newly_closed: true, ..Pending::new() })
            }
            Change::Left => self.forget(ledger),
        }
    }

    /// Makes a ledger pending and awake.
    fn schedule(&mut self, ledger: LedgerId, pending: Pending) {
        self.pending.insert(ledger, pending);
        self.awake.insert(ledger);
        self.replicas.inventory.on_pending(ledger);
    }

    fn forget(&mut self, ledger: LedgerId) {
        self.pending.remove(&ledger);
        self.replicas.inventory.on_final(ledger);
    }

    /// Checks the replicas that are due, those with the fewest other replicas first.
    async fn round(&mut self) {
        if self.listed_at.is_none() {
            // A ledger that is being written may be old, and must not wait until the listing reaches it.
            for ledger in self.replicas.writers.connected_ledgers() {
                if !self.pending.contains_key(&ledger) {
                    self.schedule(ledger, Pending::new());
                }
            }
        } else {
            while let Ok(scanned) = self.scanned.try_recv() {
                match scanned {
                    Scanned::Ledger(ledger) => {
                        let pending = self.pending.remove(&ledger).unwrap_or_else(Pending::new);
                        self.schedule(ledger, pending);
                    }
                    Scanned::End(corruptions) => self.scanned_corruptions = corruptions,
                }
            }
        }

        let due = self.due();
        let (mut retries, first_attempts): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|ledger| self.is_retry(*ledger));
        let (newly_closed, mut first_attempts): (Vec<_>, Vec<_>) =
            first_attempts.into_iter().partition(|ledger| {
                self.pending[ledger].is_newly_closed && !self.to_refill.contains(ledger)
            });

        for batch in newly_closed.chunks(PAGE_ENTRIES_MAX) {
            first_attempts.extend(self.verify_together(batch).await);
        }

        // The order costs reads of the catalog, so we sort only for several refills. If the reads fail, any order will
        // do.
        let refills = first_attempts.iter().filter(|ledger| self.to_refill.contains(ledger));
        if refills.count() > 1
            && let Ok(sorted) =
                by_urgency(self.replicas.client.catalog(), self.replicas.bookie, &first_attempts)
                    .await
        {
            first_attempts = sorted;
        }

        // Checks that have failed take turns behind the others, and end the round when a whole batch fails again.
        retries.sort_by_key(|ledger| self.pending[ledger].retry_at);
        for batch in first_attempts.chunks(BATCH_LEDGERS) {
            self.check(batch).await;
        }
        for batch in retries.chunks(LEDGERS_IN_FLIGHT) {
            self.check(batch).await;
            if batch.iter().all(|ledger| self.is_retry(*ledger)) {
                break;
            }
        }

        let is_verified = |bound: &LedgerId| self.pending.range(..bound).next().is_none();
        for bound in self.scanned_corruptions.extract_if(.., is_verified) {
            self.replicas.directories.note_verified(bound);
        }

        self.to_refill.retain(|ledger| self.pending.contains_key(ledger));
        // We publish the ledgers that must be closed before their replicas can be refilled.
        let awaits_end = |ledger: &LedgerId| {
            self.pending
                .get(ledger)
                .is_some_and(|pending| pending.outcome == Some(Completion::AwaitsEnd))
        };
        self.awaiting_end.send_replace(self.awake.iter().copied().filter(awaits_end).collect());

        let is_in_limbo = self.replicas.directories.limbo_end().is_some();
        if is_in_limbo
            && let Some(listed_at) = self.listed_at
            && self.to_refill.is_empty()
            && let Err(error) = self.replicas.leave_limbo(listed_at).await
        {
            tracing::debug!(%error, "end of the refill not recorded, retrying");
        }
    }

    async fn check(&mut self, ledgers: &[LedgerId]) {
        for (ledger, outcome) in check(&self.replicas, ledgers.to_vec()).await {
            self.on_checked(ledger, outcome);
        }
    }

    /// Verifies the complete replicas together, and returns those that need a check. After an error, those are all.
    async fn verify_together(&mut self, ledgers: &[LedgerId]) -> Vec<LedgerId> {
        let verified = self.replicas.verify_unmarked(ledgers).await.unwrap_or_default();
        let mut others = Vec::new();
        for &ledger in ledgers {
            if verified.contains(&ledger) {
                self.on_checked(ledger, Ok(Completion::Final));
            } else {
                others.push(ledger);
            }
        }
        others
    }

    /// Returns whether the last check of a ledger has failed. If that check only lacked the ledger's end, and the
    /// writer is connected now, the next check does not count as a retry.
    fn is_retry(&self, ledger: LedgerId) -> bool {
        let Some(pending) = self.pending.get(&ledger) else { return false };
        let has_writer = self.replicas.writers.resumes_at(ledger).is_some();
        let has_learned_end = has_writer && pending.outcome == Some(Completion::AwaitsEnd);
        pending.has_failed && !has_learned_end
    }

    /// Returns the ledgers to check now.
    ///
    /// Also updates which ledgers are awake.
    fn due(&mut self) -> Vec<LedgerId> {
        let now = Instant::now();
        let writers = &self.replicas.writers;
        // A ledger wakes up when a session of its writer has begun or ended.
        for ledger in writers.take_changed() {
            if let Some(pending) = self.pending.get_mut(&ledger) {
                pending.poll_at = now + WRITER_GRACE;
                self.awake.insert(ledger);
            }
        }

        let mut due = Vec::new();
        self.awake.retain(|&ledger| {
            let Some(pending) = self.pending.get(&ledger) else { return false };
            // If the writer sends all further entries, the ledger sleeps until a session of the writer begins or ends.
            if let Some(Completion::Below(end)) = pending.outcome
                && writers.watch(ledger, end)
            {
                return false;
            }
            let has_writer = writers.resumes_at(ledger).is_some();
            if pending.is_due(has_writer, now) {
                due.push(ledger);
            }
            true
        });
        due
    }

    /// Schedules the next check of a ledger, or forgets the ledger if its replica is final.
    fn on_checked(&mut self, ledger: LedgerId, outcome: Result<Completion, Error>) {
        let Some(pending) = self.pending.get_mut(&ledger) else { return };
        match outcome {
            Ok(Completion::Final) => self.forget(ledger),
            Ok(completion @ Completion::Below(_)) => {
                // A writer that cannot reach this bookie may still append. So we check again soon if the end has
                // moved since the last check.
                let is_growing = pending.outcome != Some(completion);
                let interval = if is_growing { WRITER_GRACE } else { POLL_INTERVAL_MAX };
                let poll_at = Instant::now() + interval;
                *pending = Pending { outcome: Some(completion), poll_at, ..Pending::new() };
                self.to_refill.remove(&ledger);
            }
            Ok(
                completion @ (Completion::AwaitsEnd
                | Completion::Overshot
                | Completion::NotRecorded),
            ) => {
                pending.back_off(Some(completion));
            }
            Err(error) => {
                if let Some(failed_checks) = self.failures.count(Instant::now()) {
                    tracing::warn!(%ledger, %error, failed_checks, "replica not completed, retrying");
                } else {
                    tracing::debug!(%ledger, %error, "replica not completed, retrying");
                }
                pending.back_off(None);
            }
        }
    }
}

impl Failures {
    /// Counts a failed check. If a warning is due, returns how many have failed since the last one.
    fn count(&mut self, now: Instant) -> Option<usize> {
        self.since_warning += 1;
        if self.warned_at.is_some_and(|warned_at| now < warned_at + WARNING_INTERVAL) {
            return None;
        }
        self.warned_at = Some(now);
        Some(std::mem::take(&mut self.since_warning))
    }
}

impl Pending {
    fn new() -> Self {
        let now = Instant::now();
        let backoff = Backoff::from_millis(1000, 30_000);
        Self {
            outcome: None,
            poll_at: now,
            retry_at: now,
            has_failed: false,
            backoff,
            is_newly_closed: false,
        }
    }

    fn is_due(&self, has_writer: bool, now: Instant) -> bool {
        if has_writer {
            self.outcome == Some(Completion::AwaitsEnd) || now >= self.retry_at
        } else {
            now >= self.retry_at && now >= self.poll_at
        }
    }

    fn back_off(&mut self, outcome: Option<Completion>) {
        self.outcome = outcome;
        self.has_failed = true;
        self.retry_at = Instant::now() + self.backoff.next_delay();
    }
}

/// Completes the replicas of some ledgers.
async fn check(
    replicas: &OwnReplicas,
    ledgers: Vec<LedgerId>,
) -> Vec<(LedgerId, Result<Completion, Error>)> {
    let catalog = replicas.client.catalog();
    let lookups = stream::iter(ledgers)
        .map(|ledger| async move { (ledger, catalog.existing_ledger(ledger).await) });
    let lookups: Vec<_> = lookups.buffered(LEDGERS_IN_FLIGHT).collect().await;

    // If neither the metadata nor a connected writer tells where a replica ends, we ask the ledger's bookies.
    let mut without_end = Vec::new();
    for (_, metadata) in &lookups {
        let Ok(Some(metadata)) = metadata else { continue };
        let resumes_at = replicas.writers.resumes_at(metadata.value.ledger);
        if metadata.value.refill_end(replicas.bookie, resumes_at).is_none() {
            without_end.push(metadata.value.clone());
        }
    }
    let ends = &confirmed_ends(&replicas.client, &without_end).await;

    let completions = stream::iter(lookups).map(|(ledger, metadata)| async move {
        // Without a response, no entry is known to be confirmed. `complete` raises the end as far as it can tell.
        let end = ends.get(&ledger).copied().unwrap_or(EntryId::FIRST);
        let completion = match metadata {
            Ok(Some(metadata)) => replicas.complete(&metadata, end).await,
            // The ledger was deleted.
            Ok(None) => Ok(Completion::Final),
            Err(error) => Err(error.into()),
        };
        (ledger, completion)
    });
    completions.buffer_unordered(LEDGERS_IN_FLIGHT).collect().await
}

/// Sends the ids of all ledgers of the bookie, again and again.
///
/// The channel is bounded, so the rounds of checks set the pace.
async fn scan(replicas: &OwnReplicas, to_check: mpsc::Sender<Scanned>) {
    let OwnReplicas { client, bookie, directories, .. } = replicas;
    let mut backoff = Backoff::from_millis(1000, 2000);
    loop {
        let corruptions = directories.unverified_corruptions();
        let mut after = None;
        loop {
            let Ok(page) = client.catalog().ledgers_of(*bookie, after).await else {
                backoff.wait().await;
                continue;
            };
            let Some(&last) = page.last() else { break };
            after = Some(last);
            for ledger in page {
                // The receiver lives as long as this task.
                let _ = to_check.send(Scanned::Ledger(ledger)).await;
            }
        }
        let _ = to_check.send(Scanned::End(corruptions.clone())).await;

        let next_at = Instant::now() + SCAN_INTERVAL;
        while Instant::now() < next_at
            && directories.unverified_corruptions().is_subset(&corruptions)
        {
            sleep(CORRUPTION_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_of_failed_checks_share_a_few_warnings() {
        let start = Instant::now();
        let mut failures = Failures::default();
        let mut warnings = Vec::new();
        for number in 0..5000 {
            warnings.extend(failures.count(start + WARNING_INTERVAL * number / 2000));
        }
        assert_eq!(warnings, [1, 2000, 2000]);
    }
}
