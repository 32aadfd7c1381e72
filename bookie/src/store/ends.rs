//! Finds the ends of many ledgers together, with one query of the index and few reads of the journal.

use inkfast_protocol::messages::LedgerEnd;
use inkfast_protocol::{EntryId, LedgerIdentity, Refusal, Run};

use super::Store;
use super::commands::Command;
use super::ledgers::{End, LedgerStatus};
use super::unpack::StoredEntry;
use crate::index::{IndexError, Lookups};

/// The most bytes of entries that are read at once, unless one entry is larger.
const READ_BYTES_MAX: u64 = 1 << 20;

impl Store {
    /// Returns how far the store has each of some ledgers, except deleted ones and those of another creation. The
    /// length is unknown if the last entry is unreadable.
    pub(crate) async fn ends(
        &self,
        ledgers: Vec<LedgerIdentity>,
    ) -> Result<Vec<LedgerEnd>, Refusal> {
        let ids = ledgers.iter().map(|ledger| ledger.id).collect();
        let (in_memory, index) = self.ask(|reply| Command::Ends { ledgers: ids, reply }).await?;

        let look_up = move |index: &Lookups| {
            let mut ledger_ends = Vec::new();
            for (ledger, in_memory) in ledgers.into_iter().zip(in_memory) {
                ledger_ends.push((ledger, find_end(index, ledger, in_memory)?));
            }
            Ok(ledger_ends)
        };
        let mut ledger_ends = self.query(index, move |index| index.look_up(look_up)).await?;
        ledger_ends.retain(|(ledger, End(status, _))| {
            !status.deleted && ledger.check(status.writer).is_ok()
        });

        // We read the last entries in the order of the journal, so that adjacent ones share an access.
        ledger_ends.sort_unstable_by_key(|(_, End(_, location))| *location);
        let last_entries: Vec<_> = ledger_ends
            .iter()
            .filter_map(|(_, End(status, location))| status.last.zip(*location))
            .collect();
        let mut lengths = self.lengths(&last_entries).await.into_iter();

        // `lengths` has an element only for the ledgers whose last entry was located, in the order of `ledger_ends`.
        let mut ends = Vec::with_capacity(ledger_ends.len());
        for (ledger, End(status, location)) in ledger_ends {
            let length = if status.last.is_none() {
                Some(0)
            } else if location.is_some() {
                lengths.next().flatten()
            } else {
                None
            };
            ends.push(LedgerEnd {
                ledger: ledger.id.get(),
                confirmed: EntryId::after(status.last_add_confirmed).get(),
                stored: EntryId::after(status.last).get(),
                length,
            });
        }
        Ok(ends)
    }

    /// Reads some entries, and returns the length of the ledger up to each, or `None` if the entry is unreadable.
    async fn lengths(&self, mut entries: &[StoredEntry]) -> Vec<Option<u64>> {
        let mut lengths = Vec::with_capacity(entries.len());
        while !entries.is_empty() {
            let mut bytes = 0;
            let fitting = entries.iter().take_while(|(_, location)| {
                bytes += u64::from(location.record.stored_bytes());
                bytes <= READ_BYTES_MAX
            });
            // We take at least one entry, even if it exceeds the limit alone.
            let (batch, rest) = entries.split_at(fitting.count().max(1));

            let locations = batch.iter().map(|(_, location)| location.record).collect();
            let headroom = 0;
            let records = self.reader.read_many(locations, headroom).await.into_iter();
            lengths.extend(records.zip(batch).map(|(record, (entry, _))| {
                let run = Run::decode(record.ok()?.freeze()).ok()?;
                Some(run.get(*entry)?.header().length)
            }));
            entries = rest;
        }
        lengths
    }
}

/// Returns the end of a ledger. The index provides whatever was not in memory.
fn find_end(
    index: &Lookups,
    ledger: LedgerIdentity,
    in_memory: Option<End>,
) -> Result<End, IndexError> {
    let End(status, mut last_location) = match in_memory {
        Some(end) => end,
        None => End(LedgerStatus::of(index.ledger(ledger.id)?), None),
    };

    // Even for a ledger in memory, a checkpoint may have moved the last entry's location to the index.
    if last_location.is_none()
        && let Some(last) = status.last
    {
        last_location = index.find(ledger.id, &[last])?.pop().flatten();
    }
    Ok(End(status, last_location))
}
