//! Streams of adds. One stream serves all ledgers that a client writes to this bookie.
//!
//! Adds stay together on their way, so that many entries cost one hand-over each: consecutive
//! entries of a session become one request, and all requests for the same store are submitted at
//! once. No entry waits for others to arrive.
//!
//! A *session* carries the adds to one ledger, from its writer or from a recovery or repair, and has a number within
//! its stream. A *store* holds the ledgers of one data directory. Refusing a session ends only that session, whereas an
//! error of `receive` ends the stream.
//!
//! This file handles the frames. [`sessions`] collects their entries, [`admission`] finds the store of a new session,
//! and [`submitter`] passes the entries to the stores.

use futures::future::OptionFuture;
use inkfast_protocol::messages::{
    LOOKUP_NOTICE, OpenSession, Receipt, decode_number, decode_session, kind,
};
use inkfast_protocol::{EntryId, Refusal};
use inkfast_wire::{Frame, FrameReceiver, Stream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::outcomes::send_outcomes;
use super::{BookieService, Served, bad_request, decode, finish};
use crate::directories::BY_OPERATOR;
use crate::store::Outcomes;

use admission::{AdmissionEvent, Admissions, Decision};
use large_entry::LargeEntry;
use session::AddSession;
use sessions::Sessions;
use submitter::Submitter;

mod admission;
mod large_entry;
mod session;
mod sessions;
mod submitter;

/// The most frames whose entries are submitted at once.
pub(super) const FRAMES_MAX: usize = 512;
/// The most bytes that are submitted at once, unless a single entry is larger.
const SUBMITTED_BYTES_MAX: usize = 256 << 10;

impl BookieService {
    /// Takes adds and answers them, until the client ends the stream or breaks the protocol.
    pub(super) async fn serve_adds(&self, first_frame: Frame, stream: Stream) -> Served {
        let Stream { mut sender, mut receiver } = stream;
        // The channel needs no bound: until it is received, each outcome holds a permit of its store's memory budget,
        // or of the refusals.
        let (outcome_sender, outcome_receiver) = mpsc::unbounded_channel();
        let mut adds = AddStream::new(self, outcome_sender);
        let receipts = adds.receipt.subscribe();
        let receive_result = tokio::select! {
            receive_result = adds.receive(self, first_frame, &mut receiver) => receive_result,
            send_result = send_outcomes(outcome_receiver, receipts, &mut sender) => return send_result,
        };
        finish(&mut sender, receive_result).await
    }
}

/// The receiving side of a stream of adds. An error of its methods ends the stream.
pub(super) struct AddStream {
    sessions: Sessions,
    admissions: Admissions,
    submitter: Submitter,
    /// The frames that have arrived since requests were last submitted, and their bytes.
    frames: usize,
    frame_bytes: usize,
    /// The last receipt that the client has requested.
    receipt: watch::Sender<Receipt>,
    large_entry: Option<LargeEntry>,
    is_read_only_by_operator: watch::Receiver<bool>,
}

impl AddStream {
    /// Creates a stream without sessions. Acknowledgements and refusals for the client go to `outcomes`.
    pub(super) fn new(bookie: &BookieService, outcomes: Outcomes) -> Self {
        Self {
            sessions: Sessions::new(outcomes.clone()),
            admissions: Admissions::new(bookie),
            submitter: Submitter::new(bookie.directories.clone(), outcomes),
            frames: 0,
            frame_bytes: 0,
            receipt: watch::Sender::new(Receipt::default()),
            large_entry: None,
            is_read_only_by_operator: bookie.directories.read_only_by_operator(),
        }
    }

    /// Handles frames, beginning with `first_frame`, until the client ends the stream. Submits what has arrived before
    /// each wait for the next frame or event.
    async fn receive(
        &mut self,
        bookie: &BookieService,
        first_frame: Frame,
        receiver: &mut FrameReceiver,
    ) -> Result<(), Refusal> {
        let to_refusal = |error: inkfast_wire::Error| bad_request(error.to_string());
        let mut next_frame = Some(first_frame);
        let mut acl_changes = bookie.access.changes();
        loop {
            while let Some(frame) = next_frame {
                match frame.kind {
                    kind::LARGE_ENTRY => self.begin_large_entry(&frame, receiver).await?,
                    kind::ENTRY_PART => self.on_entry_part(&frame).await?,
                    _ => self.on_frame(frame).await?,
                }
                next_frame = receiver.next_buffered().map_err(to_refusal)?;
            }
            self.submit().await?;

            let part_due_at =
                self.large_entry.as_mut().map(|entry| entry.rate.wait_until(Instant::now()));
            let part_timeout = OptionFuture::from(part_due_at.map(sleep_until));

            // Only the last branch yields a frame. It is disabled while too many entries wait for their stores, which
            // bounds their memory.
            next_frame = tokio::select! {
                Some(event) = self.admissions.next_event() => {
                    self.on_admission_event(event).await?;
                    None
                }
                Some(()) = part_timeout => {
                    return Err(bad_request("timed out waiting for the next part of an entry"));
                }
                () = acl_changes.next() => {
                    for (number, session) in self.sessions.iter() {
                        self.admissions.recheck(number, session.ledger);
                    }
                    None
                }
                Ok(()) = self.is_read_only_by_operator.changed() => {
                    self.dismiss_writers(self.sessions.iter().map(|(number, _)| number).collect())?;
                    None
                }
                frame = receiver.next(), if !self.sessions.is_waiting_too_much() => {
                    match frame.map_err(to_refusal)? {
                        Some(frame) => Some(frame),
                        None => return Ok(()),
                    }
                }
            };
        }
    }

    async fn begin_large_entry(
        &mut self,
        frame: &Frame,
        receiver: &FrameReceiver,
    ) -> Result<(), Refusal> {
        // While the stream waits for memory, it must hold none, and earlier entries must not wait with it.
        self.large_entry = None;
        self.submit().await?;
        self.large_entry =
            Some(LargeEntry::begin(self.sessions.current(), &frame.body, receiver).await?);
        Ok(())
    }

    /// Collects a part. After the last one, the entry is handled like any that has arrived in one frame.
    async fn on_entry_part(&mut self, part: &Frame) -> Result<(), Refusal> {
        let Some(entry) = &mut self.large_entry else {
            return Err(bad_request("a part must follow the length of its entry"));
        };
        let Some(body) = entry.push(self.sessions.current(), &part.body)? else { return Ok(()) };
        self.large_entry = None;
        self.on_frame(Frame { kind: kind::ENTRY, body }).await
    }

    /// Handles one frame. First submits the earlier ones if they have reached the limits of a submission.
    pub(super) async fn on_frame(&mut self, frame: Frame) -> Result<(), Refusal> {
        let bytes = frame.body.len();
        let is_full = self.frames > 0 && self.frame_bytes + bytes > SUBMITTED_BYTES_MAX;
        if is_full || self.frames >= FRAMES_MAX {
            self.submit().await?;
        }
        self.frames += 1;
        self.frame_bytes += bytes;
        match frame.kind {
            kind::ENTRY => self.sessions.on_entry(frame.body)?,
            kind::CONFIRMED => {
                let Some(confirmed) = decode_number(&frame.body) else {
                    return Err(bad_request("a last add confirmed is too short"));
                };
                self.sessions.on_confirmed(EntryId::new(confirmed))?;
            }
            kind::SESSION => self.sessions.select(session_number(&frame)?),
            kind::RECEIPT => {
                let Some(number) = decode_number(&frame.body) else {
                    return Err(bad_request("the number of a receipt is too short"));
                };
                let share_bytes = self.submitter.limiting_share_bytes();
                self.receipt.send_replace(Receipt { number, share_bytes });
            }
            kind::OPEN_SESSION => self.open(&decode(&frame)?).await?,
            kind::CLOSE_SESSION => {
                let number = session_number(&frame)?;
                if self.large_entry.as_ref().is_some_and(|entry| entry.session == number) {
                    self.large_entry = None;
                }
                self.sessions.close(number);
            }
            other => {
                return Err(bad_request(format!(
                    "unexpected frame of kind {other} on an add stream"
                )));
            }
        }
        Ok(())
    }

    /// Opens a session, and begins to admit it. Its entries wait until that is done.
    pub(super) async fn open(&mut self, open: &OpenSession) -> Result<(), Refusal> {
        while self.sessions.is_full()
            && let Some(decision) = self.admissions.next_decision().await
        {
            self.on_decision(decision).await?;
        }
        let number = open.session;
        self.sessions.claim_number(number)?;
        let session = match AddSession::new(open) {
            Ok(session) => session,
            Err(refusal) => return self.sessions.refuse(number, refusal),
        };

        let decision = self.admissions.begin(open, &session);
        self.sessions.insert(number, session);
        if let Some(decision) = decision {
            self.on_decision(decision).await?;
        }

        // This refuses the new session only if it is a writer's, and an operator has made the bookie read-only.
        self.dismiss_writers(vec![number])
    }

    async fn on_admission_event(&mut self, event: AdmissionEvent) -> Result<(), Refusal> {
        match event {
            AdmissionEvent::Decided(decision) => self.on_decision(decision).await,
            AdmissionEvent::Rechecked(_, Ok(())) => Ok(()),
            AdmissionEvent::Rechecked(number, Err(refusal)) => {
                self.sessions.refuse(number, refusal)
            }
            AdmissionEvent::SlowLookup => self.on_slow_lookup(),
        }
    }

    /// Submits the requests that have waited for a session's store.
    ///
    /// Refuses the session if it was not admitted, and does nothing if the session was refused meanwhile.
    async fn on_decision(&mut self, (number, destination): Decision) -> Result<(), Refusal> {
        let waiting = self.sessions.take_waiting(number);
        let Some(session) = self.sessions.get_mut(number) else { return Ok(()) };
        let store_number = match destination {
            Ok(destination) => self.admissions.accept(session, destination),
            Err(refusal) => return self.sessions.refuse(number, refusal),
        };

        let is_closed_by_client = session.closed;
        for request in waiting {
            // The request before may have been refused.
            if self.sessions.get(number).is_some() {
                self.sessions.requests.entry(store_number).or_default().push(request);
                self.submit().await?;
            }
        }

        // The session was kept only until its waiting requests were submitted.
        if is_closed_by_client {
            self.sessions.close(number);
        }
        Ok(())
    }

    /// Tells the client that new sessions wait for the metastore. Refuses them if their entries hold up the others.
    fn on_slow_lookup(&mut self) -> Result<(), Refusal> {
        let refusal = Refusal::Unknown("new sessions are waiting for the metastore".to_owned());
        // The notice has the form of a refusal, with a reserved session number.
        self.sessions.refuse(LOOKUP_NOTICE, refusal.clone())?;
        for number in self.sessions.blocking_others() {
            self.sessions.refuse(number, refusal.clone())?;
        }
        Ok(())
    }

    /// Refuses the writers among some sessions if an operator has made the bookie read-only or drains it. So
    /// they replace the bookie without waiting for their next append.
    fn dismiss_writers(&mut self, numbers: Vec<u32>) -> Result<(), Refusal> {
        if !*self.is_read_only_by_operator.borrow() {
            return Ok(());
        }
        for number in numbers {
            if self.sessions.get(number).is_some_and(AddSession::is_writer) {
                self.sessions.refuse(number, Refusal::ReadOnly(BY_OPERATOR.to_owned()))?;
            }
        }
        Ok(())
    }

    async fn submit(&mut self) -> Result<(), Refusal> {
        self.frames = 0;
        self.frame_bytes = 0;
        self.submitter.submit(&mut self.sessions).await
    }

    /// Returns the requests that are to be submitted next.
    #[cfg(test)]
    pub(super) fn requests(&self) -> impl Iterator<Item = &crate::store::AddRequest> {
        self.sessions.requests.values().flatten()
    }
}

fn session_number(frame: &Frame) -> Result<u32, Refusal> {
    decode_session(&frame.body).ok_or_else(|| bad_request("a session number is too short"))
}
