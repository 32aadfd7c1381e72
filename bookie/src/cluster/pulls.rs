//! Carries out the [moves](inkfast_catalog::moves) that have this bookie as their target.
//!
//! To *pull* a replica is to fetch its entries from other bookies. To *publish* it is to put this bookie into the
//! ledger's ensemble. The *urgency* of a move is 0 unless it replaces a lost or drained bookie.
//!
//! A move leaves 1.4 times the minimum of free space on the disk of its ledger. The planner knows only the room of all
//! disks together, so a move that does not fit fails before it copies, and the planner then tries another bookie.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use futures::stream::{FuturesUnordered, StreamExt};
use inkfast::Error;
use inkfast_catalog::Catalog;
use inkfast_catalog::moves::{Intent, Intents, Move, Outcome};
use inkfast_catalog::roster::Roster;
use inkfast_control::pacer;
use inkfast_control::planner::Planner;
use inkfast_control::text::mebibytes;
use inkfast_protocol::{BookieId, LedgerId, MetadataVersion, Versioned, VersionedLedger};
use metrics::counter;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::fetch::{next_missing, not_examined, range_bytes};
use super::moved_replicas::Claims;
use super::own_replicas::OwnReplicas;
use crate::directories::{BY_OPERATOR, LedgerStore};

/// How many ledgers are pulled at once.
const LEDGERS_MAX: usize = 64;
/// A pull begins only while the running pulls of at least its urgency have fewer bytes than this. So large ledgers are
/// pulled one after the other.
const BYTES_MAX: u64 = 16 << 20;
/// The time before a pull is repeated, because the metadata has changed.
const CONFLICT_PAUSE: Duration = Duration::from_millis(50);
/// From this many conflicts of one ledger on, each doubling of their number is logged.
const LOGGED_CONFLICTS_MIN: u64 = 4;
/// How long a pull waits for the erasure of its ledger.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// The time before a pull is repeated after an error of the metastore.
const ERROR_PAUSE: Duration = Duration::from_secs(1);

/// The pulls of a bookie.
struct Pulls {
    bookie: BookieId,
    /// The ledgers that wait, the next one last.
    queue: Vec<Pull>,
    running: BTreeMap<LedgerId, (Pull, AbortHandle)>,
    /// The version of each intent for which this process has nothing left to do.
    done: BTreeMap<LedgerId, MetadataVersion>,
    /// How many publications of each ledger with an intent have conflicted.
    conflicts: BTreeMap<LedgerId, u64>,
}

/// How a pull has ended.
enum End {
    /// The moves of the intent with this version were published.
    Published(MetadataVersion),
    /// The entries were fetched, but the ledger, the intent or the bookie's own records have changed.
    Conflict,
    /// The pull has failed, or was cancelled.
    Abandoned,
}

#[derive(Clone, Copy)]
struct Pull {
    ledger: LedgerId,
    urgency: u32,
    bytes: u64,
}

/// Pulls replicas for as long as the bookie runs. Sends `abandoned` the ledgers whose pulled entries may be spare.
///
/// `foreground` is the catalog that also publishes the bookie's durable batches. Publications take turns with those, so
/// they must not wait behind the scans of the background work.
pub(crate) async fn run(
    replicas: OwnReplicas,
    foreground: Catalog,
    planner: Planner,
    claims: Claims,
    abandoned: mpsc::Sender<LedgerId>,
) {
    let Planner { mut roster, mut intents, .. } = planner;
    let mut pulls = Pulls {
        bookie: replicas.bookie,
        queue: Default::default(),
        running: Default::default(),
        done: Default::default(),
        conflicts: Default::default(),
    };
    let conflicts_total =
        counter!("inkfast_bookie_move_conflicts_total", "bookie" => replicas.bookie.to_string());
    let abandoned = &abandoned;
    let mut tasks = FuturesUnordered::new();
    let mut latest_roster: Option<Arc<Roster>> = None;
    // When the intents are examined next, if anything has changed since the last time.
    let mut examine_at = None;
    let mut examined_count = 0;
    loop {
        while let Some(pull) = pulls.next() {
            // The intent may have been removed since the pull was queued.
            let Some(intent) = intents.borrow().all.get(&pull.ledger).cloned() else { continue };
            let ledger = pull.ledger;
            let (pulling, abort_handle) =
                abortable(replicas.pull(ledger, intent, &claims, &foreground));
            pulls.running.insert(ledger, (pull, abort_handle));
            tasks.push(async move {
                let (end, retry_pause) = match pulling.await {
                    Ok(Ok(end @ End::Published(_))) => return (ledger, end),
                    Ok(Ok(end)) => (end, CONFLICT_PAUSE),
                    Ok(Err(error)) => {
                        tracing::warn!(%ledger, %error, "cannot record a move, retrying");
                        (End::Abandoned, ERROR_PAUSE)
                    }
                    Err(_aborted) => (End::Abandoned, CONFLICT_PAUSE),
                };
                sleep(retry_pause).await;
                // The send cannot fail, because the receiver lives as long as the bookie.
                let _ = abandoned.send(ledger).await;
                (ledger, end)
            });
        }

        tokio::select! {
            Some((ledger, end)) = tasks.next() => {
                pulls.running.remove(&ledger);
                match end {
                    End::Published(version) => {
                        pulls.done.insert(ledger, version);
                    }
                    End::Conflict => {
                        conflicts_total.increment(1);
                        pulls.on_conflict(ledger);
                    }
                    End::Abandoned => {}
                }
            }
            Ok(()) = intents.changed() => {}
            changed = roster.next() => latest_roster = Some(changed),
            () = sleep_until(examine_at.unwrap_or_else(Instant::now)), if examine_at.is_some() => {
                let intents = intents.borrow_and_update();
                // A process can store and publish entries only while it is registered.
                if let Some(roster) = &latest_roster
                    && let Some(this_bookie) = roster.bookies.get(&pulls.bookie)
                    && this_bookie.is_running
                    && this_bookie.registration.process == replicas.process.to_string()
                {
                    pulls.on_intents(&intents);
                    let running = roster.select(|entry| entry.is_running).count();
                    let multiple = rate_multiple(&intents, pulls.bookie, running);
                    replicas.fetcher.set_rate(roster.repair.rate().saturating_mul(multiple));
                }
                examined_count = intents.all.len();
                examine_at = None;
                continue;
            }
        }
        if examine_at.is_none() {
            examine_at = Some(pacer::PULLS.due_at(Instant::now(), examined_count));
        }
    }
}

