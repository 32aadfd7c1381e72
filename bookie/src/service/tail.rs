//! Tailing reads: streams on which the bookie pushes one stripe of a ledger, as its entries are
//! confirmed.

use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{Missing, OpenTail, decode_number, encode_number, kind};
use inkfast_protocol::{EntryId, LedgerId, Refusal};
use inkfast_wire::{Frame, FrameBatch, FrameSender, Stream};
use prost::Message;
use tokio::sync::watch;

use super::read::{LOCATED_MAX, READ_BYTES_MAX, Unsent, push_entries};
use super::{BookieService, Served, bad_request, refuse};
use crate::directories::LedgerStore;
use crate::store::{Progress, ReadOptions, ReadPart, Store};

/// The assumed size of an entry until one was read.
const ENTRY_BYTES_GUESS: u64 = 16 << 10;

/// The state of one tail: one stripe of a ledger, and how far it was pushed.
struct Tail {
    ledger: LedgerId,
    /// The distance between two entries of the stripe.
    stripes: u64,
    /// The next entry to be pushed.
    next: u64,
    /// The last entry to be pushed, if the tail has an end. Everything up to it is confirmed.
    end: Option<u64>,
    /// The last add confirmed that the client knows.
    reported: Option<EntryId>,
    granted_bytes: u64,
    spent_bytes: u64,
    /// The size of the entry that was pushed last.
    entry_bytes: u64,
    options: ReadOptions,
}

impl BookieService {
    /// Pushes entries up to the end of the tail, or until the client ends the stream.
    pub(super) async fn serve_tail(&self, request: &Frame, stream: Stream) -> Served {
        let Stream { mut sender, mut receiver } = stream;
        let mut tail = match Tail::new(request) {
            Ok(tail) => tail,
            Err(refusal) => return refuse(&mut sender, refusal).await,
        };
        let (store, mut progress) = match self.follow(tail.ledger).await {
            Ok(followed) => followed,
            Err(refusal) => return refuse(&mut sender, refusal).await,
        };
        let mut rules = self.access.changes();
        while !tail.has_ended() {
            let now = *progress.borrow_and_update();
            if let Err(refusal) = self.push(&store, &mut tail, now, &mut sender).await? {
                return refuse(&mut sender, refusal).await;
            }
            if tail.has_ended() {
                break;
            }
            tokio::select! {
                changed = progress.changed() => if changed.is_err() {
                    let stopping = Refusal::Unknown("the bookie is shutting down".to_owned());
                    return refuse(&mut sender, stopping).await;
                },
                frame = receiver.next() => match frame? {
                    Some(frame) => if let Err(refusal) = tail.on_credit(&frame) {
                        return refuse(&mut sender, refusal).await;
                    },
                    None => break,
                },
                () = rules.next() => if let Err(refusal) = self.access.check(tail.ledger, &[Right::Read]).await {
                    return refuse(&mut sender, refusal).await;
                },
            }
        }
        sender.finish();
        Ok(())
    }

    async fn follow(
        &self,
        ledger: LedgerId,
    ) -> Result<(LedgerStore, watch::Receiver<Progress>), Refusal> {
        self.access.check(ledger, &[Right::Read]).await?;
        let store = self.directories.assign(ledger).await?;
        let progress = store.follow(ledger).await?;
        Ok((store, progress))
    }

    /// Pushes everything that is due. While some entries are sent, the next ones are read.
    async fn push(
        &self,
        store: &Store,
        tail: &mut Tail,
        progress: Progress,
        sender: &mut FrameSender,
    ) -> Result<Result<(), Refusal>, inkfast_wire::Error> {
        let mut frames = FrameBatch::default();
        tail.report_confirmed(progress, &mut frames);
        let due = tail.due(progress);
        let mut next = self.read_due(store, tail, due, frames).await;
        loop {
            let unsent = match next {
                Ok(unsent) => unsent,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let due = tail.due(progress);
            if due.is_empty() {
                unsent.send(sender).await?;
                return Ok(Ok(()));
            }
            let reading =
                async { Ok(self.read_due(store, tail, due, FrameBatch::default()).await) };
            (next, ()) = tokio::try_join!(reading, unsent.send(sender))?;
        }
    }

    /// Adds the first of the due entries to the frames, as many as are read at once and as the
    /// credit allows.
    async fn read_due(
        &self,
        store: &Store,
        tail: &mut Tail,
        due: Vec<EntryId>,
        mut frames: FrameBatch,
    ) -> Result<Unsent<'_>, Refusal> {
        if due.is_empty() {
            return Ok(Unsent { frames, budget: None });
        }
        let located = store.locate(tail.ledger, due).await?;
        let bytes_max = usize::try_from(tail.read_bytes()).unwrap_or(READ_BYTES_MAX);
        let (next, budget) = self.reserve_read(&mut &located[..], bytes_max).await;
        for ReadPart { count, bytes } in store.read_parts(tail.ledger, &next, tail.options).await {
            if tail.credit() == 0 {
                break;
            }
            let spent_bytes = match bytes {
                Ok(bytes) => {
                    let size = push_entries(&mut frames, count, bytes, tail.options) as u64;
                    tail.entry_bytes = size / u64::from(count);
                    size
                }
                Err(refusal) => {
                    let missing = Missing { entry: tail.next, refused: refusal.to_message() };
                    let body = missing.encode_to_vec().into();
                    frames.push(kind::MISSING, &body);
                    body.len() as u64
                }
            };
            tail.advance(count, spent_bytes);
        }
        Ok(Unsent { frames, budget })
    }
}

