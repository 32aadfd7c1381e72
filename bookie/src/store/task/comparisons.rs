//! Compares repeated adds with their stored copies, while the store's task serves other ledgers.
//!
//! A ledger has one comparison at a time. Its later adds and its fence wait in order, and the next
//! comparison covers all of them.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::panic::resume_unwind;

use inkfast_protocol::gate::Stored;
use inkfast_protocol::{Entry, EntryBatch, EntryId, LedgerId};
use tokio::task::JoinSet;

use crate::index::EntryLocation;
use crate::journal::Reader;
use crate::store::commands::{AddRequest, BudgetPermit, Outcomes};
use crate::store::gate_actions::Reply;
use crate::store::read::compare;

/// The locations of the entries that are on disk.
pub(super) type Found = BTreeMap<EntryId, EntryLocation>;

/// The requests of one ledger, in the order of their arrival. Adds are bounded by the memory budget
/// that they hold, and fences by the streams that wait for them.
pub(super) type Queue = VecDeque<Queued>;

/// A request that the gate of its ledger has not seen yet.
pub(super) enum Queued {
    Add(PendingAdd),
    Fence(Reply),
}

/// An add, with what is known of the stored copies of its entries.
pub(super) struct PendingAdd {
    pub(super) request: AddRequest,
    pub(super) outcomes: Outcomes,
    pub(super) budget: BudgetPermit,
    /// The entries of the request, unpacked.
    entries: Vec<Entry>,
    /// For each entry the copy that it was compared with, and the result. Empty before a comparison.
    compared: Vec<Option<(EntryLocation, Stored)>>,
}

/// The running comparisons of a store. Dropping this ends them.
#[derive(Default)]
pub(super) struct Comparisons {
    running: JoinSet<(LedgerId, Queue)>,
    /// For each ledger with a running comparison, the requests that have arrived since it began.
    later: BTreeMap<LedgerId, Queue>,
}

impl Comparisons {
    pub(super) fn is_empty(&self) -> bool {
        self.later.is_empty()
    }

    /// Returns the queue in which requests for a ledger have to wait, if it has a comparison.
    pub(super) fn queue(&mut self, ledger: LedgerId) -> Option<&mut Queue> {
        self.later.get_mut(&ledger)
    }

    /// Begins to compare the entries in a queue with the copies that were found. The ledger must
    /// have no running comparison.
    pub(super) fn begin(&mut self, reader: Reader, ledger: LedgerId, queue: Queue, found: Found) {
        self.later.insert(ledger, Queue::new());
        self.running.spawn(async move { (ledger, compare_all(&reader, queue, &found).await) });
    }

    /// Waits for the end of a comparison, forever if there is none. Returns its ledger, with all
    /// requests that wait. Cancel-safe.
    pub(super) async fn next(&mut self) -> (LedgerId, Queue) {
        match self.running.join_next().await {
            Some(Ok((ledger, mut queue))) => {
                // The requests that have arrived during the comparison go behind the compared ones.
                queue.extend(self.later.remove(&ledger).into_iter().flatten());
                (ledger, queue)
            }
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            // A comparison is cancelled only when the runtime shuts down.
            Some(Err(_)) | None => pending().await,
        }
    }
}

impl Queued {
    pub(super) fn entries(&self) -> &[Entry] {
        match self {
            Self::Add(add) => &add.entries,
            Self::Fence(_) => &[],
        }
    }
}

impl PendingAdd {
    pub(super) fn new(request: AddRequest, outcomes: Outcomes, budget: BudgetPermit) -> Self {
        let entries = request.entries.iter().flat_map(EntryBatch::entries).collect();
        Self { request, outcomes, budget, entries, compared: Vec::new() }
    }

    /// Returns what is stored for each entry; none if a copy was not compared yet.
    ///
    /// A result counts only for the copy that is stored now. During a comparison, an entry that
    /// was in flight may become durable, and compaction may move a copy.
    pub(super) fn stored(&self, found: &Found) -> Option<Vec<Stored>> {
        let stored = |(index, entry): (usize, &Entry)| {
            let Some(location) = found.get(&entry.id()) else { return Some(Stored::Nothing) };
            let (compared_at, stored) = self.compared.get(index)?.as_ref()?;
            (compared_at == location).then(|| stored.clone())
        };
        self.entries.iter().enumerate().map(stored).collect()
    }
}

/// Compares all entries in a queue that have a copy, and notes the results in their adds.
async fn compare_all(reader: &Reader, mut queue: Queue, stored_locations: &Found) -> Queue {
    let location_of = |entry: &Entry| stored_locations.get(&entry.id()).copied();
    let entries = queue.iter().flat_map(Queued::entries);
    let copies: Vec<_> = entries.filter_map(|entry| Some((entry, location_of(entry)?))).collect();
    let mut results = compare(reader, &copies).await.into_iter();

    // `results` has an element only for the entries with a copy, in the order of the queue.
    for queued in &mut queue {
        if let Queued::Add(add) = queued {
            let next_result = |entry| Some((location_of(entry)?, results.next()?));
            add.compared = add.entries.iter().map(next_result).collect();
        }
    }
    queue
}
