//! Whenever the status is healthy, every entry that was confirmed before the call is on the disks of its whole
//! write set.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast::ledger::{BookieId, EntryId, LedgerId, LedgerMetadata};
use inkfast_bookie::doctor;

use crate::cluster::Cluster;

/// The entries in the journals of all bookies at one moment.
pub(crate) struct Disks {
    /// Sorted for each bookie.
    bookies: BTreeMap<BookieId, Vec<(LedgerId, EntryId)>>,
    /// Whether a machine was left out.
    is_partial: bool,
}

impl Disks {
    /// Reads all journals. No report can know what a fault destroys on the `exempt` machine. Those that are
    /// `down` have no entries to offer.
    pub(crate) fn read(cluster: &Cluster, exempt: Option<usize>, down: &[usize]) -> Self {
        let mut bookies = BTreeMap::new();
        for machine in cluster.shape.bookies().filter(|machine| Some(*machine) != exempt) {
            for dir in cluster.shape.dirs(machine) {
                // The copy has none of the disk's faults.
                let (disk, mut entries) = (Arc::new(cluster.disk(machine, dir).copy()), Vec::new());
                let read =
                    doctor::entries_on(disk, &mut |ledger, entry| entries.push((ledger, entry)));
                if let Ok(bookie) = read {
                    entries.retain(|_| !down.contains(&machine));
                    bookies.entry(bookie).or_insert_with(Vec::new).extend(entries);
                }
            }
        }
        bookies.values_mut().for_each(|entries| entries.sort_unstable());
        Self { bookies, is_partial: exempt.is_some() }
    }

    /// Returns whether a disk of the bookie was read.
    pub(super) fn includes(&self, bookie: BookieId) -> bool {
        self.bookies.contains_key(&bookie)
    }

    pub(super) fn lacks(&self, bookie: BookieId, ledger: LedgerId, entry: EntryId) -> bool {
        let lacks = |entries: &Vec<_>| entries.binary_search(&(ledger, entry)).is_err();
        self.bookies.get(&bookie).map_or(!self.is_partial, lacks)
    }
}

/// Checks a ledger whose entries below `confirmed_end` were confirmed, and any that its metadata proves.
pub(crate) fn check(
    disks: &Disks,
    ledger: &LedgerMetadata,
    confirmed_end: EntryId,
) -> Result<(), String> {
    for (entry, write_set) in write_sets(ledger, confirmed_end) {
        for bookie in write_set {
            if disks.lacks(bookie, ledger.ledger, entry) {
                let LedgerMetadata { ledger, state, fragments, .. } = ledger;
                return Err(format!(
                    "the status is healthy, and bookie {bookie} is missing entry {entry} of ledger \
                     {ledger}: {state:?}, {fragments:?}"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the entries below `confirmed_end`, and any that the metadata proves, each with its bookies. Omits those
/// that an admin has given up.
pub(super) fn write_sets(
    ledger: &LedgerMetadata,
    confirmed_end: EntryId,
) -> impl Iterator<Item = (EntryId, Vec<BookieId>)> {
    let end = ledger.entry_count().map_or_else(|| ledger.last_fragment().first, EntryId::new);
    let (entries, lost) =
        ((0..end.max(confirmed_end).get()).map(EntryId::new), ledger.lost_entries());
    entries.filter(move |entry| !lost.contains(*entry)).map(|entry| {
        let places = ledger.replication.write_set(entry.get());
        (entry, places.map(|place| ledger.fragment_of(entry).ensemble[place]).collect())
    })
}
