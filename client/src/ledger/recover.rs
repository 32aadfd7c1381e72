//! Ledger recovery: drives the protocol's recovery over the network.
//!
//! # The path of a recovery
//! One loop in this file carries out the actions of [`Recovery`], and [`streams`] has its requests to the bookies.
//! 1. A compare-and-set marks the ledger as in recovery. From then on, the writer cannot change its ensemble.
//! 2. The protocol's `recovery/fencing.rs` fences the last ensemble, until no write set has an ack quorum left. A bookie
//!    responds once the protocol's `gate.rs` has made the fence durable, with its last add confirmed.
//! 3. `recovery/forward_read.rs` reads forward from the highest last add confirmed. It stops at the first entry that
//!    is absent on so many bookies that it cannot have reached an ack quorum. It reads on if a slower bookie then
//!    reports a higher last add confirmed.
//! 4. `recovery/write_back.rs` writes each entry that was found to an ack quorum, and replaces bookies that fail.
//! 5. A second compare-and-set closes the ledger, and publishes the replacements. If another recovery has won that
//!    race, this one returns the stored end.
//!
//! [`forced_end`] closes a ledger whose recovery needs bookies that are permanently lost.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use futures::future::{Fuse, FusedFuture, FutureExt};
use inkfast_catalog::METASTORE_BACKOFF;
use inkfast_catalog::access::{Right, Subject};
use inkfast_metastore::Condition;
use inkfast_protocol::recovery::{Recovery, RecoveryAction};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, LedgerState, Places, VersionedLedger};
use inkfast_wire::{Backoff, StallTimer, Window, until_stalled};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::Error;
use crate::bookies::recovery_stream::ReadResponse;
use crate::bookies::{Bookies, Connections, denial, silent, unconfirmed};
use crate::placement::{self, Purpose, Rule, Vacancies};
use crate::turn::Turn;
use crate::warnings::{Cause, warn_once};
use streams::{Event, Streams, WriteTarget};

pub(crate) mod forced_end;
mod losses;
mod streams;

/// How many requests may wait for one bookie, and how many events for the driver. The protocol
/// reads or writes back at most 1024 entries at once, each at 64 bookies or fewer.
const QUEUE_MAX: usize = 128 << 10;
/// The backoff before requests to bookies that gave no definite response are retried.
const BOOKIE_BACKOFF: Backoff = Backoff::from_millis(100, 1600);

/// After this many times the deadline of an add without a response, even registered bookies count as down.
const STALLED_TIMEOUTS: u32 = 4;

/// How far a recovery goes, and what a takeover adds to it.
#[derive(Default)]
pub(crate) struct Terms<'a> {
    pub(crate) goal: Goal,
    pub(crate) turn: Option<&'a mut Turn>,
    /// A condition for the metastore write that begins the recovery. If the condition does not hold, the recovery fails
    /// with a conflict before it has fenced anything.
    pub(crate) premise: Option<Condition>,
}

/// The state in which a recovery leaves its ledger.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Goal {
    /// The writer is fenced. No entry is read, and the ledger may remain in recovery.
    Fenced,
    #[default]
    Closed,
}

/// Like [`recover`], once the recovery has a [`Turn`] of the client's window.
pub(crate) async fn recover_in_turn(
    bookies: Bookies,
    window: Arc<Window>,
    ledger: LedgerId,
) -> Result<VersionedLedger, Error> {
    let connections = bookies.connections();
    let deadline = connections.deadlines().recovery;

    // Programs also open closed ledgers with this call. That needs no bookie, so it must not wait behind recoveries.
    if window.is_full() {
        let timer = StallTimer::start(deadline, Instant::now());
        let metadata = StoredMetadata { connections, ledger, timer };
        let known = Box::pin(metadata.read()).await?;
        if known.value.entry_count().is_some() {
            return Ok(known);
        }
    }

    let Some(mut turn) = Turn::within(&window, deadline).await else {
        let what = format!(
            "recovering ledger {ledger} ({deadline:?}): the client's earlier recoveries make no progress; try again"
        );
        return Err(Error::TimedOut { what });
    };
    // The future is boxed, so that a recovery is small while it waits for its turn.
    let terms = Terms { turn: Some(&mut turn), ..Terms::default() };
    let recovered = Box::pin(recover(&bookies, ledger, terms)).await?;
    turn.finish();
    Ok(recovered)
}