/// Returns the multiple of the repair rate that a bookie may use. The cluster's budget is one rate for each running
/// bookie, but at most one for each ledger in repair. The targets of the repairs share that budget equally.
///
/// For example, with 10 running bookies, 6 ledgers in repair and 2 targets, each target may use 3 times the rate. Every
/// bookie may use at least the plain rate.
fn rate_multiple(intents: &Intents, bookie: BookieId, running_bookies: usize) -> u64 {
    let mut ledgers_in_repair = 0;
    let mut targets = BTreeSet::new();
    for intent in intents.all.values() {
        let is_repair = intent.value.urgency > 0;
        if is_repair {
            ledgers_in_repair += 1;
            targets.extend(intent.value.moves.iter().map(|planned| planned.target));
        }
    }
    if !targets.contains(&bookie) {
        return 1;
    }

    let cluster_budget = running_bookies.min(ledgers_in_repair);
    (cluster_budget / targets.len()).max(1) as u64
}

impl Pulls {
    /// Queues the intents that wait for the bookie, and aborts the pulls that were cancelled.
    fn on_intents(&mut self, intents: &Intents) {
        let is_wanted =
            |intent: &Versioned<Intent>| own_moves(&intent.value, self.bookie).next().is_some();
        // An intent that has changed since we finished it may have new work for us.
        self.done.retain(|ledger, version| {
            intents.all.get(ledger).is_some_and(|intent| intent.version == *version)
        });
        self.conflicts.retain(|ledger, _| intents.all.contains_key(ledger));

        // The queue is taken from its end: the most urgent ledger first, and among equals the oldest.
        self.queue.clear();
        for (&ledger, intent) in intents.all.iter().rev() {
            if is_wanted(intent)
                && !self.done.contains_key(&ledger)
                && !self.running.contains_key(&ledger)
            {
                let bytes = intent.value.bytes(|target| target == self.bookie);
                self.queue.push(Pull { ledger, urgency: intent.value.urgency, bytes });
            }
        }
        self.queue.sort_by_key(|pull| pull.urgency);

        for (ledger, (_, handle)) in &self.running {
            if !intents.all.get(ledger).is_some_and(is_wanted) {
                handle.abort();
            }
        }
    }

    /// Notes that the publication of a ledger has conflicted, and warns if that keeps happening.
    fn on_conflict(&mut self, ledger: LedgerId) {
        let conflicts = self.conflicts.entry(ledger).or_default();
        *conflicts += 1;
        if *conflicts >= LOGGED_CONFLICTS_MIN && conflicts.is_power_of_two() {
            tracing::warn!(
                %ledger, conflicts = *conflicts,
                "move keeps conflicting, retrying: check the latency of the metastore"
            );
        }
    }

