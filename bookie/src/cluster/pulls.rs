//! Carries out the [moves](inkfast_catalog::moves) that have this bookie as their target.
//!
//! A move never takes the bookie below 1.4 times its minimum of free space, summed over its data directories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use futures::stream::{FuturesUnordered, StreamExt};
use inkfast::Error;
use inkfast_catalog::moves::{Intent, Intents, Move, Outcome};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_control::planner::Planner;
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::{BookieId, LedgerId, MetadataVersion, Versioned};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::fetch::next_missing;
use super::moved_replicas::Claims;
use super::own_replicas::OwnReplicas;
use crate::directories::BY_OPERATOR;

/// How many ledgers are pulled at once.
const LEDGERS_MAX: usize = 64;
/// A pull begins only while the running pulls of at least its urgency have fewer bytes than this. So large ledgers are
/// pulled one after the other.
const BYTES_MAX: u64 = 16 << 20;
/// What each intent adds to the time between two looks at all of them.
const PAUSE_PER_INTENT: Duration = Duration::from_micros(20);
/// The time before a pull is repeated, because the metadata has changed.
const CONFLICT_PAUSE: Duration = Duration::from_millis(50);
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
}

#[derive(Clone, Copy)]
struct Pull {
    ledger: LedgerId,
    urgency: u32,
    bytes: u64,
}

/// Pulls replicas for as long as the bookie runs. Sends `abandoned` the ledgers whose pulled entries may be spare.
pub(crate) async fn run(
    replicas: OwnReplicas,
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
    };
    let (replicas, claims, abandoned) = (&replicas, &claims, &abandoned);
    let mut tasks = FuturesUnordered::new();
    let (mut latest, mut look_at) = (None::<Arc<Roster>>, None);
    let mut pause = Duration::ZERO;
    loop {
        while let Some(pull) = pulls.next() {
            let Some(intent) = intents.borrow().all.get(&pull.ledger).cloned() else { continue };
            let (ledger, version) = (pull.ledger, intent.version);
            let (pulling, handle) = abortable(replicas.pull(ledger, intent, claims));
            pulls.running.insert(ledger, (pull, handle));
            tasks.push(async move {
                match pulling.await {
                    Ok(Ok(true)) => return (ledger, Some(version)),
                    Ok(Err(error)) => {
                        tracing::warn!(%ledger, %error, "cannot record a move, retrying");
                        sleep(ERROR_PAUSE).await;
                    }
                    _ => sleep(CONFLICT_PAUSE).await,
                }
                // The send cannot fail, because the receiver lives as long as the bookie.
                let _ = abandoned.send(ledger).await;
                (ledger, None)
            });
        }
        tokio::select! {
            Some((ledger, published)) = tasks.next() => {
                pulls.running.remove(&ledger);
                pulls.done.extend(published.map(|version| (ledger, version)));
            }
            Ok(()) = intents.changed() => {}
            changed = roster.next() => latest = Some(changed),
            () = sleep_until(look_at.unwrap_or_else(Instant::now)), if look_at.is_some() => {
                let intents = intents.borrow_and_update();
                // A process can store and publish entries only while it is registered.
                let is_own = |it: &RosterEntry| it.is_running && it.registration.process == replicas.process.to_string();
                if let Some(roster) = latest.as_ref().filter(|it| it.bookies.get(&pulls.bookie).is_some_and(is_own)) {
                    pulls.on_intents(&intents);
                    let running = roster.select(|entry| entry.is_running).count();
                    let share = share(&intents, pulls.bookie, running);
                    replicas.fetcher.set_rate(roster.repair.rate().saturating_mul(share));
                }
                pause = PAUSE_PER_INTENT * u32::try_from(intents.all.len()).unwrap_or(u32::MAX);
                look_at = None;
                continue;
            }
        }
        look_at.get_or_insert_with(|| Instant::now() + pause);
    }
}

