//! Lists the ledgers of a store, to rebuild a lost metastore.
//!
//! A *holding* is a summary of what the store has of one ledger.

use inkfast_protocol::messages::{FragmentDescriptor, Holding, SAMPLE_MAX};
use inkfast_protocol::{EntryId, LedgerId, Refusal};
use prost::Message;

use super::Store;
use crate::index::Index;

/// How many ledgers are listed at once.
pub(crate) const HOLDINGS_MAX: usize = 256;

impl Store {
    /// Returns what the store has of the ledgers that follow `after`, at most [`HOLDINGS_MAX`].
    pub(crate) async fn holdings(&self, after: Option<LedgerId>) -> Result<Vec<Holding>, Refusal> {
        // An index that is being rebuilt may still lack ledgers.
        if let Some(omission) = *self.omission().borrow()
            && omission.is_rebuilding()
        {
            return Err(Refusal::Unknown(format!("{omission}; try again later")));
        }

        // We list from the index, so a checkpoint must first add the latest records to it. If the store has failed, so
        // does the checkpoint, and we return the error instead of an incomplete list.
        self.checkpoint().await?;

        let list = move |index: &Index| {
            let mut holdings = Vec::new();
            for (id, stored) in index.ledgers(after, HOLDINGS_MAX)? {
                let (writer, fragment) = stored.writer.unzip();
                let lowest_entries = index.locations(id, None, SAMPLE_MAX)?;
                holdings.push(Holding {
                    ledger: id.get(),
                    deleted: stored.deleted,
                    writer: writer.map(|writer| writer.0.as_bytes().to_vec()),
                    // A ledger whose fragment cannot be decoded is still listed, without it.
                    fragment: fragment.and_then(|encoded| FragmentDescriptor::decode(encoded).ok()),
                    last: stored.last.map(EntryId::get),
                    last_add_confirmed: stored.last_add_confirmed.map(EntryId::get),
                    sample: lowest_entries.iter().map(|(entry, _)| entry.get()).collect(),
                });
            }
            Ok(holdings)
        };
        self.query(self.index()?, list).await
    }

    /// Returns up to `max` entries of a ledger from the index, starting at `from`. The index has all entries that an
    /// earlier call of [`holdings`](Self::holdings) has seen.
    pub(crate) async fn indexed_entries(
        &self,
        ledger: LedgerId,
        from: EntryId,
        max: usize,
    ) -> Result<Vec<u64>, Refusal> {
        // The index lists the entries after a given one, so we pass the entry before `from`.
        let locations = self
            .query(self.index()?, move |index| index.locations(ledger, from.previous(), max))
            .await?;
        Ok(locations.iter().map(|(entry, _)| entry.get()).collect())
    }
}
