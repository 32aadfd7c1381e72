//! Moves replicas: copies their entries to other bookies, and then records these in the ledger's metadata.
//!
//! Re-replication, drains, the correction of placement and rebalancing differ only in their plans.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use inkfast::internal::Bookies;
use inkfast::{Client, Error, UnreadableEntry};
use inkfast_catalog::Catalog;
use inkfast_catalog::repair::DEFAULT_RATE;
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::topology::Topology;

use pace::Pace;
use plans::Move;
use transfer::Transfer;

mod pace;
mod plans;
#[cfg(test)]
mod tests;
mod transfer;

/// How many small ledgers are repaired at the same time. A large one is repaired alone.
const LEDGERS_MAX: u32 = 32;
/// A ledger with more bytes to copy is large.
const SMALL_BYTES: u64 = 256 << 10;
/// The assumed size of an entry whose fragment has no known size.
const ENTRY_BYTES_GUESS: u64 = 64 << 10;
/// The metadata is updated after this many bytes, so that a repair keeps its progress if it fails later.
const COMMIT_BYTES: u64 = 256 << 20;
/// Repairs run in bookies, within their memory limit, and are slower than their reads.
const READ_AHEAD_BYTES: usize = 2 << 20;
/// How often the metadata may change under a repair.
const TRIES_MAX: usize = 16;

/// Repairs ledgers. Clones share the limits.
#[derive(Clone)]
pub struct Mover {
    client: Client,
    bookies: Bookies,
    catalog: Catalog,
    slots: Arc<Semaphore>,
    pace: Pace,
}

/// The result of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repaired {
    /// The ledger no longer uses any of the lost or drained bookies.
    Complete,
    /// The ledger is not closed, and its last fragment uses one of the bookies. A live writer will
    /// replace the bookie. If the writer is dead, recover the ledger and repair it again.
    AwaitsRecovery,
}

impl Mover {
    /// Creates a mover that reads and writes through a client.
    pub fn new(client: &Client) -> Self {
        let (bookies, catalog) = (client.bookies().clone(), client.catalog().clone());
        let slots = Arc::new(Semaphore::new(LEDGERS_MAX as usize));
        Self { client: client.clone(), bookies, catalog, slots, pace: Pace::new(DEFAULT_RATE) }
    }

