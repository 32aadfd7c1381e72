//! Finds entries: first in the memory of the store's task, and then in the index.

use inkfast_protocol::{EntryId, LedgerId, Refusal};

use super::Store;
use super::commands::{Command, Located};
use super::located::{LocatedEntry, LocatedRun, RangeSearch};
use crate::index::{EntryLocation, Index};

impl Store {
    /// Returns the location of each entry, or why there is none, in the order of the ids.
    ///
    /// Only [`Absent`](Refusal::Absent) proves that the entry was never stored, and
    /// [`Deleted`](Refusal::Deleted) that its ledger was deleted. Once the tombstone of a deleted ledger is
    /// [forgotten](Self::forget_tombstones), its entries are `Absent` too.
    pub(crate) async fn locate(
        &self,
        ledger: LedgerId,
        entries: Vec<EntryId>,
    ) -> Result<Vec<LocatedEntry>, Refusal> {
        let wanted = entries.clone();
        let locate = |reply| Command::Locate { ledger, entries, is_read: true, reply };
        let Located { locations, missing: mut refusal_if_missing, index } =
            self.ask(locate).await?;

        // The index has every entry that was not in memory when the task looked.
        let not_in_memory =
            wanted.iter().zip(&locations).filter(|(_, location)| location.is_none());
        let mut not_in_memory: Vec<EntryId> = not_in_memory.map(|(entry, _)| *entry).collect();
        not_in_memory.sort_unstable();
        not_in_memory.dedup();

        let mut index_locations = Vec::new();
        if !not_in_memory.is_empty() && refusal_if_missing != Refusal::Deleted {
            let find = move |index: &Index| {
                let index_locations = index.find(ledger, &not_in_memory)?;
                // We read the ledger's state last, so that a deletion in between cannot make entries look absent.
                let stored =
                    if index_locations.contains(&None) { index.ledger(ledger)? } else { None };
                let refusal_by_state = stored.and_then(|stored| stored.missing_entry());
                Ok((not_in_memory.into_iter().zip(index_locations).collect(), refusal_by_state))
            };
            let (in_index, refusal_by_state) = self.query(index, find).await?;
            index_locations = in_index;
            // If the ledger was deleted or has moved, that is the reason for its missing entries.
            refusal_if_missing = refusal_by_state.unwrap_or(refusal_if_missing);
        }

        let location_in_index = |entry: EntryId| {
            let position = index_locations.binary_search_by_key(&entry, |(id, _)| *id).ok()?;
            let (_, location) = index_locations[position];
            location
        };
        let location = |(entry, in_memory): (EntryId, Option<EntryLocation>)| {
            let location = in_memory.or_else(|| location_in_index(entry));
            (entry, location.ok_or_else(|| refusal_if_missing.clone()))
        };
        Ok(wanted.into_iter().zip(locations).map(location).collect())
    }

    /// Returns the first entries of a search, at least one and all consecutive. Their refusals mean the same as those
    /// of [`locate`](Self::locate).
    pub(crate) async fn locate_range(
        &self,
        ledger: LedgerId,
        search: RangeSearch,
    ) -> Result<Vec<LocatedRun>, Refusal> {
        let search = Box::new(search);
        let (mut search, refusal_if_missing, index) =
            self.ask(|reply| Command::LocateRange { ledger, search, reply }).await?;
        if refusal_if_missing == Refusal::Deleted {
            // A deleted ledger has no entries, so we skip the index and mark all as missing.
            search.after_index();
        }
        if !search.has_found() {
            let mut cached = index.cached_locations(ledger);
            search.take_while(|entry| cached.find(entry));
        }
        // Any first entries suffice, so we query the index only if the search has no result yet.
        if search.has_found() {
            return Ok(search.finish(&refusal_if_missing));
        }

        let find = move |index: &Index| {
            index.scan_for_read(ledger, search.next(), |entry, location| {
                search.in_index(entry, location)
            })?;
            search.after_index();
            // We read the ledger's state last, so that a deletion in between cannot make entries look absent.
            let stored = if search.has_missing() { index.ledger(ledger)? } else { None };
            let refusal_by_state = stored.and_then(|stored| stored.missing_entry());
            Ok(search.finish(&refusal_by_state.unwrap_or(refusal_if_missing)))
        };
        self.query(index, find).await
    }
}
