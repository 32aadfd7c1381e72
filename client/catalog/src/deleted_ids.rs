//! The ids of deleted ledgers: the permanent, compact form of their [deletion records](crate::deletions).
//!
//! After an hour or two, a record is *folded*: one transaction removes it and adds its ledger to the deleted ids. These are
//! stored as runs, under one key for each *block* of 16,384 ids. So they take a few bytes for each ledger that lives on
//! between deleted ones, and nothing for each deletion. They wait for no bookie, and still prove the deletion to one that
//! returns after a month, gets an entry late, or rebuilds its index.
//!
//! Unlike a record, an id does not name the ledger's writer. After a rollback of the metastore, two ledgers may have the
//! same id, and a restore always follows. So the records of ledgers from before the last restore are never folded, and
//! a bookie deletes no such ledger because of its id.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures::future::try_join_all;
use inkfast_metastore::limits::TRANSACTION_OPERATIONS_MAX;
use inkfast_metastore::{Transaction, Version};
use inkfast_protocol::{LedgerId, LedgerMetadata};
use prost::Message;

use crate::mirror::Snapshot;
use crate::proto::DeletedBlock;
use crate::store::{at, ledger_in};
use crate::value::{Undecodable, Value};
use crate::{Catalog, CatalogError, Key, Kind};

/// How many ids a block has. This is part of the stored format.
const BLOCK_IDS: u64 = 1 << 14;
/// How many records one transaction folds. Each takes two conditions and a write, and the block takes one of each.
const FOLDED_MAX: usize = (TRANSACTION_OPERATIONS_MAX - 2) / 3;

/// A set of ids of deleted ledgers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletedIds {
    /// The end of each run, by its start. Runs neither overlap nor touch.
    runs: BTreeMap<u64, u64>,
}

/// Says which deletion records may be folded: those that existed when the bound was taken, if their ids had been issued.
#[derive(Clone, Copy, Debug)]
pub struct FoldBound {
    revision: Version,
    next_ledger: LedgerId,
}

impl FoldBound {
    /// Decides whether a record may be folded.
    ///
    /// Suppose that the next id is 100, and a client creates and deletes a ledger with the made-up id 500. If that record
    /// were folded, the ledger that later gets the id 500 would count as deleted. The record stops that creation instead.
    fn covers(self, ledger: LedgerId, record_version: Version) -> bool {
        record_version <= self.revision && ledger < self.next_ledger
    }
}

/// Returns whether only one ledger can have had an id: the id was issued after the last restore, if there was one.
pub fn is_unambiguous(ledger: LedgerId, first_since_restore: Option<LedgerId>) -> bool {
    first_since_restore.is_none_or(|first| ledger >= first)
}

impl DeletedIds {
    /// Returns the deleted ids of a backup or a mirror. Skips the blocks that cannot be decoded.
    pub fn of(snapshot: &Snapshot) -> Self {
        let mut ids = Self::default();
        ids.add_snapshot(snapshot);
        ids
    }

    /// Adds the deleted ids of a backup or a mirror.
    pub fn add_snapshot(&mut self, snapshot: &Snapshot) {
        for (key, value) in snapshot.of_kind(Kind::DeletedIds) {
            if let Key::DeletedIds(first) = key
                && let Ok(block) = DeletedBlock::decode_value(value)
            {
                self.add_block(first, &block);
            }
        }
    }

    /// Writes the blocks that have deleted ids to a snapshot.
    pub fn write(&self, snapshot: &mut Snapshot) {
        let mut blocks = BTreeSet::new();
        for (start, end) in &self.runs {
            blocks.extend(start / BLOCK_IDS..=(end - 1) / BLOCK_IDS);
        }
        for first in blocks.into_iter().filter_map(|block| LedgerId::new(block * BLOCK_IDS)) {
            snapshot.keys.insert(Key::DeletedIds(first).into(), self.encode_block(first).into());
        }
    }

    /// Returns whether a ledger is in the set.
    pub fn contains(&self, ledger: LedgerId) -> bool {
        let run = self.runs.range(..=ledger.get()).next_back();
        run.is_some_and(|(_, end)| ledger.get() < *end)
    }

    /// Returns the highest id.
    pub fn last(&self) -> Option<LedgerId> {
        self.runs.last_key_value().and_then(|(_, end)| LedgerId::new(end - 1))
    }

    /// Adds a ledger.
    pub fn insert(&mut self, ledger: LedgerId) {
        self.add_run(ledger.get()..ledger.get() + 1);
    }

