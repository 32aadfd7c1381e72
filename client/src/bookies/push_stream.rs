//! A stream on which one bookie pushes one stripe of a ledger to a tail.

use bytes::Bytes;
use inkfast_protocol::messages::{
    Missing, OpenPush, Subscription, decode_number, decode_run, encode_number, kind,
};
use inkfast_protocol::tail::StreamId;
use inkfast_protocol::{BookieId, EntryId, LedgerId, Refusal, Run, RunSlice, Stripes};
use inkfast_wire::{Frame, FrameReceiver, FrameSender};
use tokio::sync::{mpsc, watch};
use tokio::time::Duration;

use super::congestion::CongestionDetector;
use super::connections::{Connections, refusal, unreachable};
use super::recovery_stream::slice_of;

/// The parameters of a stream.
pub(crate) struct PushStream {
    pub(crate) id: StreamId,
    pub(crate) bookie: BookieId,
    /// The request. Its credit is filled in when the stream opens.
    pub(crate) request: OpenPush,
}

/// Events of one stream, in their order.
pub(crate) struct PushEvents {
    pub(crate) stream: StreamId,
    pub(crate) events: Vec<PushEvent>,
}

pub(crate) enum PushEvent {
    /// The stripe's next entries. Their checksum holds.
    Entries(RunSlice),
    /// Every entry up to this one is confirmed.
    Confirmed(EntryId),
    /// The bookie has no intact replica of the stripe's next entry.
    Missing(EntryId, Refusal),
    /// The stripe's next entries wait for a disk that is completing other reads.
    Busy,
    /// Something has arrived that completes no entry, such as a part of a frame.
    Partial,
    /// The stream has failed. It is the last event.
    Ended(Refusal),
}

/// Returns how often a busy bookie must send a notice, so that it is never silent for as long as `silence`.
pub(crate) fn notice_interval_ms(silence: Duration) -> u32 {
    u32::try_from(silence.as_millis() / 3).unwrap_or(u32::MAX).max(1)
}

/// Follows a stripe until the stream fails, or until the sender of `granted` is dropped. `granted` is the total number
/// of bytes of entries that the bookie may push.
pub(crate) async fn run(
    connections: Connections,
    stream: PushStream,
    granted: watch::Receiver<u64>,
    events: mpsc::Sender<PushEvents>,
) {
    let id = stream.id;
    if let Err(refusal) = follow(&connections, stream, granted, &events).await {
        // Sending fails only if the tail has ended, and then nobody needs the event.
        let _ =
            events.send(PushEvents { stream: id, events: vec![PushEvent::Ended(refusal)] }).await;
    }
}

/// Opens the stream, forwards its events to the tail, and sends new credit to the bookie. Returns `Ok` if the tail has
/// left the stream or already has the `Ended` event. The caller reports an error as that event.
async fn follow(
    connections: &Connections,
    PushStream { id, bookie, mut request }: PushStream,
    mut granted: watch::Receiver<u64>,
    events: &mpsc::Sender<PushEvents>,
) -> Result<(), Refusal> {
    let deadline = connections.deadlines().read;
    let opening = connections.open_reads(bookie, request.ledger);
    let opened = connections.within(deadline, opening).await?;
    let mut sender = opened.sender;
    let mut receiver = opened.receiver;
    request.credit = *granted.borrow_and_update();
    let open = Frame::message(kind::OPEN_PUSH, &request);
    connections.within(deadline, async { sender.send(&open).await.map_err(unreachable) }).await?;
    let mut sent_credit = request.credit;
    let mut stripe = StripeDecoder::new(&request)?;
    let mut congestion = CongestionDetector::new(connections, bookie);
    loop {
        tokio::select! {
            is_open = receiver.receive() => {
                if !is_open.map_err(unreachable)? {
                    return Err(Refusal::Unknown("the bookie closed the push stream".to_owned()));
                }
                let decoded = stripe.decode_buffered(&mut receiver);
                let has_ended = matches!(decoded.last(), Some(PushEvent::Ended(_)));
                let sent = events.send(PushEvents { stream: id, events: decoded }).await;
                if sent.is_err() || has_ended {
                    return Ok(());
                }
                congestion.on_received(&receiver);
            }
            more = granted.changed() => {
                if more.is_err() {
                    return Ok(());
                }
                let credit = *granted.borrow_and_update();
                let sending = send_credit(&mut sender, credit - sent_credit);
                connections.within(deadline, sending).await?;
                sent_credit = credit;
            }
        }
    }
}

async fn send_credit(sender: &mut FrameSender, bytes: u64) -> Result<(), Refusal> {
    let body = encode_number(bytes).to_vec().into();
    sender.send(&Frame { kind: kind::CREDIT, body }).await.map_err(unreachable)
}

/// Decodes the frames of some stripes, whose entries must come in order and without a gap.
pub(super) struct StripeDecoder {
    ledger: LedgerId,
    next: u64,
    /// What the bookie pushes.
    stripes: Stripes,
    /// What it pushes once it says that it applies the filter.
    filter: Option<Stripes>,
}

