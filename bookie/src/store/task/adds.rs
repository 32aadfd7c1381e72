//! Takes adds to the gates of their ledgers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use inkfast_protocol::gate::{AddSource, Answer, Stored};
use inkfast_protocol::prefetch::LOOKAHEAD;
use inkfast_protocol::{Entry, EntryBatch, EntryId, LedgerId, Refusal};

use super::StoreTask;
use crate::journal::RecordLocation;
use crate::store::commands::{AddRequest, BudgetPermit, Outcomes, Written};
use crate::store::gate_actions::Reply;
use crate::store::index_unreadable;
use crate::store::ledgers::Ledger;
use crate::store::read::compare;

impl StoreTask {
    /// Adds the requests that have arrived together. Their ledgers are loaded in one turn of the executor.
    pub(super) async fn on_adds(
        &mut self,
        adds: Vec<AddRequest>,
        outcomes: &Outcomes,
        budget: &BudgetPermit,
    ) {
        // Also for requests without entries: the gates take their last add confirmed.
        let admitted = adds.iter().filter(|add| self.admit(add.ledger, &add.source).is_ok());
        let ledgers: Vec<_> = admitted.map(|add| add.ledger).collect();
        let is_all = ledgers.len() == adds.len();
        let are_loaded = self.index.load(&mut self.ledgers, ledgers).await.is_ok() && is_all;
        let mut adds = adds.into_iter();
        while let Some(add) = adds.next() {
            if let Some(later) = adds.as_slice().get(LOOKAHEAD) {
                self.ledgers.prefetch(later.ledger);
            }
            let admitted = match self.admit(add.ledger, &add.source) {
                // A ledger that cannot be read does not fail the others.
                Ok(()) if !are_loaded => self.load(add.ledger).await,
                admitted => admitted,
            };
            self.on_add(add, admitted, outcomes, budget).await;
        }
    }

    /// Adds the entries of one request, and takes its last add confirmed.
    async fn on_add(
        &mut self,
        add: AddRequest,
        admitted: Result<(), Refusal>,
        outcomes: &Outcomes,
        budget: &BudgetPermit,
    ) {
        let AddRequest { session, ledger, source, entries, mut sequence, confirmed } = add;
        if let Some(entries) = entries {
            let stored = match admitted {
                Ok(()) => self.find_stored(ledger, &entries).await,
                Err(refusal) => Err(refusal),
            };
            let is_followed = self.followers.contains(ledger);
            let mut reply = |batch: &EntryBatch| {
                let sequences = sequence..sequence + batch.entries().len() as u64;
                sequence = sequences.end;
                let (first, last) = (batch.first().id(), batch.last().id());
                let written = Written { first, last, sequences, is_followed };
                let budget = Arc::clone(budget);
                Reply::Add { session, written, outcomes: outcomes.clone(), budget }
            };
            match stored {
                Err(refusal) => reply(&entries).send(Answer::Refused(refusal)),
                Ok(None) => {
                    let reply = reply(&entries);
                    self.ask_gate(ledger, reply, |gate, request| {
                        gate.on_add(request, &source, entries, Stored::Nothing);
                    });
                }
                // Some entries are on disk already, so the gate decides on each one by itself.
                Ok(Some(locations)) => {
                    for (entry, location) in entries.entries().iter().zip(locations) {
                        let stored = match location {
                            None => Stored::Nothing,
                            Some(location) => compare(&self.reader, entry, location).await,
                        };
                        let entry = EntryBatch::from(entry.clone());
                        let reply = reply(&entry);
                        self.ask_gate(ledger, reply, |gate, request| {
                            gate.on_add(request, &source, entry, stored);
                        });
                    }
                }
            }
        }
        if let Some(confirmed) = confirmed
            && let Some(ledger) = self.ledgers.get_mut(ledger)
        {
            ledger.gate.on_confirmed(&source, confirmed);
        }
        self.followers.notify(ledger, &self.ledgers);
    }

    /// Returns why adds to a ledger are refused, before its gate is asked.
    fn admit(&self, ledger: LedgerId, source: &AddSource) -> Result<(), Refusal> {
        let is_writer = matches!(source, AddSource::Writer { .. });
        let fenced_below = self.status.writers_fenced_below.load(Ordering::Relaxed);
        if is_writer && (ledger.get() < fenced_below || self.status.is_in_limbo(ledger)) {
            return Err(Refusal::Fenced);
        }
        if let Some(why) = &self.failed {
            return Err(Refusal::ReadOnly(why.clone()));
        }
        match self.index.gap().filter(|gap| is_writer && gap.concerns(ledger)) {
            // The index may lack a fence. A writer does not retry after "corrupt", and does after
            // "read-only": the rebuild of the index may still find that there is no fence.
            Some(gap) if gap.is_final() => Err(Refusal::Corrupt(gap.to_string())),
            Some(gap) => Err(Refusal::ReadOnly(gap.to_string())),
            None => Ok(()),
        }
    }

    /// Returns the locations of the entries that are on disk already, or none if no entry is. The
    /// ledger is in memory.
    async fn find_stored(
        &self,
        ledger: LedgerId,
        entries: &EntryBatch,
    ) -> Result<Option<Vec<Option<RecordLocation>>>, Refusal> {
        let known = self.ledgers.get(ledger);
        // The usual case: a writer appends, so the index need not be read.
        if known.and_then(Ledger::last) < Some(entries.first().id()) {
            return Ok(None);
        }
        let ids: Vec<EntryId> = entries.entries().iter().map(Entry::id).collect();
        let indexed = self.index.find(ledger, ids.clone()).await.map_err(index_unreadable)?;
        let in_memory = |entry| known.and_then(|known| known.find(entry));
        let locations = ids.into_iter().zip(indexed);
        let locations: Vec<Option<RecordLocation>> =
            locations.map(|(entry, indexed)| in_memory(entry).or(indexed)).collect();
        Ok(locations.iter().any(Option::is_some).then_some(locations))
    }
}