    /// Takes the next pull from the queue, if it may begin.
    fn next(&mut self) -> Option<Pull> {
        let next = self.queue.last()?;
        // The bytes of less urgent pulls do not count, so that a large ordinary move cannot hold up a repair.
        let mut competing_bytes: u64 = 0;
        for (running, _) in self.running.values() {
            if running.urgency >= next.urgency {
                competing_bytes = competing_bytes.saturating_add(running.bytes);
            }
        }

        if self.running.len() >= LEDGERS_MAX || competing_bytes >= BYTES_MAX {
            return None;
        }
        self.queue.pop()
    }
}

impl OwnReplicas {
    /// Pulls the bookie's replica of a ledger, and publishes it or records why it has failed. The ledger is
    /// claimed throughout, so that its entries cannot be erased before the publication.
    async fn pull(
        &self,
        ledger: LedgerId,
        intent: Versioned<Intent>,
        claims: &Claims,
        foreground: &Catalog,
    ) -> Result<End, Error> {
        // A timeout is recorded below, like any other failure of the move.
        let claim = timeout(CLAIM_TIMEOUT, claims.wait_for(ledger)).await;
        let catalog = self.client.catalog();
        // If the ledger was deleted, we only clear its intent.
        let Some(metadata) = catalog.existing_ledger(ledger).await? else {
            catalog.replace_intent(ledger, intent.version, &Intent::default()).await?;
            return Ok(End::Abandoned);
        };

        let is_read_only = *self.directories.read_only_by_operator().borrow();
        let fetched = if claim.is_err() {
            Err(Error::Invalid("the erasure of an earlier replica does not end".to_owned()))
        } else if is_read_only {
            Err(Error::Invalid(BY_OPERATOR.to_owned()))
        } else {
            self.fetch_moves(&metadata, &intent.value).await
        };
        let Err(error) = fetched else {
            let target = (self.bookie, self.process);
            let is_published = foreground.publish_moves(target, &metadata, &intent).await?;
            return Ok(if is_published { End::Published(intent.version) } else { End::Conflict });
        };

        tracing::warn!(%ledger, %error, "cannot pull a replica");
        let mut failed_intent = intent.value;
        for planned in &mut failed_intent.moves {
            if planned.target == self.bookie {
                planned.outcome = Some(Outcome::Failed(format!("bookie {}: {error}", self.bookie)));
            }
        }
        catalog.replace_intent(ledger, intent.version, &failed_intent).await?;
        Ok(End::Abandoned)
    }

    /// Fetches the entries of the bookie's moves that it does not have yet.
    async fn fetch_moves(&self, metadata: &VersionedLedger, intent: &Intent) -> Result<(), Error> {
        // No move is published before all are fetched, so each needs room for the later ones too.
        let mut later_bytes = intent.bytes(|target| target == self.bookie);
        for planned_move in own_moves(intent, self.bookie) {
            later_bytes = later_bytes.saturating_sub(planned_move.bytes);
            // A move has no span if its source has left the ensemble's place, or the fragment can still grow.
            let Some(mut span) = planned_move.span(&metadata.value) else { continue };
            // We hold the assignment, so that the entries go to the directory whose room we check.
            let assigned = self.directories.assign((&metadata.value).into()).await;
            let store =
                assigned.map_err(|refusal| not_examined(metadata.value.ledger, &refusal))?;
            let ensemble_size = metadata.value.replication.ensemble() as u64;
            let write_quorum = metadata.value.replication.write_quorum() as u64;

            while let Some(range) = next_missing(&store, &metadata.value, &mut span).await? {
                // Entries are striped, so a new pull misses one of the first `ensemble_size` entries. It needs room for
                // the whole replica. Later, and after a restart, we may have most of the replica already. But writers
                // may have taken the room meanwhile, so we still check each range.
                let is_new = range.start().get() <= planned_move.fragment.get() + ensemble_size;
                let needed_bytes = if is_new {
                    planned_move.bytes.saturating_add(later_bytes)
                } else {
                    range_bytes(&metadata.value, &range) / ensemble_size * write_quorum
                };
                check_room(&store, needed_bytes)?;
                self.fetcher.fetch(metadata, span.place, range).await?;
            }
        }
        Ok(())
    }
}

/// Fails unless the disk of a ledger has room for this many bytes. The bookie's other disks are of no use, because all
/// entries of a ledger are in one directory.
fn check_room(store: &LedgerStore, needed_bytes: u64) -> Result<(), Error> {
    let room_bytes = store.room_bytes();
    if needed_bytes <= room_bytes {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "too little free space for the replica: the disk of {} needs {} more; free space there, or add a bookie",
        store.path().display(),
        mebibytes(needed_bytes - room_bytes)
    )))
}

/// Returns the moves that wait for a bookie.
fn own_moves(intent: &Intent, bookie: BookieId) -> impl Iterator<Item = &Move> {
    intent.moves.iter().filter(move |it| it.target == bookie && it.failure().is_none())
}