/// Returns the multiple of the repair rate that a bookie may use. The cluster's budget is one rate for each running
/// bookie, but at most one for each ledger in repair. The targets of the repairs share that budget equally.
fn share(intents: &Intents, bookie: BookieId, running: usize) -> u64 {
    let repairs = || intents.all.values().map(|it| &it.value).filter(|it| it.urgency > 0);
    let targets: BTreeSet<_> = repairs().flat_map(|it| &it.moves).map(|it| it.target).collect();
    match targets.contains(&bookie) {
        true => (running.min(repairs().count()) / targets.len()).max(1) as u64,
        false => 1,
    }
}

impl Pulls {
    /// Queues the intents that wait for the bookie, and aborts the pulls that were cancelled.
    fn on_intents(&mut self, intents: &Intents) {
        let is_wanted = |it: &Versioned<Intent>| own_moves(&it.value, self.bookie).next().is_some();
        self.done
            .retain(|ledger, done| intents.all.get(ledger).is_some_and(|it| it.version == *done));
        self.queue.clear();
        for (&ledger, intent) in intents.all.iter().rev().filter(|(_, it)| is_wanted(it)) {
            if !self.done.contains_key(&ledger) && !self.running.contains_key(&ledger) {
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

    /// Takes the next pull from the queue, if it may begin.
    fn next(&mut self) -> Option<Pull> {
        self.queue.pop_if(|next| {
            let rivals = self.running.values().filter(|(it, _)| it.urgency >= next.urgency);
            let bytes = rivals.fold(0_u64, |sum, (it, _)| sum.saturating_add(it.bytes));
            self.running.len() < LEDGERS_MAX && bytes < BYTES_MAX
        })
    }
}

impl OwnReplicas {
    /// Pulls the bookie's replica of a ledger, and publishes it or records why it has failed. Returns whether it was
    /// published. The ledger is claimed throughout, so that its entries cannot be erased before the publication.
    async fn pull(
        &self,
        ledger: LedgerId,
        intent: Versioned<Intent>,
        claims: &Claims,
    ) -> Result<bool, Error> {
        let claim = timeout(CLAIM_TIMEOUT, claims.wait_for(ledger)).await;
        let (catalog, mut rest) = (self.client.catalog(), Intent::default());
        if let Some(known) = catalog.existing_ledger(ledger).await? {
            let refuse = |why: &str| Err(Error::Invalid(why.to_owned()));
            let is_withdrawn = *self.directories.read_only_by_operator().borrow();
            let fetched = match claim {
                Err(_) => refuse("the erasure of an earlier replica does not end"),
                Ok(_) if is_withdrawn => refuse(BY_OPERATOR),
                Ok(_) => self.fetch_moves(&known, &intent.value).await,
            };
            let Err(error) = fetched else {
                let target = (self.bookie, self.process);
                return Ok(catalog.publish_moves(target, &known, &intent).await?);
            };
            tracing::warn!(%ledger, %error, "cannot pull a replica");
            rest = intent.value;
            for own in rest.moves.iter_mut().filter(|it| it.target == self.bookie) {
                own.outcome = Some(Outcome::Failed(format!("bookie {}: {error}", self.bookie)));
            }
        }
        catalog.replace_intent(ledger, intent.version, &rest).await?;
        Ok(false)
    }

    /// Fetches the entries of the bookie's moves that it does not have yet.
    async fn fetch_moves(&self, known: &VersionedLedger, intent: &Intent) -> Result<(), Error> {
        for planned in own_moves(intent, self.bookie) {
            let Some(mut span) = planned.span(&known.value) else { continue };
            let store = self.store(known).await?;
            let mut has_room = planned.bytes <= self.directories.room_bytes();
            while let Some(range) = next_missing(&store, &known.value, &mut span).await? {
                // If the first missing entry is well inside the fragment, we are resuming a pull. Its earlier entries
                // already take up space, so we skip the check for room.
                has_room |= range.start().get()
                    > planned.fragment.get() + known.value.replication.ensemble() as u64;
                if !has_room {
                    return Err(Error::Invalid("too little free space for the replica".to_owned()));
                }
                self.fetcher.fetch(known, span.place, range).await?;
            }
        }
        Ok(())
    }
}

/// Returns the moves that wait for a bookie.
fn own_moves(intent: &Intent, bookie: BookieId) -> impl Iterator<Item = &Move> {
    intent.moves.iter().filter(move |it| it.target == bookie && it.failure().is_none())
}