/// Recovers a ledger unless it is already closed, and returns its versioned metadata. Requests to unresponsive
/// bookies and to the metastore are retried until the recovery has made no progress for the recovery deadline.
pub(crate) async fn recover(
    bookies: &Bookies,
    ledger: LedgerId,
    Terms { goal, turn, premise }: Terms<'_>,
) -> Result<VersionedLedger, Error> {
    let connections = bookies.connections();
    let begun_at = Instant::now() - turn.as_ref().map(|turn| turn.waited).unwrap_or_default();
    let timer = StallTimer::start(connections.deadlines().recovery, begun_at);
    let metadata = StoredMetadata { connections, ledger, timer };
    let known = metadata.read().await?;
    let mut recovery = Recovery::new(known.version, known.value.clone());
    let (sender, mut events) = mpsc::channel(QUEUE_MAX);
    let streams = Streams::new(bookies.clone(), (&known.value).into(), sender);
    let mut driver = RecoveryDriver {
        metadata,
        known,
        streams,
        retry_at: None,
        backoff: BOOKIE_BACKOFF,
        turn,
        premise,
        progressed_at: Instant::now(),
        retried_at: None,
    };
    let mut registry_changes = connections.registry().changes();
    let mut lookup = pin!(Fuse::terminated());
    loop {
        while let Some(action) = recovery.next_action() {
            tracing::trace!(%ledger, ?action);
            // The first read shows that fencing is complete: the writer can no longer reach an ack quorum.
            if goal == Goal::Fenced && matches!(action, RecoveryAction::Read { .. }) {
                return Ok(driver.known);
            }
            if let Some(closed) = driver.act(&mut recovery, action).await? {
                return Ok(closed);
            }
        }
        if driver.leave_silent_bookies(&mut recovery) {
            continue;
        }
        // Send the reads only after all pending responses are handled, so that they go out in one batch.
        if events.is_empty() {
            driver.streams.send_reads();
        }
        driver.leave_turn_if_stuck();
        let retry_at = driver.retry_at;
        tokio::select! {
            Some(mut event) = events.recv() => {
                driver.check_denial(&mut event, goal).await?;
                driver.streams.on_event(&event);
                if event.is_progress() {
                    driver.restart_deadline(&event);
                    driver.resume_turn().await;
                    driver.progressed_at = Instant::now();
                }
                on_event(&mut recovery, event);
            }
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                driver.resume_turn().await;
                driver.retry_at = None;
                driver.retried_at = Some(Instant::now());
                driver.streams.retries += 1;
                recovery.on_retry();
                // The bookies may refuse because another recovery has closed the ledger, and it was then deleted.
                if lookup.is_terminated() {
                    lookup.set(connections.catalog().ledger(ledger).fuse());
                }
            }
            stored = &mut lookup, if !lookup.is_terminated() => {
                if let Some(closed) = driver.closed_by_another(stored.map_err(Error::from))? {
                    return Ok(closed);
                }
            }
            // A bookie may have turned out to be silent.
            Ok(()) = registry_changes.changed(), if driver.streams.is_writing() => {}
            () = until_stalled(|| driver.expires_at()) => recovery.on_deadline(),
        }
    }
}

struct RecoveryDriver<'a> {
    metadata: StoredMetadata<'a>,
    /// The newest metadata that was read or written.
    known: VersionedLedger,
    streams: Streams,
    /// When to retry the bookies that gave no definite response, if there are any.
    retry_at: Option<Instant>,
    backoff: Backoff,
    turn: Option<&'a mut Turn>,
    premise: Option<Condition>,
    /// When a bookie has last given a definite response.
    progressed_at: Instant,
    retried_at: Option<Instant>,
}

