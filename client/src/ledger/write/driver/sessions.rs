//! The add sessions of a writer, one for each place, and their events.
//!
//! An *add session* carries the entries of one ledger to one bookie. A place begins a new *tenure* whenever a bookie is
//! assigned to it. An acknowledgement counts only in the tenure in which its entry was sent.

use std::sync::Arc;

use inkfast_protocol::log::Link;
use inkfast_protocol::messages::{FragmentDescriptor, LedgerLabel, OpenSession};
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::{BookieId, EntryId, LedgerMetadata, Refusal, Tenure};

use super::WriterDriver;
use crate::bookies::{AddEvent, AddSession, denial, unconfirmed};
use crate::warnings::{Cause, warn_once};

impl WriterDriver {
    /// Opens the add sessions before there are entries for them. So an idle writer notices when a bookie
    /// fails, and the bookies know that the ledger has a writer: otherwise they recover it when one of
    /// them is lost.
    pub(super) fn open_all_sessions(&mut self) {
        self.open_sessions(0..self.sessions.len());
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
        if self.sessions[place] == Some(tenure) {
            return;
        }
        self.sessions[place] = Some(tenure);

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
        let request = session_request(metadata, self.log.link, first_unconfirmed);
        let request = OpenSession { era: self.era, ..request };
        // The footprint lets the stream prefetch this driver into the CPU cache.
        let owner = Footprint::of_weak(&self.this);
        let session = AddSession { request, queue: &self.send_queue, place, on_event, owner };
        self.bookies.open_session(bookie, session);
    }

    /// Lets the writer choose bookies again that have refused its ledger, and have restarted since. They may have
    /// a new disk, or a new release.
    pub(super) fn readmit_restarted(&mut self) {
        let registry = self.bookies.connections().registry();
        let has_restarted = |bookie: &BookieId, process: &mut String| {
            registry.registration(*bookie).is_some_and(|found| found.process != *process)
        };
        for (bookie, _) in self.refused_by.extract_if(.., has_restarted) {
            self.writer.readmit(bookie);
        }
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
                if !self.in_flight.is_empty() {
                    self.prefetch_parts();
                }
                let confirmed_before = self.last_add_confirmed();
                self.confirmations.on_added(first, last, bookie);
                self.writer.on_added(place, tenure, first, last);
                let replication = self.writer.metadata().replication;
                let needs_all = replication.ack_quorum() == replication.write_quorum();
                if needs_all && self.sessions.get(place) == Some(&Some(tenure)) {
                    self.send_queue.acknowledge(place, last);
                }
                if is_followed {
                    self.followed.insert(place);
                } else {
                    self.followed.remove(place);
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

                self.log_refusal(bookie, &refusal);
                self.counts.bookie_failures += 1;
                if !self.in_flight.is_empty() {
                    self.counts.failures_since_confirm += 1;
                }
                if !refusal.is_temporary() {
                    // The process is recorded, so that the bookie can be chosen again once it has restarted.
                    let registration = self.bookies.connections().registry().registration(bookie);
                    self.refused_by.insert(bookie, registration.unwrap_or_default().process);
                }
                self.writer.on_refused(place, tenure, refusal);
                // Choose again for all vacant places: without this bookie, an ack quorum may need one that is resting.
                self.choose_soon();
                self.run_actions();
            }
        }
    }

    /// Logs why a bookie has ended its session. A takeover or a deletion is normal, and needs no warning.
    fn log_refusal(&self, bookie: BookieId, refusal: &Refusal) {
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

/// Returns the request that opens an add session for the ledger's last fragment. `link` says where the ledger belongs
/// in its log, and is `None` for a standalone ledger. `resumes_at` is the first unconfirmed entry.
fn session_request(
    metadata: &LedgerMetadata,
    link: Option<Link>,
    resumes_at: EntryId,
) -> OpenSession {
    let fragment = metadata.last_fragment();
    let label = Some(LedgerLabel::new(metadata, link));
    let descriptor =
        FragmentDescriptor { label, ..FragmentDescriptor::new(metadata.replication, fragment) };
    OpenSession {
        ledger: metadata.ledger.get(),
        writer: Some(metadata.writer.0.as_bytes().to_vec()),
        fragment: Some(descriptor),
        resumes_at: Some(resumes_at.get()),
        ..OpenSession::default()
    }
}