impl StripeDecoder {
    pub(super) fn new(request: &OpenPush) -> Result<Self, Refusal> {
        let Subscription { ledger, stripe, filter } = request.parse()?;
        Ok(Self { ledger: ledger.id, next: request.from, stripes: stripe, filter })
    }

    /// Decodes the frames that one call of `receive` has completed. An error becomes a final `Ended` event.
    fn decode_buffered(&mut self, receiver: &mut FrameReceiver) -> Vec<PushEvent> {
        let mut events = Vec::new();
        while let Some(frame) = receiver.next_buffered().transpose() {
            match frame.map_err(unreachable).and_then(|frame| self.decode(&frame)) {
                Ok(event) => events.push(event),
                Err(refusal) => {
                    events.push(PushEvent::Ended(refusal));
                    break;
                }
            }
        }
        if events.is_empty() {
            events.push(PushEvent::Partial);
        }
        events
    }

    /// Converts a frame to an event, and advances past the entries that it covers. An error ends the stream.
    pub(super) fn decode(&mut self, frame: &Frame) -> Result<PushEvent, Refusal> {
        match frame.kind {
            kind::ENTRY => Ok(self.decode_entries(1, frame.body.clone())),
            kind::RUN => {
                let (entry_count, run) = decode_run(&frame.body).ok_or_else(|| refusal(frame))?;
                Ok(self.decode_entries(entry_count as u64, run))
            }
            kind::CONFIRMED => match decode_number(&frame.body).map(EntryId::new) {
                Some(confirmed) if confirmed <= EntryId::MAX => Ok(PushEvent::Confirmed(confirmed)),
                _ => Err(Refusal::Corrupt("the last add confirmed is out of range".to_owned())),
            },
            kind::BUSY => Ok(PushEvent::Busy),
            kind::FILTERED => {
                self.stripes = self.filter.take().ok_or_else(|| refusal(frame))?;
                Ok(PushEvent::Partial)
            }
            kind::MISSING => {
                let Missing { entry, refused } = frame.decode().map_err(unreachable)?;
                self.advance_past(EntryId::new(entry))?;
                Ok(PushEvent::Missing(EntryId::new(entry), Refusal::from_message(refused)))
            }
            // The frame is the bookie's refusal of the stream, or is of an unexpected kind.
            _ => Err(refusal(frame)),
        }
    }

    /// Takes the stripe's next entries from a run. If the run lacks them, the first entry is reported as corrupt.
    fn decode_entries(&mut self, count: u64, run: Bytes) -> PushEvent {
        let first = EntryId::new(self.next);
        let end = EntryId::new(self.next.saturating_add(count));
        self.next = self.stripes.first_from(end.get());
        match slice_of(&Run::decode(run), self.ledger, first..end) {
            Ok(entries) => PushEvent::Entries(entries),
            Err(refusal) => PushEvent::Missing(first, refusal),
        }
    }

    /// Makes sure that an entry is the next of the stripe, and moves on.
    fn advance_past(&mut self, entry: EntryId) -> Result<(), Refusal> {
        if entry.get() != self.next {
            let why = format!("pushed entry {entry} instead of entry {}", self.next);
            return Err(Refusal::Unknown(why));
        }
        self.next = self.stripes.first_from(self.next.saturating_add(1));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::{Entry, EntryHeader};

    use super::*;

    fn entry_bytes(ledger: u64, entry: u64) -> Vec<u8> {
        let header = EntryHeader {
            ledger: LedgerId::new(ledger).unwrap(),
            entry: EntryId::new(entry),
            last_add_confirmed: None,
            length: 0,
            written_at_ms: 0,
        };
        Entry::encode(header, b"payload").encoded().to_vec()
    }

    #[test]
    fn a_copy_that_is_corrupt_or_is_another_entry_is_missing() {
        let request = OpenPush {
            ledger: 7,
            creation: vec![1; 16],
            from: 2,
            stripes: 3,
            stripe: 2,
            ..OpenPush::default()
        };
        let mut corrupt = entry_bytes(7, 5);
        corrupt[30] ^= 1;
        let too_short = [&[2, 0], &entry_bytes(7, 5)[..]].concat();
        let wrong = [corrupt, entry_bytes(8, 5), entry_bytes(7, 2)].map(|it| (kind::ENTRY, it));
        for (kind, body) in wrong.into_iter().chain([(kind::RUN, too_short)]) {
            let mut stripe = StripeDecoder::new(&request).unwrap();
            let first = stripe.decode(&Frame { kind: kind::ENTRY, body: entry_bytes(7, 2).into() });
            assert!(matches!(first, Ok(PushEvent::Entries(_))));
            let event = stripe.decode(&Frame { kind, body: body.into() });
            let Ok(PushEvent::Missing(entry, refusal)) = event else { panic!("a wrong event") };
            assert_eq!(entry, EntryId::new(5));
            assert!(matches!(refusal, Refusal::Corrupt(_)), "{refusal}");
        }
    }
}