impl RecoveryDriver<'_> {
    /// Returns when the recovery gives up.
    ///
    /// One large entry can take longer than the deadline, so a transfer counts as progress for as long as its stream
    /// lasts. A stream that was opened after the deadline does not count, or retries could keep the recovery alive.
    fn expires_at(&self) -> Instant {
        let mut timer = self.metadata.timer;
        if let Some(transferred_at) = self.streams.transferred_at(self.metadata.deadline()) {
            timer.on_progress(transferred_at);
        }
        self.metadata.connections.clock().expires_at(timer, None)
    }

    /// Lets another takeover run while this one waits for bookies that are down or refuse its requests. If the bookies
    /// are only slow, it keeps its turn, because more takeovers would add to their load.
    fn leave_turn_if_stuck(&mut self) {
        // Without a pending retry, the recovery is not waiting for a bookie that has failed.
        if self.retry_at.is_none() {
            return;
        }
        let Some(turn) = &mut self.turn else { return };

        let connections = self.metadata.connections;
        let ledger = &self.known.value;
        let ensemble = &ledger.last_fragment().ensemble;
        let deadlines = connections.deadlines();
        let is_running =
            |place: &usize| connections.registry().registration(ensemble[*place]).is_some();
        let running: Places = (0..ensemble.len()).filter(is_running).collect();

        // If the last retry has failed this quickly, the bookies have refused it. A timeout would have taken longer.
        let is_refused =
            self.retried_at.is_some_and(|retried_at| retried_at.elapsed() < deadlines.read / 2);

        // While all bookies are registered, silence may only mean load, so they get more time. If too few are running
        // to fence the ledger, the turn is left at once.
        let is_any_down = running.iter().count() < ensemble.len();
        let timeouts = if is_any_down { 1 } else { STALLED_TIMEOUTS };
        let is_stalled = self.progressed_at.elapsed() > deadlines.add.saturating_mul(timeouts);
        if is_refused || is_stalled || !ledger.replication.is_fenced_by(running) {
            turn.leave();
        }
    }

    /// Gives up the write-backs to silent bookies, if they need these bookies and there are spares. Returns whether it has
    /// given up any.
    fn leave_silent_bookies(&mut self, recovery: &mut Recovery) -> bool {
        let silent_places = self.metadata.connections.registry().silent_places(recovery.ensemble());
        let targets = self.streams.write_targets(silent_places);
        if targets.is_empty() {
            return false;
        }
        let others = silent_places.union(recovery.vacant_places()).complement();
        if self.known.value.replication.is_writable_on(others) {
            return false;
        }

        let spares = self.choose_bookies(recovery, silent_places);
        let mut has_left = false;
        for target in targets.into_iter().filter(|target| spares.contains_key(&target.place)) {
            let event = Event::NotWritten { target, refusal: silent() };
            self.streams.on_event(&event);
            on_event(recovery, event);
            has_left = true;
        }
        has_left
    }

    /// Restarts the deadline after a definite response about an entry. A ledger has a limited number of those. A fence
    /// does not count, because one bookie grants it even if all others are down. Nor does a repeated acknowledgement,
    /// because a bookie that keeps failing is sent the same entries again.
    fn restart_deadline(&mut self, progress: &Event) {
        if matches!(progress, Event::Fenced { .. }) {
            return;
        }
        if let Event::Written { target, entries } = progress
            && !self.streams.advance_written(target.place, *entries.end())
        {
            return;
        }
        self.metadata.timer.on_progress(Instant::now());
        if let Some(turn) = &self.turn {
            turn.note_progress();
        }
    }

    /// Waits for a new turn if the takeover has left its own. Extends the deadline by the part of the wait that does
    /// not count.
    async fn resume_turn(&mut self) {
        let Some(turn) = &mut self.turn else { return };
        let time_left = self.metadata.deadline().saturating_duration_since(Instant::now());
        let extension = turn.resume(time_left).await;
        self.metadata.timer.exclude(extension);
    }

    /// Fails if an event is a denial that the metastore confirms. Makes any other denial a temporary refusal.
    ///
    /// A denial is a bookie's refusal for lack of permission. The bookie's ACLs may be stale, so the metastore decides.
    async fn check_denial(&self, event: &mut Event, goal: Goal) -> Result<(), Error> {
        let (Event::Fenced { response: Err(refusal), .. }
        | Event::Read { response: ReadResponse { copy: Err(refusal), .. }, .. }
        | Event::NotWritten { refusal, .. }) = event
        else {
            return Ok(());
        };
        let Some(why) = denial(refusal) else { return Ok(()) };
        *refusal = unconfirmed(why);

        // Either permission allows fencing, but only the permission to write allows a full recovery.
        let rights: &[_] = match goal {
            Goal::Fenced => &[Right::Delete, Right::Write],
            Goal::Closed => &[Right::Write],
        };
        self.metadata.connections.confirm_denial(rights, &Subject::of(&self.known.value)).await
    }

    /// Carries out an action of the protocol's recovery. Returns the ledger's metadata once it is
    /// closed.
    async fn act(
        &mut self,
        recovery: &mut Recovery,
        action: RecoveryAction,
    ) -> Result<Option<VersionedLedger>, Error> {
        let catalog = self.metadata.connections.catalog();
        let ledger = self.metadata.ledger;
        match action {
            RecoveryAction::Fence { round, place, bookie } => {
                self.streams.fence(round, place, bookie);
            }
            RecoveryAction::Read { round, place, bookie, entry } => {
                // `send_reads` later requests the collected entries in one batch.
                self.streams.to_read.entry((round, place, bookie)).or_default().push(entry);
            }
            RecoveryAction::AskConfirmed { round, place, bookie } => {
                self.streams.ask_confirmed(round, place, bookie);
            }
            RecoveryAction::WriteBack { round, place, tenure, bookie, entry } => {
                self.streams.write(WriteTarget { round, place, tenure }, bookie, &entry);
            }
            RecoveryAction::Backoff => {
                self.retry_at = Some(Instant::now() + self.backoff.next_delay())
            }
            RecoveryAction::ChooseBookies { round } => {
                recovery.on_chosen(round, &self.choose_bookies(recovery, recovery.vacant_places()));
            }
            RecoveryAction::ReadMetadata => {
                self.known = self.reread_metadata(recovery).await?;
                recovery.on_metadata(self.known.version, self.known.value.clone());
            }
            RecoveryAction::Cas { version, metadata } => {
                if let Err(Error::TimedOut { what }) = self.metadata.check_deadline() {
                    let what = what + &catalog.explain_timeout().await;
                    return Err(Error::TimedOut { what });
                }

                // The caller's condition, `premise`, applies only to the write that begins the recovery.
                let incomplete = self.incomplete_bookies(recovery, &metadata);
                let begins_recovery = self.known.value.state == LedgerState::Open;
                let premise = if begins_recovery { self.premise.as_ref() } else { None };
                let replaced = catalog.replace_provided(
                    premise,
                    &mut self.known,
                    (version, metadata),
                    &incomplete,
                );
                recovery.on_cas(replaced.await?);
            }
            RecoveryAction::Done(version, value) => {
                return Ok(Some(VersionedLedger { version, value }));
            }
            RecoveryAction::Fail(why) => return Err(Error::NotRecovered { ledger, why }),
        }
        Ok(None)
    }

    /// Returns the stored metadata if it is that of this ledger, and closed. Fails if the ledger was deleted.
    fn closed_by_another(
        &self,
        stored: Result<VersionedLedger, Error>,
    ) -> Result<Option<VersionedLedger>, Error> {
        match stored {
            Ok(stored) if stored.value.writer != self.known.value.writer => {
                Err(Error::LedgerNotFound(self.metadata.ledger))
            }
            Ok(stored) if matches!(stored.value.state, LedgerState::Closed { .. }) => {
                Ok(Some(stored))
            }
            Err(error @ (Error::LedgerNotFound(_) | Error::LedgerDeleted(_))) => Err(error),
            Ok(_) | Err(_) => Ok(None),
        }
    }

    /// Reads the ledger's metadata again. Fails if another ledger has its id now.
    async fn reread_metadata(&self, recovery: &Recovery) -> Result<VersionedLedger, Error> {
        let ledger = self.metadata.ledger;
        match self.metadata.read().await {
            // A ledger's writer never changes, so another writer means another ledger.
            Ok(reread) if reread.value.writer == self.known.value.writer => Ok(reread),
            Ok(_) => Err(Error::LedgerNotFound(ledger)),
            Err(error) => {
                // If the recovery was already failing, report that cause instead of the unavailable metastore.
                if error.is_metastore_unavailable()
                    && let Some(why) = recovery.failing()
                {
                    return Err(Error::NotRecovered { ledger, why: why.clone() });
                }
                Err(error)
            }
        }
    }

    /// Chooses a bookie for each of some places: a replacement, or the place's own bookie if that responds again.
    fn choose_bookies(&self, recovery: &Recovery, places: Places) -> BTreeMap<usize, BookieId> {
        let registry = self.metadata.connections.registry();
        let excluded = recovery.excluded_bookies();
        let ensemble = recovery.ensemble();
        let mut candidates = registry.candidates(ensemble);
        candidates.retain(|candidate| !excluded.contains(&candidate.bookie));

        let sites = &registry.sites(ensemble);
        let vacancies = Vacancies { ensemble, sites, places };
        let rule = Rule::of(&self.known.value);
        // As in a repair, a misplaced replica is better than none.
        placement::replacements(&candidates, rule, &vacancies, Purpose::Repair)
    }

    /// Returns the bookies that may be missing entries of a ledger that is to be closed with this metadata. That includes the
    /// whole last ensemble: the crashed writer may have continued without any one of its bookies, and a recovery does
    /// not read the entries that were already confirmed. Each of these bookies then checks its replica.
    fn incomplete_bookies(
        &self,
        recovery: &Recovery,
        metadata: &LedgerMetadata,
    ) -> BTreeSet<BookieId> {
        let mut incomplete = recovery.incomplete_bookies();
        let closes_with_entries =
            matches!(metadata.state, LedgerState::Closed { last: Some(_), .. });
        if closes_with_entries {
            incomplete.extend(&self.known.value.last_fragment().ensemble);
        }
        incomplete
    }
}