    /// Sets the rate limit of re-replication. The default is 32 MiB/s.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.pace.set(bytes_per_second);
    }

    /// Copies the entries of lost and of drained bookies to others, from any remaining replica. A lost
    /// bookie that is up again is not replaced.
    ///
    /// Fails if no other bookie is writable, or if an entry cannot be read. Fragments that are already
    /// recorded in the metadata stay repaired.
    pub async fn repair(
        &self,
        ledger: LedgerId,
        lost: &BTreeSet<BookieId>,
        drained: &BTreeSet<BookieId>,
    ) -> Result<Repaired, Error> {
        let registry = self.bookies.connections().registry();
        let leaving = || {
            let lost = lost.iter().filter(|bookie| registry.registration(**bookie).is_none());
            lost.chain(drained).copied().collect()
        };
        let result =
            self.relocate(ledger, lost, |it| plans::replace(registry, it, &leaving())).await?;
        Ok(match result.is_some_and(|metadata| metadata.must_be_recovered(&leaving())) {
            true => Repaired::AwaitsRecovery,
            false => Repaired::Complete,
        })
    }

    /// Moves replicas as long as that improves the placement of a ledger. The last fragment of an open ledger stays.
    /// Returns whether there was a move.
    pub async fn correct_placement(&self, ledger: LedgerId) -> Result<bool, Error> {
        let (registry, mut has_moved) = (self.bookies.connections().registry(), false);
        let plan = |metadata: &LedgerMetadata| {
            let moves = plans::improve(registry, metadata);
            has_moved |= !moves.is_empty();
            Ok(moves)
        };
        self.relocate(ledger, &BTreeSet::new(), plan).await?;
        Ok(has_moved)
    }

    /// Moves the replicas of a closed ledger from some bookies to others. Fails if that would harm its placement, or
    /// if one of the bookies is unavailable.
    pub async fn transfer(
        &self,
        ledger: LedgerId,
        targets: &BTreeMap<BookieId, BookieId>,
    ) -> Result<(), Error> {
        let registry = self.bookies.connections().registry();
        self.relocate(ledger, &BTreeSet::new(), |it| plans::transfer(registry, it, targets))
            .await
            .map(drop)
    }

    /// Returns the topology of the running bookies, without a request.
    pub fn topology(&self) -> Topology {
        Topology::new(self.bookies.connections().registry().running())
    }

    /// Moves replicas until `plan` has no more moves. Returns the final metadata, unless the ledger was deleted.
    /// Only `lost` bookies are not waited for, even if they have the last replica of a force-closed ledger's entry.
    async fn relocate(
        &self,
        ledger: LedgerId,
        lost: &BTreeSet<BookieId>,
        mut plan: impl FnMut(&LedgerMetadata) -> Result<Vec<Move>, Error>,
    ) -> Result<Option<LedgerMetadata>, Error> {
        self.bookies.connections().registry().until_loaded().await;
        for _ in 0..TRIES_MAX {
            let Some(mut known) = self.catalog.existing_ledger(ledger).await? else {
                return Ok(None);
            };
            let moves = plan(&known.value)?;
            if moves.is_empty() {
                return Ok(Some(known.value));
            }
            let copied = self.copy(&known, &moves, lost).await?;
            self.publish(&mut known, copied).await?;
        }
        Err(Error::Invalid(format!("the metadata of ledger {ledger} keeps changing; try again")))
    }

    /// Copies missing entries to a bookie of their ensemble. The range must be
    /// within one fragment. Unconfirmed entries may be among them: such a copy is like a late add of the writer.
    pub async fn fetch(
        &self,
        known: &VersionedLedger,
        place: usize,
        bookie: BookieId,
        entries: RangeInclusive<EntryId>,
    ) -> Result<(), Error> {
        // Less than the fragment may be missing: then other ledgers wait longer than they had to.
        let bytes = match known.value.payload_bytes(known.value.fragment_of(*entries.start())) {
            // The size of a fragment that may grow is not known.
            0 => {
                (entries.end().get() - entries.start().get() + 1).saturating_mul(ENTRY_BYTES_GUESS)
            }
            bytes => bytes,
        };
        let _slots = self.take_slots(bytes).await;
        self.copy_entries(known, entries, &BTreeMap::from([(place, bookie)]), &BTreeSet::new())
            .await
    }

    /// Returns whether a writer of the ledger is connected to a bookie of the last ensemble, or may be
    /// because a running bookie does not respond, or is of an earlier release that cannot tell.
    pub async fn may_have_writer(&self, ledger: LedgerId) -> Result<bool, Error> {
        let metadata = self.catalog.ledger(ledger).await?.value;
        if metadata.state != LedgerState::Open {
            // An idle writer stays connected after it was fenced.
            return Ok(false);
        }
        let connections = self.bookies.connections();
        let ensemble = metadata.last_fragment().ensemble.iter();
        let running =
            ensemble.filter(|bookie| connections.registry().registration(**bookie).is_some());
        let asked = running.map(|bookie| connections.may_have_writer(*bookie, ledger));
        let responses = futures::future::join_all(asked).await;
        Ok(responses.is_empty() || responses.iter().any(|response| *response != Ok(false)))
    }

    /// Copies the entries of the first moves, one fragment after another. Returns these moves.
    async fn copy<'m>(
        &self,
        known: &VersionedLedger,
        moves: &'m [Move],
        lost: &BTreeSet<BookieId>,
    ) -> Result<&'m [Move], Error> {
        let mut moved_bytes = 0;
        for (index, Move { fragment, last, replacements }) in moves.iter().enumerate() {
            let bytes = known.value.payload_bytes(fragment);
            let _slots = self.take_slots(bytes).await;
            if let Some(last) = *last {
                self.copy_entries(known, fragment.first..=last, replacements, lost).await?;
            }
            moved_bytes += bytes;
            if moved_bytes > COMMIT_BYTES {
                return Ok(&moves[..=index]);
            }
        }
        Ok(moves)
    }

    /// Waits until this many bytes may be copied beside the other ledgers.
    async fn take_slots(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let slots = if bytes > SMALL_BYTES { LEDGERS_MAX } else { 1 };
        // It fails only if the semaphore is closed, which it never is.
        self.slots.acquire_many(slots).await.ok()
    }

    /// Copies those entries of a range that are due at some places to the bookies there. Returns when all
    /// of them are on disk.
    async fn copy_entries(
        &self,
        known: &VersionedLedger,
        range: RangeInclusive<EntryId>,
        replacements: &BTreeMap<usize, BookieId>,
        lost: &BTreeSet<BookieId>,
    ) -> Result<(), Error> {
        let ensemble = &known.value.fragment_of(*range.start()).ensemble;
        // A bookie that completes its own copy stays in the metadata.
        let replaced = replacements.iter().map(|(place, new)| (ensemble[*place], *new));
        let replaced = replaced.filter(|(old, new)| old != new).map(|(old, _)| old).collect();
        let last = *range.end();
        // Other repairs have to continue while an entry has no copy that can be read.
        let reader = self.client.reader(known.clone()).without_patience();
        // The targets do not have the entries yet.
        let reader = reader.asking_last(replacements.values().copied().collect());
        let reader = reader.with_window(READ_AHEAD_BYTES);
        // Otherwise the reader would stop at the last add confirmed that the bookies know.
        reader.note_confirmed(Some(last));
        let mut entries = pin!(reader.read(range));
        let mut transfer = Transfer::new(&self.bookies, &known.value, replacements);
        let mut is_read = false;
        while !(is_read && transfer.are_written()) {
            tokio::select! {
                took = transfer.written() => self.pace.on_written(took?),
                entry = entries.next(), if !is_read && transfer.has_room() => match entry {
                    Some(Err(Error::Unreadable { lost: unreadable, .. }))
                        if known.value.forced_end.is_some() && self.is_gone(&unreadable, &replaced, lost) =>
                    {
                        is_read = unreadable.entry >= last;
                        entries.set(reader.read(unreadable.entry.next().min(last)..=last));
                    }
                    Some(entry) => {
                        let entry = entry?;
                        if transfer.send(&entry) {
                            self.pace.take(entry.bytes().len()).await;
                        }
                    }
                    None => is_read = true,
                }
            }
        }
        Ok(())
    }

    /// Returns whether an unreadable entry has certainly no copy on the bookies that are replaced, so that
    /// the metadata may forget them.
    fn is_gone(
        &self,
        entry: &UnreadableEntry,
        replaced: &BTreeSet<BookieId>,
        lost: &BTreeSet<BookieId>,
    ) -> bool {
        let registry = self.bookies.connections().registry();
        let is_lost = |bookie| lost.contains(bookie) && registry.registration(*bookie).is_none();
        let mut refusals = entry.refusals.iter().filter(|(bookie, _)| replaced.contains(bookie));
        refusals.all(|(bookie, refusal)| !refusal.is_temporary() || is_lost(bookie))
    }

    /// Names the new bookies in the metadata, except in fragments that have changed meanwhile.
    ///
    /// If the metadata of a closed ledger has changed, a new bookie may have removed its copies: then this
    /// changes nothing, and the caller has to copy them again.
    async fn publish(&self, known: &mut VersionedLedger, moved: &[Move]) -> Result<(), Error> {
        for _ in 0..TRIES_MAX {
            let mut metadata = known.value.clone();
            for Move { fragment, replacements, .. } in moved {
                metadata.replace_bookies(fragment, replacements);
            }
            let version = known.version;
            if metadata == known.value {
                return Ok(());
            }
            if let CasOutcome::Won(_) = self.catalog.replace(known, version, metadata).await? {
                return Ok(());
            }
            *known = self.catalog.ledger(known.value.ledger).await?;
            if matches!(known.value.state, LedgerState::Closed { .. }) {
                return Ok(());
            }
        }
        Ok(())
    }
}
