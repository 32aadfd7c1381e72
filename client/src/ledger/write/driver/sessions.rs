//! The add sessions of a writer, one for each place, and their events.
//!
//! An *add session* carries the entries of one ledger to one bookie. A place begins a new *tenure* whenever a bookie is
//! assigned to it. An acknowledgement counts only in the tenure in which its entry was sent.

use std::sync::Arc;

use inkfast_protocol::messages::{FragmentDescriptor, LedgerLabel, OpenSession, SegmentLabel};
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::writer::ByPlace;
use inkfast_protocol::{BookieId, EntryId, LedgerMetadata, Places, Refusal, Replication, Tenure};

use super::WriterDriver;
use crate::bookies::{AddEvent, AddSession, Bookies, SendQueue, denial, unconfirmed};
use crate::warnings::{Cause, warn_once};

/// The add sessions of the current ledger.
pub(super) struct Sessions {
    /// The entries that the sessions have yet to send.
    send_queue: SendQueue,
    /// The tenure of each place's add session; none before the first entry.
    tenures: ByPlace<Option<Tenure>>,
    /// The places whose last acknowledgement said that a tail follows the ledger.
    followed: Places,
    /// What the ledger's owner adds to the label that the bookies store.
    label: Option<SegmentLabel>,
    /// The era of the metastore when it created the ledger.
    era: u64,
}

impl Sessions {
    pub(super) fn new(
        bookies: &Bookies,
        replication: Replication,
        label: Option<SegmentLabel>,
    ) -> Self {
        Self {
            send_queue: SendQueue::new(replication),
            tenures: std::iter::repeat_n(None, replication.ensemble()).collect(),
            followed: Places::default(),
            label,
            era: bookies.connections().catalog().latest_era(),
        }
    }

    /// Replaces the sessions with those of a successor. The old queue lives on, to send a slow bookie the confirmed
    /// entries of the previous ledger. A tail is expected to follow the writer into the successor.
    pub(super) fn continue_in(
        &mut self,
        bookies: &Bookies,
        replication: Replication,
        label: Option<SegmentLabel>,
    ) {
        self.send_queue.close_at_confirmed();
        self.send_queue = self.send_queue.successor(replication);
        self.tenures = std::iter::repeat_n(None, replication.ensemble()).collect();
        self.label = label;
        self.era = bookies.connections().catalog().latest_era();
    }

    /// Returns the entries that the sessions have yet to send.
    pub(super) const fn queue(&self) -> &SendQueue {
        &self.send_queue
    }

    /// Returns whether a bookie has said that a tail follows the ledger.
    pub(super) fn is_followed(&self) -> bool {
        self.followed != Places::default()
    }

    /// Returns the request that opens an add session for the ledger's last fragment. `resumes_at` is the first
    /// unconfirmed entry.
    fn request(&self, metadata: &LedgerMetadata, resumes_at: EntryId) -> OpenSession {
        let label =
            Some(LedgerLabel { segment: self.label.clone(), ..LedgerLabel::new(metadata, None) });
        let fragment = FragmentDescriptor::new(metadata.replication, metadata.last_fragment());
        OpenSession {
            ledger: metadata.ledger.get(),
            writer: Some(metadata.writer.0.as_bytes().to_vec()),
            fragment: Some(FragmentDescriptor { label, ..fragment }),
            resumes_at: Some(resumes_at.get()),
            era: self.era,
            ..OpenSession::default()
        }
    }
}

impl WriterDriver {
    /// Opens the add sessions before there are entries for them. So an idle writer notices when a bookie
    /// fails, and the bookies know that the ledger has a writer: otherwise they recover it when one of
    /// them is lost.
    pub(super) fn open_all_sessions(&mut self) {
        self.open_sessions(0..self.sessions.tenures.len());
    }

    pub(super) fn open_sessions(&mut self, places: impl Iterator<Item = usize>) {
        for place in places {
            if let Some(tenure) = self.writer.tenure(place) {
                self.open_session(place, tenure);
            }
        }
    }