impl Tail {
    fn new(request: &Frame) -> Result<Self, Refusal> {
        let request: OpenTail = request.decode().map_err(|error| bad_request(error.to_string()))?;
        let ledger = request.parse()?;
        let OpenTail { from, to, stripes, stripe, credit, accepts_runs, .. } = request;
        let stripes = u64::from(stripes);
        // The first entry of the stripe that is not below `from`.
        let next = from.saturating_add((u64::from(stripe) + stripes - from % stripes) % stripes);
        Ok(Self {
            ledger,
            stripes,
            next,
            end: to,
            reported: None,
            granted_bytes: credit,
            spent_bytes: 0,
            entry_bytes: ENTRY_BYTES_GUESS,
            options: ReadOptions { is_urgent: false, keeps_runs: accepts_runs && stripes == 1 },
        })
    }

    fn on_credit(&mut self, frame: &Frame) -> Result<(), Refusal> {
        if frame.kind != kind::CREDIT {
            return Err(bad_request("a tail stream accepts only credit frames"));
        }
        let bytes =
            decode_number(&frame.body).ok_or_else(|| bad_request("a credit frame is too short"))?;
        self.granted_bytes = self.granted_bytes.saturating_add(bytes);
        Ok(())
    }

    /// Reports the last add confirmed if it is higher than the client knows.
    fn report_confirmed(&mut self, progress: Progress, frames: &mut FrameBatch) {
        if let Some(confirmed) = progress.confirmed
            && self.reported < progress.confirmed
        {
            self.reported = progress.confirmed;
            let body = encode_number(confirmed.get());
            frames.push_copy(kind::CONFIRMED, &body);
        }
    }

    /// Returns the next entries of the stripe that are due, about as many as are read at once.
    ///
    /// If the tail has an end, everything up to it is due. Otherwise a confirmed entry is due only
    /// below the highest one on disk: one above that may still arrive, and must not be reported
    /// missing.
    fn due(&self, progress: Progress) -> Vec<EntryId> {
        let pushable = progress.confirmed.min(progress.durable).map(EntryId::get);
        let last = self.end.or(pushable).filter(|_| self.credit() > 0);
        let Some(last) = last else { return Vec::new() };
        let count = (self.read_bytes() / self.entry_bytes.max(1) + 1).min(LOCATED_MAX as u64);
        let ids = (0..count).map_while(|n| self.next.checked_add(n.checked_mul(self.stripes)?));
        ids.take_while(|id| *id <= last).map(EntryId::new).collect()
    }

    /// Advances after some entries were put into a frame.
    fn advance(&mut self, count: u16, bytes: u64) {
        self.spent_bytes = self.spent_bytes.saturating_add(bytes);
        self.next = self.next.saturating_add(u64::from(count) * self.stripes);
    }

    /// Returns about how many bytes are read at once.
    fn read_bytes(&self) -> u64 {
        self.credit().min(READ_BYTES_MAX as u64)
    }

    const fn credit(&self) -> u64 {
        self.granted_bytes.saturating_sub(self.spent_bytes)
    }

    fn has_ended(&self) -> bool {
        self.end.is_some_and(|end| end < self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_as_many_entries_are_located_as_are_read_at_once() {
        let credit = 2 * READ_BYTES_MAX as u64;
        let open =
            OpenTail { ledger: 7, to: Some(9999), stripes: 1, credit, ..OpenTail::default() };
        let mut tail = Tail::new(&Frame::message(kind::OPEN_TAIL, &open)).unwrap();
        for (entry_bytes, expected) in [(1 << 20, 2), (100 << 10, 11), (100, 4096), (0, 4096)] {
            tail.entry_bytes = entry_bytes;
            assert_eq!(tail.due(Progress::default()).len(), expected, "of {entry_bytes} bytes");
        }
    }
}
