//! Finds the ends of many ledgers together, with one query of the index and few reads of the journal.

use inkfast_protocol::messages::LedgerEnd;
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal};

use super::Store;
use super::commands::Command;
use super::ledgers::{End, LedgerStatus};
use crate::index::Index;
use crate::journal::RecordLocation;

/// The most bytes of entries that are read at once, unless one entry is larger.
const READ_BYTES_MAX: u64 = 1 << 20;

impl Store {
    /// Returns how far the store has each of some ledgers, except deleted ones. The length is unknown if the last
    /// entry is unreadable.
    pub(crate) async fn ends(&self, ledgers: Vec<LedgerId>) -> Result<Vec<LedgerEnd>, Refusal> {
        let asked = ledgers.clone();
        let (in_memory, index) = self.ask(|reply| Command::Ends { ledgers: asked, reply }).await?;
        let complete = move |index: &Index| {
            let complete = |(ledger, end): (LedgerId, Option<End>)| {
                let indexed = || index.ledger(ledger).map(|it| End(LedgerStatus::of(it), None));
                let End(status, mut location) = end.map_or_else(indexed, Ok)?;
                if let (Some(last), None) = (status.last, location) {
                    location = index.find(ledger, &[last])?.pop().flatten();
                }
                Ok((ledger, End(status, location)))
            };
            ledgers.into_iter().zip(in_memory).map(complete).collect()
        };
        let mut found: Vec<_> = self.query(index, complete).await?;
        found.retain(|(_, End(status, _))| !status.deleted);
        found.sort_unstable_by_key(|(_, End(_, location))| *location);
        let locations: Vec<_> =
            found.iter().filter_map(|(_, End(_, location))| *location).collect();
        let mut lengths = self.lengths(&locations).await.into_iter();
        let end = |(ledger, End(status, location)): (LedgerId, End)| {
            let length = location
                .and_then(|_| lengths.next()?)
                .or_else(|| status.last.is_none().then_some(0));
            let [confirmed, stored] =
                [status.last_add_confirmed, status.last].map(|it| EntryId::after(it).get());
            LedgerEnd { ledger: ledger.get(), confirmed, stored, length }
        };
        Ok(found.into_iter().map(end).collect())
    }

    /// Returns the length of a ledger up to each of some entries.
    async fn lengths(&self, mut locations: &[RecordLocation]) -> Vec<Option<u64>> {
        let mut lengths = Vec::with_capacity(locations.len());
        while !locations.is_empty() {
            let mut bytes = 0;
            let fitting = locations.iter().take_while(|location| {
                bytes += u64::from(location.stored_bytes());
                bytes <= READ_BYTES_MAX
            });
            let (now, later) = locations.split_at(fitting.count().max(1));
            let entries = self.reader.read_many(now.to_vec(), 0).await.into_iter();
            lengths.extend(
                entries.map(|it| Some(Entry::decode(it.ok()?.freeze()).ok()?.header().length)),
            );
            locations = later;
        }
        lengths
    }
}
