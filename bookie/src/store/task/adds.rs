//! Passes adds to the gates of their ledgers.
//!
//! A ledger's *gate* is the state machine that decides on its adds, fences and deletion.
//!
//! An add may repeat an entry that is on disk. A *comparison* then reads the stored copy in the background, and the
//! ledger's later adds and fences wait in a queue.
//!
//! The index's *omission* is the part of the journal that it lacks, during a rebuild or because that part is corrupt.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use inkfast_protocol::gate::{AddSource, Response, Stored};
use inkfast_protocol::prefetch::LOOKAHEAD;
use inkfast_protocol::{Entry, EntryBatch, EntryId, LedgerId, Refusal};

use super::StoreTask;
use super::comparisons::{Found, PendingAdd, Queue, Queued};
use crate::store::commands::{AddRequest, BudgetPermit, Outcomes, Written};
use crate::store::gate_actions::Reply;
use crate::store::index_unreadable;
use crate::store::ledgers::Ledger;

impl StoreTask {
    /// Adds the requests that have arrived together. Their ledgers are loaded in one turn of the executor.
    pub(super) async fn on_adds(
        &mut self,
        adds: Vec<AddRequest>,
        outcomes: &Outcomes,
        budget: &BudgetPermit,
    ) {
        // We also load the ledgers of requests without entries, because their gates need the last add confirmed.
        let admitted = adds.iter().filter(|add| self.admit(add.ledger, &add.source).is_ok());
        let ledgers: Vec<_> = admitted.map(|add| add.ledger).collect();
        let are_all_admitted = ledgers.len() == adds.len();
        let are_admitted_loaded = self.index.load(&self.ledgers, ledgers).await.is_ok();
        let are_all_loaded = are_all_admitted && are_admitted_loaded;

        let mut adds = adds.into_iter();
        while let Some(add) = adds.next() {
            if let Some(later) = adds.as_slice().get(LOOKAHEAD) {
                self.ledgers.lock().prefetch(later.ledger);
            }
            let admitted = match self.admit(add.ledger, &add.source) {
                // If not all ledgers were loaded above, we load each one separately, so that one unreadable ledger does
                // not fail the others.
                Ok(()) if !are_all_loaded => self.load(add.ledger).await,
                admitted => admitted,
            };

            let ledger = add.ledger;
            let to_queued =
                |add| Queued::Add(PendingAdd::new(add, outcomes.clone(), budget.clone()));
            match (&add.entries, admitted) {
                (Some(entries), Ok(())) => match self.comparisons.queue(ledger) {
                    // A comparison is running for the ledger, and this add must not overtake it.
                    Some(queue) => queue.push_back(to_queued(add)),
                    None => {
                        let last_stored = self.ledgers.lock().get(ledger).and_then(Ledger::last);
                        if last_stored.is_none_or(|last_stored| last_stored < entries.first()) {
                            // The usual case: a writer appends, so the index need not be read.
                            let nothing_stored = Ok(Vec::new());
                            self.on_add(add, nothing_stored, outcomes, budget);
                        } else {
                            // Some of the entries may be on disk already.
                            self.on_queue(ledger, Queue::from([to_queued(add)])).await;
                        }
                    }
                },
                // A request that is refused, or has no entries, needs no comparison.
                (_, admitted) => self.on_add(add, admitted.map(|()| Vec::new()), outcomes, budget),
            }
        }
    }

    /// Passes a ledger's queued requests to its gate, in order. No comparison may be running for the ledger. At the
    /// first add whose entries must be compared with stored copies, a comparison begins, and takes over the rest of the
    /// queue.
    pub(super) async fn on_queue(&mut self, ledger: LedgerId, mut queue: Queue) {
        // `locations` stays valid until this function returns, because the task applies no completed write meanwhile.
        let locations = self.find_stored(ledger, &queue).await;
        while let Some(queued) = queue.pop_front() {
            let add = match queued {
                Queued::Add(add) => add,
                Queued::Fence(reply) => {
                    self.on_fence(ledger, reply).await;
                    continue;
                }
            };

            // We check the admission again, because the store may have failed, or fenced the writer, during a
            // comparison.
            let admitted = self.admit(ledger, &add.request.source);
            let stored = match (admitted, &locations) {
                (Err(refusal), _) => Err(refusal),
                (Ok(()), Err(refusal)) => Err(refusal.clone()),
                (Ok(()), Ok(locations)) => match add.stored(locations) {
                    Some(stored) => Ok(stored),
                    // The add has an entry whose stored copy was not compared yet.
                    None => {
                        queue.push_front(Queued::Add(add));
                        let reader = self.reader.clone();
                        return self.comparisons.begin(reader, ledger, queue, locations.clone());
                    }
                },
            };
            self.on_add(add.request, stored, &add.outcomes, &add.budget);
        }
    }

