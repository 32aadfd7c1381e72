//! Lets a writer continue in a *successor*: a new ledger that the writer's owner supplies.
//!
//! The writer asks for a successor when its ledger is full, or cannot be written. The owner then
//! [detaches](WriterDriver::detach) it, closes the old ledger, and calls
//! [`continue_in`](crate::ledger::write::continue_in). Appends get their positions meanwhile, and the unconfirmed
//! entries are sent to the successor. If there is none, the owner [abandons](WriterDriver::abandon) the writer. After
//! any failure, it [settles](WriterDriver::settle) the outcome of the unconfirmed entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_protocol::writer::Writer;
use inkfast_protocol::{BookieId, EntryId, LedgerMetadata, VersionedLedger};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Duration, Instant};

use super::replacements::failed_places;
use super::{MetadataRequest, NewLedger, WriterDriver};
use crate::Error;
use crate::ledger::write::confirmations::Outcome;

/// What a writer and the owner that supplies its successors know of each other.
pub(crate) struct Succession {
    /// This is notified when the writer has a [request](WriterDriver::next_request).
    wake: Arc<Notify>,
    /// The owner's words for the lack of a successor, which end up in the error of an append.
    lack_text: &'static str,
    limit: SizeLimit,
    /// When the ledger became full.
    full_at: Option<Instant>,
    /// Why the writer needs a successor. The owner has not taken this request yet.
    request: Option<Need>,
    /// Why the appends wait for a successor.
    obstacle: Option<String>,
    /// The bookies whose refusal of a ledger has caused a request, each with its process.
    requested_for: BTreeMap<BookieId, String>,
}

/// How large a ledger may get, in payload bytes.
#[derive(Clone, Copy)]
pub(crate) struct SizeLimit {
    /// The ledger is full once this much is confirmed.
    pub(crate) full_at: u64,
    /// Entries beyond this length are held back for the successor.
    pub(crate) hold_after: u64,
    /// Once the ledger has been full for this long, no entry is held back.
    pub(crate) hold_for: Duration,
}

/// What a writer asks of its owner.
pub(crate) enum OwnerRequest {
    /// The writer needs a successor.
    Successor(Need),
    /// The writer has failed, and its unconfirmed entries need an outcome.
    Settlement,
}

/// Why a writer needs a successor.
pub(crate) enum Need {
    Full,
    Other(String),
}

impl Succession {
    /// Creates the succession of a writer whose ledgers have no size limit yet.
    pub(crate) const fn new(wake: Arc<Notify>, lack_text: &'static str) -> Self {
        Self {
            wake,
            lack_text,
            limit: SizeLimit { full_at: u64::MAX, hold_after: u64::MAX, hold_for: Duration::ZERO },
            full_at: None,
            request: None,
            obstacle: None,
            requested_for: BTreeMap::new(),
        }
    }

    pub(super) fn wake_owner(&self) {
        self.wake.notify_one();
    }

    fn request(&mut self, need: Need) {
        if self.request.is_none() {
            self.request = Some(need);
            self.wake_owner();
        }
    }
}

/// These are the owner's operations.
impl WriterDriver {
    /// Limits the size of this ledger and of its successors.
    pub(crate) fn limit_size(&mut self, limit: SizeLimit) {
        self.succession().limit = limit;
        self.request_successor_if_full();
        self.hold_back_excess();
    }

    /// Takes the writer's request, if it has one.
    pub(crate) fn next_request(&mut self) -> Option<OwnerRequest> {
        if self.ending.has_failed() {
            return Some(OwnerRequest::Settlement);
        }
        self.succession().request.take().map(OwnerRequest::Successor)
    }

    /// Notes that the writer needs a successor, unless a request is pending.
    pub(crate) fn request_successor(&mut self, why: String) {
        self.succession().request(Need::Other(why));
    }

    /// Notes why there is no successor yet. Appends that wait for too long fail with that reason.
    pub(crate) fn note_obstacle(&mut self, why: String) {
        self.succession().obstacle = Some(why);
    }

    /// Returns the metadata of the ledger if all its entries are confirmed.
    pub(crate) fn idle_ledger(&self) -> Option<LedgerMetadata> {
        (self.confirmed() == self.next()).then(|| self.writer.metadata().clone())
    }

