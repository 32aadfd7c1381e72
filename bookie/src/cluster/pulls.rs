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
use inkfast_catalog::roster::Roster;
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
    let abandoned = &abandoned;
    let mut tasks = FuturesUnordered::new();
    let mut latest_roster: Option<Arc<Roster>> = None;
    // When the intents are examined next, if anything has changed since the last time.
    let mut look_at = None;
    let mut pause = Duration::ZERO;
    loop {
        while let Some(pull) = pulls.next() {
            let Some(intent) = intents.borrow().all.get(&pull.ledger).cloned() else { continue };
            let ledger = pull.ledger;
            let version = intent.version;
            let (pulling, handle) = abortable(replicas.pull(ledger, intent, &claims));
            pulls.running.insert(ledger, (pull, handle));
            // The task returns the version of the intent if it has published the replica.
            tasks.push(async move {
                match pulling.await {
                    Ok(Ok(true)) => return (ledger, Some(version)),
                    Ok(Err(error)) => {
                        tracing::warn!(%ledger, %error, "cannot record a move, retrying");
                        sleep(ERROR_PAUSE).await;
                    }
                    // The replica was not published, or the pull was aborted.
                    Ok(Ok(false)) | Err(_) => sleep(CONFLICT_PAUSE).await,
                }
                // The send cannot fail, because the receiver lives as long as the bookie.
                let _ = abandoned.send(ledger).await;
                (ledger, None)
            });
        }

        tokio::select! {
            Some((ledger, published)) = tasks.next() => {
                pulls.running.remove(&ledger);
                if let Some(version) = published {
                    pulls.done.insert(ledger, version);
                }
            }
            Ok(()) = intents.changed() => {}
            changed = roster.next() => latest_roster = Some(changed),
            () = sleep_until(look_at.unwrap_or_else(Instant::now)), if look_at.is_some() => {
                let intents = intents.borrow_and_update();
                // A process can store and publish entries only while it is registered.
                if let Some(roster) = &latest_roster
                    && let Some(own) = roster.bookies.get(&pulls.bookie)
                    && own.is_running
                    && own.registration.process == replicas.process.to_string()
                {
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
        if look_at.is_none() {
            look_at = Some(Instant::now() + pause);
        }
    }
}

/// Returns the multiple of the repair rate that a bookie may use. The cluster's budget is one rate for each running
/// bookie, but at most one for each ledger in repair. The targets of the repairs share that budget equally.
fn share(intents: &Intents, bookie: BookieId, running: usize) -> u64 {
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

    let cluster_budget = running.min(ledgers_in_repair);
    (cluster_budget / targets.len()).max(1) as u64
}

impl Pulls {
    /// Queues the intents that wait for the bookie, and aborts the pulls that were cancelled.
    fn on_intents(&mut self, intents: &Intents) {
        let is_wanted =
            |intent: &Versioned<Intent>| own_moves(&intent.value, self.bookie).next().is_some();
        self.done.retain(|ledger, version| {
            intents.all.get(ledger).is_some_and(|intent| intent.version == *version)
        });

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

    /// Takes the next pull from the queue, if it may begin.
    fn next(&mut self) -> Option<Pull> {
        let next = self.queue.last()?;
        let mut rival_bytes: u64 = 0;
        for (running, _) in self.running.values() {
            if running.urgency >= next.urgency {
                rival_bytes = rival_bytes.saturating_add(running.bytes);
            }
        }
        if self.running.len() >= LEDGERS_MAX || rival_bytes >= BYTES_MAX {
            return None;
        }
        self.queue.pop()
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
        let catalog = self.client.catalog();
        // If the ledger was deleted, we only clear its intent.
        let Some(known) = catalog.existing_ledger(ledger).await? else {
            catalog.replace_intent(ledger, intent.version, &Intent::default()).await?;
            return Ok(false);
        };

        let is_withdrawn = *self.directories.read_only_by_operator().borrow();
        let fetched = if claim.is_err() {
            Err(Error::Invalid("the erasure of an earlier replica does not end".to_owned()))
        } else if is_withdrawn {
            Err(Error::Invalid(BY_OPERATOR.to_owned()))
        } else {
            self.fetch_moves(&known, &intent.value).await
        };
        let Err(error) = fetched else {
            let target = (self.bookie, self.process);
            return Ok(catalog.publish_moves(target, &known, &intent).await?);
        };

        tracing::warn!(%ledger, %error, "cannot pull a replica");
        let mut failed = intent.value;
        for planned in &mut failed.moves {
            if planned.target == self.bookie {
                planned.outcome = Some(Outcome::Failed(format!("bookie {}: {error}", self.bookie)));
            }
        }
        catalog.replace_intent(ledger, intent.version, &failed).await?;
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
                let ensemble_size = known.value.replication.ensemble() as u64;
                if range.start().get() > planned.fragment.get() + ensemble_size {
                    has_room = true;
                }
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
