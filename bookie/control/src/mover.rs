//! Moves replicas: copies their entries to other bookies, and then records these in the ledger's metadata.
//!
//! Re-replication, drains, the correction of placement and rebalancing differ only in their plans.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use inkfast::{Client, Error, UnreadableEntry};
use inkfast_catalog::repair::DEFAULT_RATE;
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::roster::RosterWatch;
use crate::topology::Topology;

use pace::Pace;
use plans::{Move, Targets};
use transfer::Transfer;

mod pace;
pub(crate) mod plans;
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

/// Moves replicas. Clones share the limits.
#[derive(Clone)]
pub struct Mover {
    client: Client,
    roster: RosterWatch,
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
    /// Creates a mover that reads and writes through a client, and begins to watch the roster.
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            roster: RosterWatch::start(client.catalog()),
            slots: Arc::new(Semaphore::new(LEDGERS_MAX as usize)),
            pace: Pace::new(DEFAULT_RATE),
        }
    }

    /// Returns the client.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the watched roster, which the other tasks of a bookie share.
    pub const fn roster(&self) -> &RosterWatch {
        &self.roster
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
        let mut leaving = BTreeSet::new();
        let plan = |bookies: &Targets<'_>, metadata: &LedgerMetadata| {
            let lost = lost.iter().filter(|bookie| !bookies.roster.is_running(**bookie));
            leaving = lost.chain(drained).copied().collect();
            plans::replace(bookies, metadata, &leaving)
        };
        let result = self.relocate(ledger, lost, plan).await?;
        Ok(match result.is_some_and(|metadata| metadata.must_be_recovered(&leaving)) {
            true => Repaired::AwaitsRecovery,
            false => Repaired::Complete,
        })
    }

    /// Moves replicas as long as that improves the placement of a ledger. The last fragment of an open ledger stays.
    /// Returns whether there was a move.
    pub async fn correct_placement(&self, ledger: LedgerId) -> Result<bool, Error> {
        let mut has_moved = false;
        let plan = |bookies: &Targets<'_>, metadata: &LedgerMetadata| {
            let moves = plans::improve(bookies, metadata);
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
        let plan =
            |bookies: &Targets<'_>, it: &LedgerMetadata| plans::transfer(bookies, it, targets);
        self.relocate(ledger, &BTreeSet::new(), plan).await.map(drop)
    }

    /// Returns the topology of the running bookies. Those that do not respond receive no replicas.
    pub(crate) fn topology(&self, roster: &Roster) -> Topology {
        let targets = self.targets(roster);
        let exclude =
            |id, entry: &mut RosterEntry| entry.is_read_only |= !targets.is_responsive(id);
        Topology::running(&roster.with(exclude))
    }

    fn targets<'a>(&self, roster: &'a Roster) -> Targets<'a> {
        Targets { roster, failures: self.client.bookies().connections().registry().failures() }
    }

    /// Moves replicas until `plan` has no more moves. Returns the final metadata, unless the ledger was deleted.
    /// Only `lost` bookies are not waited for, even if they have the last replica of a force-closed ledger's entry.
    async fn relocate(
        &self,
        ledger: LedgerId,
        lost: &BTreeSet<BookieId>,
        mut plan: impl FnMut(&Targets<'_>, &LedgerMetadata) -> Result<Vec<Move>, Error>,
    ) -> Result<Option<LedgerMetadata>, Error> {
        for _ in 0..TRIES_MAX {
            let Some(mut known) = self.client.catalog().existing_ledger(ledger).await? else {
                return Ok(None);
            };
            let roster = self.roster.current().await?;
            let moves = plan(&self.targets(&roster), &known.value)?;
            moves.iter().for_each(|planned| planned.assert_safe(&known.value));
            if moves.is_empty() {
                return Ok(Some(known.value));
            }
            let copied = self.copy(&known, &moves, lost).await?;
            self.publish(&mut known, copied).await?;
        }
        Err(Error::TimedOut {
            what: format!("moving ledger {ledger}, whose metadata keeps changing"),
        })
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
        // The estimate may be too high, which only makes other ledgers wait longer.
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
        // The semaphore is never closed, so this cannot fail.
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
        let mut transfer = Transfer::new(self.client.bookies(), &known.value, replacements);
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
        let registry = self.client.bookies().connections().registry();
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
            if let CasOutcome::Won(_) =
                self.client.catalog().replace(known, version, metadata).await?
            {
                return Ok(());
            }
            *known = self.client.catalog().ledger(known.value.ledger).await?;
            if matches!(known.value.state, LedgerState::Closed { .. }) {
                return Ok(());
            }
        }
        Ok(())
    }
}
