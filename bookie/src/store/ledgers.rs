//! The recently used ledgers, which are kept in memory. All others are only in the index.
//!
//! A ledger's *gate* is the state machine that decides on its adds, fences and deletion.
//!
//! A *checkpoint* writes the changes in memory to the index. A ledger's *state* records are its writer, its fence and
//! its tombstone. `state_files` lists the journal files that are kept for them.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::mem;
use std::sync::Arc;

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use indexmap::map::RawEntryApiV1;
use inkfast_protocol::gate::{Gate, GateAction, Record};
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::{EntryId, LedgerId, Run, WriterId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::locations::Locations;
use crate::index::{EntryLocation, StoredLedger};
use crate::journal::{JournalFileNumber, RecordLocation};

/// Only the store's task changes the ledgers, and short reads look at them from other tasks.
pub(crate) type SharedLedgers = Arc<Mutex<Ledgers>>;

/// The ledgers in memory.
#[derive(Default)]
pub(crate) struct Ledgers {
    all: IndexMap<LedgerId, Ledger, RandomState>,
    /// How many entries no checkpoint has taken yet.
    recent: usize,
    /// When entries were last located for a read.
    pub(super) read_at: Option<Instant>,
}

/// A ledger in memory.
pub(super) struct Ledger {
    pub(super) gate: Gate,
    durable: DurableLedger,
    /// The entries that the running checkpoint writes to the index.
    in_checkpoint: Arc<Locations>,
    /// Whether the ledger was used since the last checkpoint began.
    used: bool,
    /// Whether it was used between the last two checkpoints. Among thousands of busy ledgers, most get no entry
    /// in the short time of one checkpoint.
    was_used: bool,
    /// How many copies of its records are being written, which the gate knows nothing of.
    copies_in_flight: usize,
    /// Whether a record of it was given to the journal. A journal that fails may have it or not.
    has_writes: bool,
}

/// The status of a ledger in a store.
pub(crate) struct LedgerStatus {
    /// The highest last add confirmed that the writer has reported.
    pub(crate) last_add_confirmed: Option<EntryId>,
    /// The highest entry on disk.
    pub(crate) last: Option<EntryId>,
    /// Whether the fence is on disk.
    pub(crate) fenced: bool,
    pub(super) deleted: bool,
    /// The writer that is stored with the entries.
    pub(crate) writer: Option<WriterId>,
}

/// The status of a ledger, and the location of its last entry if that is known.
pub(super) struct End(pub(super) LedgerStatus, pub(super) Option<EntryLocation>);

/// A ledger as its records on disk describe it.
#[derive(Default)]
pub(super) struct DurableLedger {
    stored: StoredLedger,
    /// The entries that are in neither the index nor the running checkpoint.
    recent: Locations,
    /// Whether the index lacks any of this.
    changed: bool,
    /// Whether the ledger's entries are to be removed from the index.
    emptied: bool,
}

/// The changes of one ledger that a checkpoint writes to the index.
pub(crate) struct LedgerUpdate {
    pub(super) stored: StoredLedger,
    /// New locations, sorted.
    pub(super) entries: Arc<Locations>,
    /// Whether the entries that the index has are to be removed.
    pub(super) emptied: bool,
}

impl LedgerStatus {
    /// Returns the status of a ledger that is not in memory.
    pub(super) fn of(indexed: Option<StoredLedger>) -> Self {
        let StoredLedger { last_add_confirmed, last, fenced, deleted, writer, .. } =
            indexed.unwrap_or_default();
        Self { last_add_confirmed, last, fenced, deleted, writer: writer.map(|(id, _)| id) }
    }
}

impl DurableLedger {
    /// Begins with the ledger as it is in the index.
    pub(super) fn new(stored: Option<StoredLedger>) -> Self {
        Self { stored: stored.unwrap_or_default(), ..Self::default() }
    }

    /// Applies a record that is on disk, with the location of each of its runs. Applying a copy
    /// of a record only updates the locations.
    pub(super) fn apply(&mut self, record: &Record, locations: &[RecordLocation]) {
        let Self { stored, recent, changed, emptied } = self;
        let journal_files = locations.iter().map(|location| location.file);
        match record {
            Record::Tombstone if !stored.deleted => {
                // The tombstone replaces all other records.
                *stored = StoredLedger { deleted: true, ..StoredLedger::default() };
                stored.state_files.extend(journal_files);
                *recent = Locations::default();
                *emptied = true;
            }
            // This is a further copy of the tombstone.
            Record::Tombstone => stored.state_files.extend(journal_files),
            // A deleted ledger ignores all other records.
            _ if stored.deleted => return,
            Record::Writer { id, fragment } => {
                // The first writer stays. If it has no fragment description yet, a later record of it may add one.
                let sets_writer = match &stored.writer {
                    Some((first_writer, description)) => {
                        first_writer == id && description.is_empty()
                    }
                    None => true,
                };
                if sets_writer {
                    stored.writer = Some((*id, fragment.clone()));
                }
                stored.state_files.extend(journal_files);
            }
            Record::Fence => {
                stored.fenced = true;
                stored.state_files.extend(journal_files);
            }
            // Entries can arrive out of order, so the bounds only ever widen. `None` is less than any entry.
            Record::Entries(batch) => {
                for (run, location) in batch.runs().iter().zip(locations) {
                    recent.insert_run(run, *location);
                }
                stored.last_add_confirmed =
                    stored.last_add_confirmed.max(batch.last_add_confirmed());
                let first = batch.first();
                stored.first = Some(stored.first.map_or(first, |lowest| lowest.min(first)));
                stored.last = stored.last.max(Some(batch.last()));
            }
        }
        *changed = true;
    }

    /// Takes the changes that the index lacks, and resets their flags. Returns `None` if there are none.
    fn take_update(&mut self) -> Option<LedgerUpdate> {
        let emptied = mem::take(&mut self.emptied);
        let changed = mem::take(&mut self.changed);
        if !changed {
            return None;
        }

        let mut entries = mem::take(&mut self.recent);
        entries.sort();
        Some(LedgerUpdate { stored: self.stored.clone(), entries: Arc::new(entries), emptied })
    }
}

impl Ledger {
    /// Creates a ledger in memory, with a gate that starts from the ledger's records on disk.
    fn new(durable: DurableLedger) -> Self {
        let StoredLedger { fenced, writer, last_add_confirmed, .. } = &durable.stored;
        let gate = if durable.stored.deleted {
            Gate::deleted()
        } else {
            let writer_id = writer.as_ref().map(|(id, _)| *id);
            let lacks_fragment = writer.as_ref().is_some_and(|(_, fragment)| fragment.is_empty());
            Gate::new(*fenced, writer_id, *last_add_confirmed).lacking_fragment(lacks_fragment)
        };

        Self {
            gate,
            durable,
            in_checkpoint: Arc::default(),
            // Loading counts as a use, so that the next checkpoint does not evict the ledger.
            used: true,
            was_used: false,
            copies_in_flight: 0,
            has_writes: false,
        }
    }

    /// Returns the next action of the gate.
    pub(super) fn next_action(&mut self) -> Option<GateAction> {
        let action = self.gate.next_action();
        self.has_writes |= matches!(action, Some(GateAction::Write(_)));
        action
    }

    /// Returns whether the journal has records of the ledger, or may have.
    pub(super) fn is_present(&self) -> bool {
        self.has_writes || self.durable.stored != StoredLedger::default()
    }

    /// Returns whether the journal has records of the ledger, or may have, and no tombstone.
    pub(super) fn is_live(&self) -> bool {
        self.is_present() && !self.durable.stored.deleted
    }

    pub(super) fn status(&self) -> LedgerStatus {
        LedgerStatus {
            last_add_confirmed: self.gate.last_add_confirmed(),
            last: self.durable.stored.last,
            fenced: self.gate.is_fenced(),
            deleted: self.durable.stored.deleted,
            writer: self.durable.stored.writer.as_ref().map(|(id, _)| *id),
        }
    }

    pub(super) fn end(&self) -> End {
        End(self.status(), self.last().and_then(|last| self.find(last)))
    }

    /// Returns the highest entry on disk.
    pub(super) const fn last(&self) -> Option<EntryId> {
        self.durable.stored.last
    }

    /// Returns the state of the ledger on disk, apart from the locations of its entries.
    pub(super) const fn stored(&self) -> &StoredLedger {
        &self.durable.stored
    }

    /// Returns the location of an entry that the index may lack. A deleted ledger has none.
    pub(super) fn find(&self, entry: EntryId) -> Option<EntryLocation> {
        if self.durable.stored.deleted {
            return None;
        }
        self.durable.recent.get(entry).or_else(|| self.in_checkpoint.get(entry))
    }

    /// Returns the lowest entry in memory that is not below `from`.
    pub(super) fn first_from(&self, from: EntryId) -> Option<EntryId> {
        if self.durable.stored.deleted {
            return None;
        }
        let recent = self.durable.recent.first_from(from);
        let in_checkpoint = self.in_checkpoint.first_from(from);
        [recent, in_checkpoint].into_iter().flatten().min()
    }
}

impl Ledgers {
    pub(super) fn get(&self, id: LedgerId) -> Option<&Ledger> {
        self.all.get(&id)
    }

    /// Returns a ledger for use. It stays in memory until two checkpoints pass without use.
    pub(super) fn get_mut(&mut self, id: LedgerId) -> Option<&mut Ledger> {
        let ledger = self.all.get_mut(&id)?;
        ledger.used = true;
        Some(ledger)
    }

    pub(super) fn prefetch(&self, id: LedgerId) {
        // We match by the hash alone, which is usually right. Comparing the id would cause the cache miss that this
        // prefetch is meant to hide.
        let found = self.all.raw_entry_v1().from_hash(self.all.hasher().hash_one(id), |_| true);
        if let Some((id, ledger)) = found {
            Footprint::of(id).prefetch();
            Footprint::of(ledger).prefetch();
        }
    }

    /// Prefetches the place for the location of a ledger's next entry.
    pub(super) fn prefetch_locations(&self, id: LedgerId) {
        if let Some(ledger) = self.get(id) {
            ledger.durable.recent.prefetch_end();
        }
    }

    pub(super) fn insert(&mut self, id: LedgerId, durable: DurableLedger) {
        self.recent += durable.recent.len();
        self.all.insert(id, Ledger::new(durable));
    }

    /// Changes the durable state of a ledger in memory, marks it as used, and updates the count of recent entries.
    ///
    /// Returns `None` if the ledger is not in memory.
    fn change(
        &mut self,
        id: LedgerId,
        change: impl FnOnce(&mut DurableLedger),
    ) -> Option<&mut Ledger> {
        let ledger = self.all.get_mut(&id)?;
        ledger.used = true;

        // The change may add or remove entries, so we replace this ledger's part of the total.
        self.recent -= ledger.durable.recent.len();
        change(&mut ledger.durable);
        self.recent += ledger.durable.recent.len();
        Some(ledger)
    }

    /// Applies a record that its gate asked for and that is now durable. Returns the ledger, whose
    /// gate may have new actions.
    ///
    /// Returns `None` if the ledger is not in memory.
    pub(super) fn on_durable(
        &mut self,
        id: LedgerId,
        record: &Record,
        locations: &[RecordLocation],
    ) -> Option<&mut Ledger> {
        let ledger = self.change(id, |durable| durable.apply(record, locations))?;
        ledger.gate.on_durable(record);
        Some(ledger)
    }

    /// Applies a record that the rebuild of the index has found in the journal.
    pub(super) fn on_found(&mut self, id: LedgerId, record: &Record, location: RecordLocation) {
        if let Some(ledger) = self.change(id, |durable| durable.apply(record, &[location])) {
            ledger.gate.on_found(record);
        }
    }

    /// Forgets the entries of a ledger, and keeps its writer and its fence.
    pub(super) fn remove_entries(&mut self, id: LedgerId) {
        self.change(id, |DurableLedger { stored, recent, changed, emptied }| {
            // From now on, a missing entry is reported as moved to other bookies, and not as absent.
            stored.moved = true;
            stored.first = None;
            stored.last = None;
            *recent = Locations::default();
            // These flags make the next checkpoint remove the entries from the index too.
            *changed = true;
            *emptied = true;
        });
    }

    /// Notes that a copy of a ledger's records is being written. The ledger stays in memory until
    /// the copy is durable.
    pub(super) fn on_copying(&mut self, id: LedgerId) {
        if let Some(ledger) = self.get_mut(id) {
            ledger.copies_in_flight += 1;
        }
    }

    /// Applies the new locations of entries that compaction has copied. `locations` has one element for each run.
    pub(super) fn on_entries_copied(
        &mut self,
        id: LedgerId,
        runs: &[Run],
        locations: &[RecordLocation],
    ) {
        let ledger = self.change(id, |DurableLedger { stored, recent, changed, .. }| {
            if !stored.deleted {
                // If the ledger has moved to other bookies, its entries may have been removed during the copy. We then
                // keep only those between the first and the last entry that it has now.
                let is_kept =
                    |entry| !stored.moved || (stored.first..=stored.last).contains(&Some(entry));
                for (run, record) in runs.iter().zip(locations) {
                    for entry in run.ids().filter(|entry| is_kept(*entry)) {
                        recent.insert(entry, EntryLocation::of(run, *record));
                    }
                }
                *changed = true;
            }
        });

        // The copy has ended even if its entries were discarded, so it no longer keeps the ledger in memory.
        if let Some(ledger) = ledger {
            ledger.copies_in_flight -= 1;
        }
    }

    /// Notes that a ledger's writer, fence or tombstone was copied to `new_files`. Only the ledger's last copy sets
    /// `replaces`: it is the old journal file, whose state records the ledger then no longer needs.
    pub(super) fn on_state_copied(
        &mut self,
        id: LedgerId,
        new_files: impl Iterator<Item = JournalFileNumber>,
        replaces: Option<JournalFileNumber>,
    ) {
        let Some(ledger) = self.get_mut(id) else { return };
        ledger.copies_in_flight -= 1;

        let DurableLedger { stored, changed, .. } = &mut ledger.durable;
        stored.state_files.extend(new_files);
        if let Some(old_file) = replaces {
            stored.state_files.remove(&old_file);
        }
        *changed = true;
    }

    /// Returns how many ledgers are in memory.
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns how many entries no checkpoint has taken yet.
    pub(super) const fn recent(&self) -> usize {
        self.recent
    }

    /// Returns the ids of all ledgers in memory, in ascending order.
    pub(super) fn ids(&self) -> Vec<LedgerId> {
        let mut ids: Vec<_> = self.all.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Returns the live ledgers in memory, each with whether it has entries.
    pub(super) fn live(&self) -> Vec<(LedgerId, bool)> {
        let live = self.all.iter().filter(|(_, ledger)| ledger.is_live());
        live.map(|(id, ledger)| (*id, ledger.last().is_some())).collect()
    }

    /// Takes all changes that the index lacks, for a checkpoint. Their entries can be found here
    /// until [`on_checkpointed`](Self::on_checkpointed).
    pub(super) fn take_updates(&mut self) -> BTreeMap<LedgerId, LedgerUpdate> {
        self.recent = 0;
        let mut updates = BTreeMap::new();
        for (id, ledger) in &mut self.all {
            // The writer can send a last add confirmed without an entry. No journal record has that value, so we take
            // it from the gate.
            let confirmed = ledger.gate.last_add_confirmed();
            let DurableLedger { stored, changed, .. } = &mut ledger.durable;
            if stored.last_add_confirmed < confirmed && !stored.deleted {
                stored.last_add_confirmed = confirmed;
                *changed = true;
            }

            // A new period of use begins. A ledger that is unused in this one and the previous one can be evicted.
            ledger.was_used = mem::take(&mut ledger.used);
            if let Some(update) = ledger.durable.take_update() {
                ledger.in_checkpoint = Arc::clone(&update.entries);
                updates.insert(*id, update);
            }
        }
        updates
    }

    /// Removes the locations that the index has now, and the ledgers that were not used since the
    /// checkpoint before this one began.
    pub(super) fn on_checkpointed(&mut self) {
        self.all.retain(|_, ledger| {
            ledger.in_checkpoint = Arc::default();
            ledger.used || ledger.was_used || ledger.copies_in_flight > 0 || !ledger.gate.is_idle()
        });
        self.all.shrink_to(2 * self.all.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ledger_stays_in_memory_as_long_as_it_is_used_between_checkpoints() {
        let mut ledgers = Ledgers::default();
        let [busy, idle] = [1, 2].map(|id| LedgerId::new(id).unwrap());
        for id in [busy, idle] {
            ledgers.insert(id, DurableLedger::default());
        }
        for expected in [&[busy, idle][..], &[busy], &[busy]] {
            ledgers.get_mut(busy).unwrap();
            ledgers.take_updates();
            ledgers.on_checkpointed();
            assert_eq!(ledgers.ids(), expected);
        }
    }
}
