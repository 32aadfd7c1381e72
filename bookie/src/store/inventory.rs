//! Compares the entries that a store should have with those in its index.
//!
//! A *span* is the entries of one fragment that belong to one *place*, which is a bookie's index in the ensemble. Its
//! *prefix* is the part that earlier comparisons have found complete.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use inkfast_protocol::replica::{Progress, Replica};
use inkfast_protocol::{EntryId, LedgerId, Refusal};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::commands::{Command, Located, StatusLookup};
use super::{LedgerStatus, Store, index_unreadable, stopped};
use crate::index::Index;

/// How many entries are looked up at once.
pub(crate) const STEP_ENTRIES: usize = 1024;
/// The most spans whose prefix is remembered.
const PREFIXES_MAX: usize = 100_000;

/// For the spans that were compared, the entry below which they are complete. So a ledger that grows is
/// compared only from where the last comparison stopped.
pub(super) type Prefixes = Mutex<BTreeMap<SpanKey, EntryId>>;

/// A span's ledger and first entry, then its place, ensemble size and write quorum.
type SpanKey = (LedgerId, EntryId, [usize; 3]);

impl Store {
    /// Returns how much of a replica the store has. After the deadline, it reports how far it has got. Nothing
    /// is missing of a deleted ledger.
    pub(crate) async fn progress(
        &self,
        replica: &Replica,
        deadline: Instant,
    ) -> Result<Progress, Refusal> {
        self.check_index()?;
        let status = self.status(replica.ledger).await;
        self.progress_from(status, replica, deadline).await
    }

    /// Returns the [status](Self::status) of each ledger, for a comparison. All share one query of the index, because
    /// the switch to its thread costs more than a lookup.
    pub(crate) async fn statuses(
        &self,
        ledgers: &[LedgerId],
    ) -> Result<Vec<Result<LedgerStatus, Refusal>>, Refusal> {
        self.check_index()?;
        let mut requests = Vec::new();
        for &ledger in ledgers {
            requests.push(self.ask(move |reply| Command::Status { ledger, reply }));
        }
        let lookups = try_join_all(requests).await?;
        let needs_index = lookups.iter().any(|lookup| matches!(lookup, StatusLookup::AskIndex(_)));

        let ledgers = ledgers.to_vec();
        let resolve_all = move || {
            let pairs = ledgers.into_iter().zip(lookups);
            pairs.map(|(ledger, lookup)| resolve_status(ledger, lookup)).collect()
        };
        if !needs_index {
            return Ok(resolve_all());
        }
        let _permit = self.queries.acquire().await.map_err(|_| stopped())?;
        Ok(self.executor.run(resolve_all).await)
    }

    /// Like [`progress`](Self::progress), for a caller that has just got the ledger's status.
    pub(crate) async fn progress_from(
        &self,
        status: Result<LedgerStatus, Refusal>,
        replica: &Replica,
        deadline: Instant,
    ) -> Result<Progress, Refusal> {
        let Replica { ledger, replication, .. } = *replica;
        let complete = |last| Progress { complete_below: EntryId::MAX, is_missing: false, last };
        let last = match status {
            Err(Refusal::Deleted) => return Ok(complete(None)),
            status => status?.last,
        };

        let mut has_stepped = false;
        for span in &replica.spans {
            let layout = [span.place, replication.ensemble(), replication.write_quorum()];
            let key = (ledger, span.first, layout);
            let resume_at = self.prefixes.lock().get(&key).copied().unwrap_or(span.first);
            let mut expected = span.entries(replication, resume_at).peekable();
            while let Some(&next) = expected.peek() {
                // `last` is the highest stored entry, so any entry above it is missing without a lookup.
                let is_missing = last.is_none_or(|last| next > last);
                // We take at least one step even after the deadline, so that every call makes progress.
                if is_missing || (has_stepped && Instant::now() >= deadline) {
                    return Ok(Progress { complete_below: next, is_missing, last });
                }

                has_stepped = true;
                let is_up_to_last = |entry: &EntryId| last.is_some_and(|last| *entry <= last);
                let up_to_last = std::iter::from_fn(|| expected.next_if(is_up_to_last));
                let step: Vec<_> = up_to_last.take(STEP_ENTRIES).collect();
                let step_end = EntryId::after(step.last().copied());
                let first_missing = self.missing(ledger, step).await?.first().copied();
                self.remember_prefix(key, first_missing.unwrap_or(step_end));
                if let Some(complete_below) = first_missing {
                    return Ok(Progress { complete_below, is_missing: true, last });
                }
            }
        }
        Ok(complete(last))
    }

    /// Returns those of some ascending entries that the store does not have.
    ///
    /// Nothing is missing of a deleted ledger.
    pub(crate) async fn missing(
        &self,
        ledger: LedgerId,
        mut entries: Vec<EntryId>,
    ) -> Result<Vec<EntryId>, Refusal> {
        self.check_index()?;
        let locate =
            |reply| Command::Locate { ledger, entries: entries.clone(), is_read: false, reply };
        let Located { locations, missing: refusal_if_missing, index } = self.ask(locate).await?;

        // `locations` has one element for each entry, in the same order. We keep the entries without a location.
        let mut in_memory = locations.iter();
        entries.retain(|_| in_memory.next().is_some_and(Option::is_none));
        if entries.is_empty() || refusal_if_missing == Refusal::Deleted {
            return Ok(Vec::new());
        }

        // The index has every entry that was not in memory when the task looked.
        let find = move |index: &Index| {
            let mut indexed = index.find(ledger, &entries)?.into_iter();
            entries.retain(|_| indexed.next().is_some_and(|location| location.is_none()));
            // We check for a deletion after the lookup of the entries. In the other order, a deletion in between would
            // make the entries look missing.
            if !entries.is_empty() && index.ledger(ledger)?.is_some_and(|stored| stored.deleted) {
                entries.clear();
            }
            Ok(entries)
        };
        self.query(index, find).await
    }

    /// Makes the next comparison of a ledger start from its first entry.
    pub(crate) fn forget_progress(&self, ledger: LedgerId) {
        let spans = (ledger, EntryId::FIRST, [0; 3])..=(ledger, EntryId::MAX, [usize::MAX; 3]);
        let mut prefixes = self.prefixes.lock();
        while let Some((&span, _)) = prefixes.range(spans.clone()).next() {
            prefixes.remove(&span);
        }
    }

    /// Fails while the index is being rebuilt: it may still find entries that seem to be missing.
    fn check_index(&self) -> Result<(), Refusal> {
        match *self.omission.borrow() {
            Some(omission) if omission.is_rebuilding() => {
                // We forget the earlier comparisons, because the rebuilt index may have fewer entries than the old one.
                self.prefixes.lock().clear();
                Err(Refusal::Unknown(omission.to_string()))
            }
            _ => Ok(()),
        }
    }

    fn remember_prefix(&self, span: SpanKey, complete_below: EntryId) {
        let mut prefixes = self.prefixes.lock();
        if prefixes.len() >= PREFIXES_MAX {
            prefixes.clear();
        }
        prefixes.insert(span, complete_below);
    }
}

/// Completes the lookup of a status. This blocks if it has to read the index.
fn resolve_status(ledger: LedgerId, lookup: StatusLookup) -> Result<LedgerStatus, Refusal> {
    let status = match lookup {
        StatusLookup::InMemory(status) => status,
        StatusLookup::AskIndex(index) => {
            LedgerStatus::of(index.ledger(ledger).map_err(index_unreadable)?)
        }
    };
    if status.deleted { Err(Refusal::Deleted) } else { Ok(status) }
}