    /// Adds a run, and merges it with those that it overlaps or touches.
    fn add_run(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start == end {
            return;
        }
        while let Some((&other_start, &other_end)) = self.runs.range(..=end).next_back()
            && other_end >= start
        {
            self.runs.remove(&other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.runs.insert(start, end);
    }

    /// Adds the block that begins with the id `first`.
    pub(crate) fn add_block(&mut self, first: LedgerId, block: &DeletedBlock) {
        let mut end = first.get();
        for [others, deleted] in block.runs.as_chunks().0 {
            let start = end + u64::from(*others);
            end = start + u64::from(*deleted);
            self.add_run(start..end);
        }
    }

    /// Encodes the block that begins with the id `first`.
    fn encode_block(&self, first: LedgerId) -> Vec<u8> {
        let block = first.get()..first.get() + BLOCK_IDS;
        let overlapping =
            self.runs.range(..block.end).rev().take_while(|(_, end)| **end > block.start);
        let length =
            |ids: Range<u64>| u32::try_from(ids.end - ids.start).expect("it is in a block");

        let mut runs = Vec::new();
        let mut encoded_end = block.start;
        for (start, end) in Vec::from_iter(overlapping).into_iter().rev() {
            let deleted = block.start.max(*start)..block.end.min(*end);
            runs.push(length(encoded_end..deleted.start));
            encoded_end = deleted.end;
            runs.push(length(deleted));
        }
        DeletedBlock { runs }.encode_to_vec()
    }
}

impl Value for DeletedBlock {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        let block = Self::decode(bytes).map_err(Undecodable::corrupt)?;
        let ids: u64 = block.runs.iter().copied().map(u64::from).sum();
        if !block.runs.len().is_multiple_of(2) || ids > BLOCK_IDS {
            return Err(Undecodable::corrupt("the runs do not fit into a block of ids"));
        }
        Ok(block)
    }
}

/// Returns the first id of the block that a ledger belongs to.
pub(crate) fn block_of(ledger: LedgerId) -> LedgerId {
    LedgerId::new(ledger.get() / BLOCK_IDS * BLOCK_IDS).expect("a lower id is valid")
}

impl Catalog {
    /// Returns those of some ledgers that are among the deleted ids, each with the version of its block.
    pub async fn deleted_ids_among(
        &self,
        ledgers: &[LedgerId],
    ) -> Result<Vec<(LedgerId, Version)>, CatalogError> {
        let blocks = BTreeSet::from_iter(ledgers.iter().copied().map(block_of));
        let reads = blocks.iter().map(|first| self.get_versioned(Key::DeletedIds(*first)));
        let mut ids = DeletedIds::default();
        let mut versions = BTreeMap::new();
        for (first, found) in blocks.iter().zip(try_join_all(reads).await?) {
            if let Some((version, block)) = found {
                ids.add_block(*first, &block);
                versions.insert(*first, version);
            }
        }

        let mut deleted = Vec::new();
        for &ledger in ledgers {
            if ids.contains(ledger) {
                deleted.push((ledger, versions[&block_of(ledger)]));
            }
        }
        Ok(deleted)
    }

    /// Returns the bound of the current deletion records, which uses up a ledger id. Returns none if there is no record to
    /// fold, so that the first ledger of a new cluster has the id 0.
    pub async fn fold_bound(&self) -> Result<Option<FoldBound>, CatalogError> {
        let page = self.page(Kind::Deleted.prefix(), self.last_ambiguous_record().await?).await?;
        if page.entries.is_empty() {
            return Ok(None);
        }
        Ok(Some(FoldBound { revision: page.revision, next_ledger: self.next_ledger_id().await? }))
    }

    /// Returns the highest key that the record of an ambiguous id can have. These records are never folded.
    async fn last_ambiguous_record(&self) -> Result<Option<Key>, CatalogError> {
        let first_since_restore = self.first_ledger_since_restore().await?;
        let last_ambiguous = first_since_restore.and_then(|first| first.get().checked_sub(1));
        Ok(last_ambiguous.and_then(LedgerId::new).map(Key::Deleted))
    }

    /// Folds the deletion records within a bound into the deleted ids. Returns how many.
    pub async fn fold_deletions(&self, bound: FoldBound) -> Result<usize, CatalogError> {
        let mut after = self.last_ambiguous_record().await?;
        let mut folded_count = 0;
        loop {
            let page = self.page(Kind::Deleted.prefix(), after).await?;
            let Some(last) = page.entries.last() else { return Ok(folded_count) };
            after = Some(Key::of(last)?);

            let mut due = Vec::new();
            for record in &page.entries {
                let ledger = ledger_in(&record.key)?;
                // A record that no bookie can decode proves nothing, and must not become a proof.
                let is_valid = LedgerMetadata::of(record).is_ok();
                if is_valid && bound.covers(ledger, record.version) {
                    due.push((ledger, record.version));
                }
            }
            for of_block in due.chunk_by(|(one, _), (next, _)| block_of(*one) == block_of(*next)) {
                for records in of_block.chunks(FOLDED_MAX) {
                    folded_count += self.fold(records.to_vec()).await?;
                }
            }
        }
    }

    /// Folds some records of one block, each given by its ledger and its version. Skips a record that has changed, or
    /// whose ledger is listed. Returns how many it has folded.
    async fn fold(&self, mut records: Vec<(LedgerId, Version)>) -> Result<usize, CatalogError> {
        let first = block_of(records[0].0);
        let stored = self.get_versioned::<DeletedBlock>(Key::DeletedIds(first)).await?;
        let (block_version, block) = stored.unzip();
        let block = block.unwrap_or_default();

        while !records.is_empty() {
            let mut ids = DeletedIds::default();
            ids.add_block(first, &block);
            let mut transaction = Transaction::new();
            for &(ledger, version) in &records {
                ids.insert(ledger);
                transaction = transaction.remove(Key::Deleted(ledger), version);
                transaction.conditions.push(at(Key::Ledger(ledger), None));
            }
            transaction = transaction.put(Key::DeletedIds(first), ids.encode_block(first));
            transaction.conditions.push(at(Key::DeletedIds(first), block_version));

            let Err(error) = self.commit(transaction).await else { break };
            let Some(conflicting) = error.conflict().and_then(|key| key.ledger()) else {
                return Err(error);
            };
            records.retain(|(ledger, _)| *ledger != conflicting);
        }
        Ok(records.len())
    }
}

#[cfg(test)]
mod tests;