    /// Opens the add session of a place, unless it is open in this tenure.
    fn open_session(&mut self, place: usize, tenure: Tenure) {
        if self.sessions.tenures[place] == Some(tenure) {
            return;
        }
        self.sessions.tenures[place] = Some(tenure);

        let metadata = self.writer.metadata();
        let bookie = metadata.last_fragment().ensemble[place];
        tracing::debug!(ledger = %metadata.ledger, place, %bookie, "opening an add session");
        let driver = self.this.clone();
        let on_event = Arc::new(move |event| {
            if let Some(driver) = driver.upgrade() {
                driver.lock().on_add_event(place, tenure, bookie, event);
            }
        });

        let first_unconfirmed = EntryId::after(self.last_add_confirmed());
        let request = self.sessions.request(metadata, first_unconfirmed);
        // The footprint lets the stream prefetch this driver into the CPU cache.
        let owner = Footprint::of_weak(&self.this);
        let session =
            AddSession { request, queue: &self.sessions.send_queue, place, on_event, owner };
        self.bookies.open_session(bookie, session);
    }

    /// Passes a bookie's acknowledgement or refusal to the protocol's writer. A denial is first checked with the
    /// metastore.
    pub(super) fn on_add_event(
        &mut self,
        place: usize,
        tenure: Tenure,
        bookie: BookieId,
        event: AddEvent,
    ) {
        match event {
            AddEvent::Added { first, last, is_followed } => {
                if !self.appends.are_confirmed() {
                    self.prefetch_parts();
                }
                let confirmed_before = self.last_add_confirmed();
                self.appends.on_added(first, last, bookie);
                self.writer.on_added(place, tenure, first, last);
                let replication = self.writer.metadata().replication;
                let needs_all = replication.ack_quorum() == replication.write_quorum();
                if needs_all && self.sessions.tenures.get(place) == Some(&Some(tenure)) {
                    self.sessions.send_queue.acknowledge(place, last);
                }
                if is_followed {
                    self.sessions.followed.insert(place);
                } else {
                    self.sessions.followed.remove(place);
                }

                // An acknowledgement that confirms nothing leads to no action. But if it reports a waiting tail, the
                // timers may have to send the last add confirmed sooner.
                if self.last_add_confirmed() > confirmed_before || is_followed {
                    self.run_actions();
                }
            }
            AddEvent::Ended(refusal) => {
                if let Some(why) = denial(&refusal) {
                    // Unless the metastore confirms the denial, the event comes back here as a temporary refusal.
                    return self.on_bookie_denial(unconfirmed(why), move |driver, refusal| {
                        driver.on_add_event(place, tenure, bookie, AddEvent::Ended(refusal));
                    });
                }

                self.count_failure(bookie, &refusal);
                if !refusal.is_temporary() {
                    let registration = self.bookies.connections().registry().registration(bookie);
                    let process = registration.unwrap_or_default().process;
                    self.replacements.on_permanent_refusal(bookie, process);
                }
                self.writer.on_refused(place, tenure, refusal);
                // Choose again for all vacant places: without this bookie, an ack quorum may need one that is resting.
                self.choose_soon();
                self.run_actions();
            }
        }
    }

    /// Counts a bookie's failure, and logs its cause. A takeover or a deletion is normal, and needs no warning.
    pub(super) fn count_failure(&mut self, bookie: BookieId, refusal: &Refusal) {
        self.counts.on_failure(!self.appends.are_confirmed());

        let LedgerMetadata { log, ledger, .. } = self.writer.metadata();
        let address = self.bookies.connections().registry().address(bookie);
        match refusal {
            Refusal::Fenced | Refusal::Deleted => {
                tracing::info!(log, %ledger, %bookie, address, %refusal, "writer is fenced");
            }
            _ => {
                warn_once!(
                    self.bookies.connections(), Cause::refusal(bookie, refusal),
                    log, %ledger, %bookie, address, %refusal, "bookie stopped accepting writes"
                );
            }
        }
    }
}