/// Passes a bookie's response to the protocol's recovery. The round and the tenure let the recovery ignore responses
/// from an earlier attempt, or from an earlier bookie of the place.
fn on_event(recovery: &mut Recovery, event: Event) {
    match event {
        Event::Fenced { round, place, response: Ok(confirmed) } => {
            recovery.on_fenced(round, place, confirmed);
        }
        Event::Fenced { round, place, response: Err(refusal) } => {
            recovery.on_fence_refused(round, place, refusal);
        }
        Event::LateConfirmed { round, place, confirmed } => {
            recovery.on_late_confirmed(round, place, confirmed);
        }
        Event::Read { round, place, response: ReadResponse { entry, copy, .. } } => match copy {
            Ok(copy) => {
                // The bookie may have returned a run of several entries.
                for entry in copy.entries() {
                    recovery.on_copy(round, entry);
                }
            }
            Err(refusal) => recovery.on_read_refused(round, place, entry, refusal),
        },
        Event::Written { target: WriteTarget { round, place, tenure }, entries } => {
            recovery.on_written(round, place, tenure, entries);
        }
        Event::NotWritten { target: WriteTarget { round, place, tenure }, refusal } => {
            recovery.on_write_refused(round, place, tenure, refusal);
        }
    }
}

/// The ledger's metadata in the metastore, which may be unavailable for a while.
struct StoredMetadata<'a> {
    connections: &'a Connections,
    ledger: LedgerId,
    /// The timer of the recovery deadline.
    timer: StallTimer,
}

impl StoredMetadata<'_> {
    /// Reads the metadata. Retries while the metastore is unavailable, until the recovery deadline.
    async fn read(&self) -> Result<VersionedLedger, Error> {
        let mut backoff = METASTORE_BACKOFF;
        loop {
            match self.connections.catalog().ledger(self.ledger).await {
                Err(error) if error.is_metastore_unavailable() && self.check_deadline().is_ok() => {
                    let error = Error::from(error);
                    let cause = Cause::Error(error.code());
                    warn_once!(self.connections, cause, ledger = %self.ledger, %error, "failed to read metadata, retrying");
                    backoff.wait().await;
                }
                read => return Ok(read?),
            }
        }
    }

    /// Fails once the recovery deadline has passed.
    fn check_deadline(&self) -> Result<(), Error> {
        if Instant::now() < self.deadline() {
            return Ok(());
        }
        let deadline = self.connections.deadlines().recovery;
        let what = format!("recovering ledger {} ({deadline:?}); try again", self.ledger);
        Err(Error::TimedOut { what })
    }

    fn deadline(&self) -> Instant {
        self.connections.clock().expires_at(self.timer, None)
    }
}

#[cfg(test)]
mod tests;
