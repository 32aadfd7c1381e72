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
    /// [`Deleted`](Refusal::Deleted) that its ledger was deleted.
    pub(crate) async fn locate(
        &self,
        ledger: LedgerId,
        entries: Vec<EntryId>,
    ) -> Result<Vec<LocatedEntry>, Refusal> {
        let wanted = entries.clone();
        let locate = |reply| Command::Locate { ledger, entries, is_read: true, reply };
        let Located { locations, mut missing, index } = self.ask(locate).await?;
        // The index has every entry that was not in memory when the task looked.
        let indexed = wanted.iter().zip(&locations).filter(|(_, location)| location.is_none());
        let mut indexed: Vec<EntryId> = indexed.map(|(entry, _)| *entry).collect();
        indexed.sort_unstable();
        indexed.dedup();
        let mut found = Vec::new();
        if !indexed.is_empty() && missing != Refusal::Deleted {
            let find = move |index: &Index| {
                let found = index.find(ledger, &indexed)?;
                // We read the ledger's state last, so that a deletion in between cannot make entries look absent.
                let stored = if found.contains(&None) { index.ledger(ledger)? } else { None };
                let missing = stored.and_then(|stored| stored.missing_entry());
                Ok((indexed.into_iter().zip(found).collect(), missing))
            };
            let (in_index, refusal_by_state) = self.query(index, find).await?;
            found = in_index;
            missing = refusal_by_state.unwrap_or(missing);
        }

        let location_in_index = |entry: EntryId| {
            let position = found.binary_search_by_key(&entry, |(id, _)| *id).ok()?;
            let (_, location) = found[position];
            location
        };
        let location = |(entry, in_memory): (EntryId, Option<EntryLocation>)| {
            let location = in_memory.or_else(|| location_in_index(entry));
            (entry, location.ok_or_else(|| missing.clone()))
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
        let (mut search, missing, index) =
            self.ask(|reply| Command::LocateRange { ledger, search, reply }).await?;
        if missing == Refusal::Deleted {
            // A deleted ledger has no entries, so we skip the index and mark all as missing.
            search.after_index();
        }
        if search.has_found() {
            return Ok(search.finish(&missing));
        }
        let find = move |index: &Index| {
            index.scan(ledger, search.next(), |entry, at| search.in_index(entry, at))?;
            search.after_index();
            // We read the ledger's state last, so that a deletion in between cannot make entries look absent.
            let stored = if search.has_missing() { index.ledger(ledger)? } else { None };
            let refusal_by_state = stored.and_then(|stored| stored.missing_entry());
            Ok(search.finish(&refusal_by_state.unwrap_or(missing)))
        };
        self.query(index, find).await
    }
}
