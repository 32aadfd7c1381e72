//! Several entries that are added or acknowledged together.

use std::slice;
use std::sync::Arc;

use crate::{Entry, EntryId, Run};

/// One or more runs of a ledger, in ascending id order. The ids need not be consecutive. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EntryBatch(Runs);

/// A single run needs no allocation: with many ledgers, most batches have only one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Runs {
    One(Run),
    Many(Arc<[Run]>),
}

impl EntryBatch {
    /// Creates a batch of entries or runs. Returns `None` if there are none, or their ids are not strictly
    /// ascending.
    pub fn new(runs: impl IntoIterator<Item: Into<Run>>) -> Option<Self> {
        let mut runs = runs.into_iter().map(Into::into);
        let first = runs.next()?;
        let Some(second) = runs.next() else { return Some(first.into()) };
        let runs: Arc<[Run]> = [first, second].into_iter().chain(runs).collect();
        let is_sorted = runs.is_sorted_by(|one, next| one.last() < next.first());
        is_sorted.then_some(Self(Runs::Many(runs)))
    }

    /// Returns the runs.
    pub fn runs(&self) -> &[Run] {
        match &self.0 {
            Runs::One(run) => slice::from_ref(run),
            Runs::Many(runs) => runs,
        }
    }

    /// Unpacks the entries.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.runs().iter().flat_map(Run::entries)
    }

    /// Returns the entry ids.
    pub fn ids(&self) -> impl Iterator<Item = EntryId> {
        self.runs().iter().flat_map(Run::ids)
    }

    /// Returns the number of entries.
    pub fn count(&self) -> u64 {
        self.runs().iter().map(|run| u64::from(run.count())).sum()
    }

    /// Returns the lowest entry id.
    pub fn first(&self) -> EntryId {
        self.runs()[0].first()
    }

    /// Returns the highest entry id.
    pub fn last(&self) -> EntryId {
        self.runs()[self.runs().len() - 1].last()
    }

    /// Returns the highest last add confirmed that the entries carry.
    pub fn last_add_confirmed(&self) -> Option<EntryId> {
        self.runs().iter().filter_map(Run::last_add_confirmed).max()
    }

    /// Unpacks the entry with the given id, if the batch contains it.
    pub fn get(&self, id: EntryId) -> Option<Entry> {
        let runs = self.runs();
        let index = runs.partition_point(|run| run.last() < id);
        let run = runs.get(index)?;
        run.get(id)
    }
}

impl From<Run> for EntryBatch {
    fn from(run: Run) -> Self {
        Self(Runs::One(run))
    }
}

impl From<Entry> for EntryBatch {
    fn from(entry: Entry) -> Self {
        Run::from(entry).into()
    }
}
