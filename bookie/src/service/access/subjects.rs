//! Looks up the log or the namespace that a ledger belongs to: its *subject*, to which ACLs apply.
//!
//! When a process creates or takes over thousands of logs, their ledgers have adjacent ids. So lookups that wait for
//! their turn share a scan.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use inkfast_catalog::access::Subject;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_protocol::{LedgerId, Refusal};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::service::bad_request;

/// How many scans are in flight.
const SCANS_MAX: usize = 4;
/// A scan includes the waiting ledgers whose ids differ by at most this much.
const SCAN_DISTANCE: u64 = 128;
/// The number of ledgers that are remembered.
const KNOWN_MAX: usize = 250_000;

type Reply = watch::Sender<Option<Result<Arc<Subject>, CatalogError>>>;

pub(super) struct Subjects {
    catalog: Catalog,
    known: Mutex<HashMap<LedgerId, Arc<Subject>>>,
    /// The lookups that no scan has taken yet. Each has a request that waits for it.
    waiting: Mutex<BTreeMap<LedgerId, Reply>>,
    scans: Semaphore,
}

impl Subjects {
    pub(super) fn new(catalog: Catalog) -> Self {
        Self {
            catalog,
            known: Mutex::default(),
            waiting: Mutex::default(),
            scans: Semaphore::new(SCANS_MAX),
        }
    }

    /// Returns what a ledger belongs to. Concurrent calls for a ledger share one lookup. This has no timeout of its
    /// own.
    pub(super) async fn of(self: &Arc<Self>, ledger: LedgerId) -> Result<Arc<Subject>, Refusal> {
        if let Some(subject) = self.known.lock().get(&ledger) {
            return Ok(Arc::clone(subject));
        }
        let (mut receiver, new_lookup) = match self.waiting.lock().entry(ledger) {
            Entry::Occupied(reply) => (reply.get().subscribe(), None),
            Entry::Vacant(vacant) => {
                let reply = vacant.insert(Reply::default());
                (reply.subscribe(), Some(reply.clone()))
            }
        };
        if let Some(reply) = new_lookup {
            // The lookup runs in a task of its own, so that a late response still serves the client's next attempt.
            tokio::spawn(Arc::clone(self).look_up(ledger, reply));
        }

        // The channel holds `None` until the lookup responds. The wait fails if the lookup is dropped before that.
        let response = receiver.wait_for(Option::is_some).await;
        match response.ok().and_then(|response| response.clone()) {
            Some(Ok(subject)) => Ok(subject),
            Some(Err(CatalogError::LedgerDeleted(_))) => Err(Refusal::Deleted),
            Some(Err(CatalogError::LedgerNotFound(_))) => {
                Err(bad_request(format!("ledger {ledger} does not exist")))
            }
            Some(Err(error)) => Err(Refusal::Unknown(format!("cannot check permissions: {error}"))),
            None => Err(Refusal::Unknown("the bookie is shutting down".to_owned())),
        }
    }

    /// Serves a lookup and its neighbours, unless another scan has taken it, or its requests have ended.
    async fn look_up(self: Arc<Self>, ledger: LedgerId, reply: Reply) {
        // Another scan may take this lookup, and a newer lookup of the same ledger may then wait in its place.
        let is_this_lookup = |waiting_reply: &Reply| waiting_reply.same_channel(&reply);
        let _scan_permit = tokio::select! {
            permit = self.scans.acquire() => permit,
            () = reply.closed() => {
                let mut waiting = self.waiting.lock();
                if waiting.get(&ledger).is_some_and(is_this_lookup) {
                    waiting.remove(&ledger);
                }
                return;
            }
        };

        let lookups: BTreeMap<_, _> = {
            let mut waiting = self.waiting.lock();
            if !waiting.get(&ledger).is_some_and(is_this_lookup) {
                return;
            }

            // If a bound is not a valid ledger id, the range ends at the ledger itself on that side.
            let lowest_id =
                LedgerId::new(ledger.get().saturating_sub(SCAN_DISTANCE)).unwrap_or(ledger);
            let highest_id = LedgerId::new(ledger.get() + SCAN_DISTANCE).unwrap_or(ledger);
            waiting.extract_if(lowest_id..=highest_id, |_, _| true).collect()
        };

        let first = lookups.keys().next().copied().unwrap_or(ledger);
        let last = lookups.keys().next_back().copied().unwrap_or(ledger);
        let scanned = self.catalog.ledgers_between(first, last).await;
        for (ledger, reply) in lookups {
            let result = match scanned.as_ref().map(|ledgers| ledgers.get(&ledger)) {
                Ok(Some(metadata)) => Ok(Subject::of(metadata)),
                // If the scan has not found the ledger, a direct read tells whether it was deleted.
                Ok(None) => {
                    self.catalog.ledger(ledger).await.map(|metadata| Subject::of(&metadata.value))
                }
                Err(error) => Err(error.clone()),
            };
            reply.send_replace(Some(result.map(|subject| self.remember(ledger, subject))));
        }
    }

    fn remember(&self, ledger: LedgerId, subject: Subject) -> Arc<Subject> {
        let subject = Arc::new(subject);
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(ledger, Arc::clone(&subject));
        subject
    }
}
