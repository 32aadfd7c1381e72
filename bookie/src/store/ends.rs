//! Finds the ends of many ledgers together, with one query of the index and few reads of the journal.

use inkfast_protocol::messages::LedgerEnd;
use inkfast_protocol::{EntryId, LedgerIdentity, Refusal, Run};

use super::Store;
use super::commands::Command;
use super::ledgers::{End, LedgerStatus};
use super::unpack::StoredEntry;
use crate::index::Lookups;

/// The most bytes of entries that are read at once, unless one entry is larger.
const READ_BYTES_MAX: u64 = 1 << 20;

impl Store {
    /// Returns how far the store has each of some ledgers, except deleted ones and those of another creation. The
    /// length is unknown if the last entry is unreadable.
    pub(crate) async fn ends(
        &self,
        ledgers: Vec<LedgerIdentity>,
    ) -> Result<Vec<LedgerEnd>, Refusal> {
        let asked = ledgers.iter().map(|it| it.id).collect();
        let (in_memory, index) = self.ask(|reply| Command::Ends { ledgers: asked, reply }).await?;
        let complete = move |index: &Lookups| {
            let complete = |(ledger, end): (LedgerIdentity, Option<End>)| {
                let indexed = || index.ledger(ledger.id).map(|it| End(LedgerStatus::of(it), None));
                let End(status, mut location) = end.map_or_else(indexed, Ok)?;
                if let (Some(last), None) = (status.last, location) {
                    location = index.find(ledger.id, &[last])?.pop().flatten();
                }
                Ok((ledger, End(status, location)))
            };
            ledgers.into_iter().zip(in_memory).map(complete).collect()
        };
        let mut found: Vec<_> = self.query(index, move |index| index.look_up(complete)).await?;
        found.retain(|(ledger, End(status, _))| {
            !status.deleted && ledger.check(status.writer).is_ok()
        });
        found.sort_unstable_by_key(|(_, End(_, location))| *location);
        let last: Vec<_> = found
            .iter()
            .filter_map(|(_, End(status, location))| status.last.zip(*location))
            .collect();
        let mut lengths = self.lengths(&last).await.into_iter();
        let end = |(ledger, End(status, location)): (LedgerIdentity, End)| {
            let length = location
                .and(status.last)
                .and_then(|_| lengths.next()?)
                .or_else(|| status.last.is_none().then_some(0));
            let [confirmed, stored] =
                [status.last_add_confirmed, status.last].map(|it| EntryId::after(it).get());
            LedgerEnd { ledger: ledger.id.get(), confirmed, stored, length }
        };
        Ok(found.into_iter().map(end).collect())
    }

    /// Returns the length of a ledger up to each of some entries.
    async fn lengths(&self, mut entries: &[StoredEntry]) -> Vec<Option<u64>> {
        let mut lengths = Vec::with_capacity(entries.len());
        while !entries.is_empty() {
            let mut bytes = 0;
            let fitting = entries.iter().take_while(|(_, location)| {
                bytes += u64::from(location.record.stored_bytes());
                bytes <= READ_BYTES_MAX
            });
            let (now, later) = entries.split_at(fitting.count().max(1));
            let records = now.iter().map(|(_, location)| location.record).collect();
            let records = self.reader.read_many(records, 0).await.into_iter();
            lengths.extend(records.zip(now).map(|(record, (entry, _))| {
                Some(Run::decode(record.ok()?.freeze()).ok()?.get(*entry)?.header().length)
            }));
            entries = later;
        }
        lengths
    }
}
