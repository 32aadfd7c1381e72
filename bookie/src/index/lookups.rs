//! Lookups of ledgers and entries, within one read transaction.

use inkfast_protocol::{EntryId, LedgerId};
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable};

use super::checkpoint::StoredLedger;
use super::error::IndexError;
use super::location::EntryLocation;
use super::location_rows::{self, LOCATIONS, RowKey};
use super::rows::{self, LEDGERS};

pub(crate) struct Lookups {
    ledgers: ReadOnlyTable<u64, &'static [u8]>,
    locations: ReadOnlyTable<RowKey, &'static [u8]>,
}

impl Lookups {
    pub(super) fn new(tables: &ReadTransaction) -> Result<Self, IndexError> {
        Ok(Self { ledgers: tables.open_table(LEDGERS)?, locations: tables.open_table(LOCATIONS)? })
    }

    /// Returns the state of a ledger.
    pub(crate) fn ledger(&self, id: LedgerId) -> Result<Option<StoredLedger>, IndexError> {
        let Some(row) = self.ledgers.get(id.get())? else { return Ok(None) };
        let (_, ledger) = rows::ledger(id.get(), row.value())?;
        Ok(Some(ledger))
    }

    /// Returns the location of each of some ascending entries of a ledger, or `None` where the index lacks the entry.
    pub(crate) fn find(
        &self,
        ledger: LedgerId,
        entries: &[EntryId],
    ) -> Result<Vec<Option<EntryLocation>>, IndexError> {
        assert!(entries.is_sorted(), "entries are requested out of order");
        let mut locations = Vec::with_capacity(entries.len());
        let mut remaining = entries;
        // One lookup serves all entries in the same row.
        while let Some(&next_entry) = remaining.first()
            && let Some(row) =
                location_rows::first_ending_from(&self.locations, ledger, next_entry)?
        {
            let count_in_row = remaining.partition_point(|entry| *entry <= row.last());
            locations.extend(remaining[..count_in_row].iter().map(|entry| row.find(*entry)));
            remaining = &remaining[count_in_row..];
        }
        // The remaining entries are after the ledger's last row.
        locations.resize(entries.len(), None);
        Ok(locations)
    }
}
