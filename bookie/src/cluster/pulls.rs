//! Carries out the [moves](inkfast_catalog::moves) that have this bookie as their target.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use futures::stream::{FuturesUnordered, StreamExt};
use inkfast::Error;
use inkfast_catalog::moves::{Intent, Intents, Move, Outcome};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_control::planner::Planner;
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::lost::LostEntries;
use inkfast_protocol::{BookieId, LedgerId, MetadataVersion, Versioned};
use inkfast_wire::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::fetch::next_missing;
use super::moved_replicas::Claims;
use super::own_replicas::OwnReplicas;

/// How many ledgers are pulled at once.
const LEDGERS_MAX: usize = 64;
/// A pull begins only while those in progress that are as urgent have fewer bytes. So large ledgers finish in turn.
const BYTES_MAX: u64 = 16 << 20;
/// What each intent adds to the time between two looks at all of them.
const PAUSE_PER_INTENT: Duration = Duration::from_micros(20);
/// The backoff while a move cannot be published, or its ledger is being erased.
const BACKOFF: Backoff = Backoff::from_millis(5, 1000);
/// How often the bookie tries to publish a move before it gives up.
const TRIES_MAX: usize = 32;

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
    version: MetadataVersion,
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
    let (queue, running, done) = Default::default();
    let mut pulls = Pulls { bookie: replicas.bookie, queue, running, done };
    let (replicas, claims, abandoned) = (&replicas, &claims, &abandoned);
    let mut tasks = FuturesUnordered::new();
    let (mut latest, mut look_at) = (None::<Arc<Roster>>, None);
    let mut pause = Duration::ZERO;
    loop {
        while let Some(pull) = pulls.next() {
            let (pulling, handle) = abortable(replicas.pull(pull, claims));
            pulls.running.insert(pull.ledger, (pull, handle));
            tasks.push(async move {
                let pulled = pulling.await;
                if let Ok(Err(error)) = &pulled {
                    tracing::warn!(ledger = %pull.ledger, %error, "cannot record a move, retrying");
                    sleep(Duration::from_secs(1)).await;
                }
                if !matches!(pulled, Ok(Ok(true))) {
                    // The receiver lives as long as the bookie.
                    let _ = abandoned.send(pull.ledger).await;
                }
                (pull, matches!(pulled, Ok(Ok(_))))
            });
        }
        tokio::select! {
            Some((pull, is_done)) = tasks.next() => {
                pulls.running.remove(&pull.ledger);
                pulls.done.extend(is_done.then_some((pull.ledger, pull.version)));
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

/// Returns how many times the repair rate a bookie may use. Each running bookie contributes the rate to the repairs, for
/// one ledger at a time, and their targets share the sum.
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
        for (&ledger, Versioned { version, value }) in
            intents.all.iter().rev().filter(|(_, it)| is_wanted(it))
        {
            if !self.done.contains_key(&ledger) && !self.running.contains_key(&ledger) {
                let bytes = value.bytes(|target| target == self.bookie);
                self.queue.push(Pull { ledger, version: *version, urgency: value.urgency, bytes });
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
    /// Pulls the bookie's replica of a ledger, and publishes it or says why not. Returns whether it was published.
    async fn pull(&self, pull: Pull, claims: &Claims) -> Result<bool, Error> {
        let (catalog, ledger, mut backoff) = (self.client.catalog(), pull.ledger, BACKOFF);
        let (mut claim, mut verified) = (None, HashSet::new());
        let mut failure = None;
        for tries in 0.. {
            claim = claim.or_else(|| claims.claim(ledger));
            let (intent, known) =
                tokio::try_join!(catalog.intent(ledger), catalog.existing_ledger(ledger))?;
            let Some(intent) =
                intent.filter(|it| own_moves(&it.value, self.bookie).next().is_some())
            else {
                break;
            };
            let mut rest = Intent::default();
            if let Some(known) = known {
                if tries >= TRIES_MAX {
                    failure.get_or_insert_with(|| "its metadata keeps changing".to_owned());
                }
                if claim.is_some() && failure.is_none() {
                    match self.fetch_moves(&known, &intent.value, &mut verified).await {
                        Ok(())
                            if catalog
                                .publish_moves((self.bookie, self.process), &known, &intent)
                                .await? =>
                        {
                            return Ok(!verified.is_empty());
                        }
                        fetched => failure = fetched.err().map(|error| error.to_string()),
                    }
                }
                let Some(why) = &failure else {
                    backoff.wait().await;
                    continue;
                };
                tracing::warn!(%ledger, error = why, "cannot pull a replica");
                rest = intent.value;
                let failed = Outcome::Failed(format!("bookie {}: {why}", self.bookie));
                let own = rest.moves.iter_mut().filter(|it| it.target == self.bookie);
                own.for_each(|it| it.outcome = Some(failed.clone()));
            }
            if catalog.replace_intent(ledger, intent.version, &rest).await? {
                break;
            }
        }
        Ok(false)
    }

    /// Fetches the entries of the bookie's moves. `verified` has the places that it has completed under its claim,
    /// each with the entries that it has left out.
    async fn fetch_moves(
        &self,
        known: &VersionedLedger,
        intent: &Intent,
        verified: &mut HashSet<(u64, usize, LostEntries)>,
    ) -> Result<(), Error> {
        for planned in own_moves(intent, self.bookie) {
            let place = (planned.fragment.get(), planned.place, known.value.lost_entries());
            let Some(mut span) = planned.span(&known.value).filter(|_| !verified.contains(&place))
            else {
                continue;
            };
            let store = self.store(known.value.ledger).await?;
            let mut has_room = planned.bytes <= self.directories.room_bytes();
            while let Some(range) = next_missing(&store, &known.value, &mut span).await? {
                // A pull that resumes has taken some of its room already.
                has_room |= range.start().get()
                    > planned.fragment.get() + known.value.replication.ensemble() as u64;
                if !has_room {
                    return Err(Error::Invalid("too little free space for the replica".to_owned()));
                }
                self.fetcher.fetch(known, span.place, range).await?;
            }
            verified.insert(place);
        }
        Ok(())
    }
}

/// Returns the moves that wait for a bookie.
fn own_moves(intent: &Intent, bookie: BookieId) -> impl Iterator<Item = &Move> {
    intent.moves.iter().filter(move |it| it.target == bookie && it.failure().is_none())
}