    /// Waits until all requests that wait for comparisons were taken to their gates.
    pub(super) async fn finish_comparisons(&mut self) {
        while !self.comparisons.is_empty() {
            let (ledger, queue) = self.comparisons.next().await;
            self.on_queue(ledger, queue).await;
        }
    }

    /// Adds the entries of one request, and takes its last add confirmed. `stored` has what is on
    /// disk for each entry, and may be empty if nothing is.
    ///
    /// If `stored` is an error, the entries are refused with it.
    fn on_add(
        &mut self,
        add: AddRequest,
        stored: Result<Vec<Stored>, Refusal>,
        outcomes: &Outcomes,
        budget: &BudgetPermit,
    ) {
        let AddRequest { session, ledger, source, entries, mut sequence, confirmed } = add;
        if let Some(entries) = entries {
            let is_followed = self.followers.contains(ledger);
            // Builds the reply for the session's next entries, and advances `sequence` past them.
            let mut next_reply = |batch: &EntryBatch| {
                let sequences = sequence..sequence + batch.count();
                sequence = sequences.end;
                let written =
                    Written { first: batch.first(), last: batch.last(), sequences, is_followed };
                let budget = Arc::clone(budget);
                Reply::Add { session, written, outcomes: outcomes.clone(), budget }
            };

            match stored {
                Err(refusal) => next_reply(&entries).send(Response::Refused(refusal)),
                Ok(stored) if stored.iter().all(|stored| *stored == Stored::Nothing) => {
                    let reply = next_reply(&entries);
                    self.ask_gate(ledger, reply, |gate, request| {
                        gate.on_add(request, &source, entries, Stored::Nothing);
                    });
                }
                // Some entries are on disk already, so the gate decides on each one separately.
                Ok(stored) => {
                    for (entry, stored) in entries.entries().zip(stored) {
                        let entry = EntryBatch::from(entry);
                        let reply = next_reply(&entry);
                        self.ask_gate(ledger, reply, |gate, request| {
                            gate.on_add(request, &source, entry, stored);
                        });
                    }
                }
            }
        }

        let mut ledgers = self.ledgers.lock();
        if let Some(confirmed) = confirmed
            && let Some(ledger) = ledgers.get_mut(ledger)
        {
            ledger.gate.on_confirmed(&source, confirmed);
        }
        self.followers.notify(ledger, &ledgers);
    }

    /// Fails if the store as a whole refuses these adds, whatever the ledger's gate would decide.
    fn admit(&self, ledger: LedgerId, source: &AddSource) -> Result<(), Refusal> {
        let is_writer = matches!(source, AddSource::Writer { .. });
        // A restore of the metastore fences the writers of all older ledgers at once.
        let fenced_below = self.status.writers_fenced_below.load(Ordering::Relaxed);
        if is_writer && ledger.get() < fenced_below {
            return Err(Refusal::Fenced);
        }
        if let Some(why) = &self.failed {
            return Err(Refusal::ReadOnly(why.clone()));
        }

        match self.index.omission().filter(|omission| is_writer && omission.concerns(ledger)) {
            // The index may lack a fence, so we must refuse the writer. If the omission is permanent, we respond
            // "corrupt", which a writer does not retry. If not, "read-only" lets it retry: the rebuild may find that
            // there is no fence.
            Some(omission) if omission.is_final() => Err(Refusal::Corrupt(omission.to_string())),
            Some(omission) => Err(Refusal::ReadOnly(omission.to_string())),
            None => Ok(()),
        }
    }

    /// Gets a ledger into memory, and finds the entries in a queue that are on disk already.
    async fn find_stored(&mut self, ledger: LedgerId, queue: &Queue) -> Result<Found, Refusal> {
        self.load(ledger).await?;
        let mut stored_at = Found::new();
        let mut not_in_memory: Vec<EntryId> = Vec::new();
        if let Some(in_memory) = self.ledgers.lock().get(ledger) {
            let ids = queue.iter().flat_map(Queued::entries).map(Entry::id);
            let may_be_stored = |id: &EntryId| in_memory.last().is_some_and(|last| *id <= last);
            for id in ids.filter(may_be_stored) {
                match in_memory.find(id) {
                    Some(location) => {
                        stored_at.insert(id, location);
                    }
                    None => not_in_memory.push(id),
                }
            }
        }

        if !not_in_memory.is_empty() {
            not_in_memory.sort_unstable();
            let locations = self.index.find(ledger, not_in_memory.clone()).await;
            let locations = locations.map_err(index_unreadable)?;
            for (id, location) in not_in_memory.into_iter().zip(locations) {
                if let Some(location) = location {
                    stored_at.insert(id, location);
                }
            }
        }
        Ok(stored_at)
    }
}