    /// Returns whether the ledger is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.appends.next_entry() == EntryId::FIRST
    }

    /// Ends the ledger, and returns it as it is to be closed; none if the writer has failed.
    pub(crate) fn detach(&mut self) -> Option<VersionedLedger> {
        self.writer.detach()
    }

    /// Continues in a successor, whose first entry has `first_position`. `metadata_requests` takes its requests.
    pub(in crate::ledger::write) fn continue_in(
        &mut self,
        NewLedger { created, unwritable, label }: NewLedger,
        first_position: u64,
        metadata_requests: mpsc::Sender<MetadataRequest>,
    ) {
        if !self.writer.is_detached() {
            // The appends have failed meanwhile.
            return;
        }
        self.sessions.continue_in(&self.bookies, created.value.replication, label);
        self.metadata_requests = metadata_requests;
        self.appends.continue_at(first_position);
        self.timers.on_successor();

        let succession = self.succession();
        succession.request = None;
        succession.obstacle = None;
        succession.full_at = None;
        self.hold_back_excess();

        let failed = failed_places(&self.bookies, &created.value, &unwritable);
        self.on_event(|writer| writer.continue_in(&failed, created));
        self.replacements.on_successor();
        self.review_placement_later();
        self.ending.notify();
    }

    /// Returns how long it may take to determine the outcome of the unconfirmed entries.
    pub(crate) fn time_to_settle(&self) -> Duration {
        self.timers.time_to_settle()
    }

    /// Tells the unconfirmed appends their outcome.
    pub(crate) fn settle(&mut self, outcome: Outcome) {
        self.appends.end(outcome);
        self.succession().request = None;
        self.ending.notify();
    }

    fn succession(&mut self) -> &mut Succession {
        let Some(succession) = &mut self.succession else {
            unreachable!("only the owner of a writer with successors gets here")
        };
        succession
    }
}

/// The driver calls these.
impl WriterDriver {
    /// Tells the writer how large its ledger may get now. The timers repeat that as long as entries are unconfirmed.
    pub(super) fn hold_back_excess(&mut self) {
        let Some(Succession { limit, full_at, .. }) = &self.succession else { return };
        let is_overdue = full_at.is_some_and(|full_at| full_at.elapsed() >= limit.hold_for);
        self.writer.hold_after(if is_overdue { u64::MAX } else { limit.hold_after });
    }

    pub(super) fn request_successor_if_full(&mut self) {
        if let Some(succession) = &mut self.succession
            && self.writer.confirmed_length() >= succession.limit.full_at
        {
            succession.full_at.get_or_insert_with(Instant::now);
            succession.request(Need::Full);
        }
    }

    /// Requests a successor if a writable bookie refuses this ledger permanently, and no other one has taken its place.
    /// A bookie does that if its journal is corrupt.
    pub(super) fn request_successor_if_refused(&mut self) {
        let Some(succession) = &mut self.succession else { return };
        let refusing_bookies = self.writer.excluded_bookies();
        // A detached writer has already left its ledger. One that is checking the owner may have been fenced. One that
        // is preparing a change has found a spare.
        if refusing_bookies.is_empty()
            || self.writer.is_detached()
            || self.writer.is_checking_owner()
            || self.writer.is_preparing_change()
        {
            return;
        }

        let ensemble = &self.writer.metadata().last_fragment().ensemble;
        let registry = self.bookies.connections().registry();
        for place in self.writer.vacant_places().iter() {
            let bookie = ensemble[place];
            if !refusing_bookies.contains(&bookie) {
                continue;
            }

            // A bookie that is down or read-only would not accept the successor either.
            let Some(registration) = registry.registration(bookie) else { continue };
            // Each process causes only one request. One that refuses every ledger would otherwise cause them endlessly.
            let has_requested =
                succession.requested_for.get(&bookie) == Some(&registration.process);
            if registration.read_only.is_none() && !has_requested {
                succession.requested_for.insert(bookie, registration.process);
                succession
                    .request(Need::Other(format!("bookie {bookie} accepts only later ledgers")));
                return;
            }
        }
    }

    /// Notes that the ledger accepts no more entries, and why.
    pub(super) fn need_successor(&mut self, why: String) {
        let succession = self.succession();
        succession.obstacle = Some(format!("{why}; {}", succession.lack_text));
        succession.request(Need::Other(why));
    }

    /// Fails the appends, because they have waited for too long, in whichever ledgers.
    pub(super) fn give_up(&mut self) {
        if !self.writer.is_detached() {
            self.on_event(Writer::give_up);
        }
        let why = self.succession().obstacle.take();
        self.abandon(Error::NotEnoughBookies(
            why.unwrap_or_else(|| "timed out waiting for a new ledger".to_owned()),
        ));
    }
}
