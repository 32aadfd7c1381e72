//! Read streams.

use bytes::BytesMut;
use inkfast_protocol::messages::{RUN_COUNT_BYTES, Read, kind};
use inkfast_protocol::{EntryId, LedgerId, Refusal};
use inkfast_wire::{FRAME_HEADER_BYTES, Frame, FrameBatch, FrameReceiver, FrameSender, Stream};
use prost::Message;
use tokio::sync::{SemaphorePermit, mpsc};

use super::{BookieService, Served, UNSENT_BYTES_MAX, bad_request, refuse, send};
use crate::directories::LedgerStore;
use crate::store::{LocatedEntry, ReadOptions, ReadPart, next_read};

/// About how many bytes of entries are read from the disk at once, and then sent.
pub(super) const READ_BYTES_MAX: usize = 1 << 20;
/// About how many entries are located at once.
pub(super) const LOCATED_MAX: usize = 4096;
/// How many reads may be finished while the entries of an earlier one are sent.
const READS_AHEAD_MAX: usize = 1;

/// Frames to be sent, with the memory budget of their entries.
pub(super) struct Unsent<'a> {
    pub(super) frames: FrameBatch,
    pub(super) budget: Option<SemaphorePermit<'a>>,
}

impl Unsent<'_> {
    pub(super) async fn send(self, sender: &mut FrameSender) -> Served {
        let Self { mut frames, budget: _budget } = self;
        send(sender, &mut frames).await
    }
}

/// A request whose entries were looked up.
struct LocatedRead {
    store: LedgerStore,
    entries: Vec<LocatedEntry>,
    options: ReadOptions,
}

impl BookieService {
    /// Answers one request after the other, with the entries in the requested order.
    pub(super) async fn serve_reads(&self, first: Frame, stream: Stream) -> Served {
        let Stream { mut sender, mut receiver } = stream;
        let (ahead, mut unsent) = mpsc::channel::<Unsent<'_>>(READS_AHEAD_MAX);
        let reading = self.read_ahead(first, &mut receiver, ahead);
        let sending = async {
            while let Some(unsent) = unsent.recv().await {
                unsent.send(&mut sender).await?;
            }
            Ok(())
        };
        let (ended, ()) = tokio::try_join!(reading, sending)?;
        match ended {
            Ok(()) => {
                sender.finish();
                Ok(())
            }
            Err(refusal) => refuse(&mut sender, refusal).await,
        }
    }

    /// Reads the requested entries while earlier ones are sent. Ends when the client ends
    /// the stream, or with the refusal of a request.
    async fn read_ahead<'a>(
        &'a self,
        first: Frame,
        receiver: &mut FrameReceiver,
        ahead: mpsc::Sender<Unsent<'a>>,
    ) -> Result<Result<(), Refusal>, inkfast_wire::Error> {
        let mut request = Some(first);
        // Held between requests: the next one is most likely for the same ledger, whose store is
        // then known without a lookup.
        let mut last_store = None;
        while let Some(frame) = request.take() {
            let (ledger, mut read) = match parse(&frame) {
                Ok(parsed) => parsed,
                Err(refusal) => return Ok(Err(refusal)),
            };
            request = extend(&mut read, receiver)?;
            let LocatedRead { store, entries, options } = match self.locate(ledger, read).await {
                Ok(located) => located,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let store = last_store.insert(store);
            let mut entries = &entries[..];
            while !entries.is_empty() {
                // The sending side ends before this one only with an error, which ends both.
                let Ok(slot) = ahead.reserve().await else { return Ok(Ok(())) };
                let (next, budget) = self.reserve_read(&mut entries, READ_BYTES_MAX).await;
                let parts = store.read_parts(ledger, &next, options).await;
                slot.send(Unsent { frames: respond(parts, options), budget });
            }
            if request.is_none() {
                request = receiver.next().await?;
            }
        }
        Ok(Ok(()))
    }

    async fn locate(&self, ledger: LedgerId, request: Read) -> Result<LocatedRead, Refusal> {
        let store = self.store_to_read(ledger, request.fence).await?;
        let entries = request.entries.into_iter().map(EntryId::new).collect();
        let entries = store.locate(ledger, entries).await?;
        // Only a recovery fences a ledger with its reads.
        let options = ReadOptions { is_urgent: request.fence, keeps_runs: request.accepts_runs };
        Ok(LocatedRead { store, entries, options })
    }

    /// Takes the entries of the next read, once the connection has memory budget for them. Hold the permit until
    /// they are sent.
    pub(super) async fn reserve_read(
        &self,
        entries: &mut &[LocatedEntry],
        bytes_max: usize,
    ) -> (Vec<LocatedEntry>, Option<SemaphorePermit<'_>>) {
        let (count, bytes) = next_read(entries, bytes_max);
        let next = entries.split_off(..count).unwrap_or_default().to_vec();
        let bytes = u32::try_from(bytes.min(UNSENT_BYTES_MAX)).unwrap_or(u32::MAX);
        // It fails only if the semaphore is closed, which it never is.
        (next, self.unsent.acquire_many(bytes).await.ok())
    }
}

fn parse(request: &Frame) -> Result<(LedgerId, Read), Refusal> {
    if request.kind != kind::READ {
        return Err(bad_request("a read stream accepts only read requests"));
    }
    let request: Read = request.decode().map_err(|error| bad_request(error.to_string()))?;
    Ok((request.parse()?, request))
}

/// Adds the entries of the like requests that have arrived behind one, so that a run which spans two of them is sent
/// once. Returns the frame after them, if it was taken.
fn extend(
    read: &mut Read,
    receiver: &mut FrameReceiver,
) -> Result<Option<Frame>, inkfast_wire::Error> {
    let options = |read: &Read| (read.ledger, read.fence, read.accepts_runs);
    while read.entries.len() < LOCATED_MAX
        && let Some(frame) = receiver.next_buffered()?
    {
        match parse(&frame) {
            Ok((_, next)) if options(&next) == options(read) => read.entries.extend(next.entries),
            _ => return Ok(Some(frame)),
        }
    }
    Ok(None)
}

fn respond(parts: Vec<ReadPart>, options: ReadOptions) -> FrameBatch {
    let mut frames = FrameBatch::default();
    for ReadPart { count, bytes } in parts {
        match bytes {
            Ok(bytes) => _ = push_entries(&mut frames, count, bytes, options),
            Err(refusal) => {
                frames.push(kind::REFUSED, &refusal.to_message().encode_to_vec().into());
            }
        }
    }
    frames
}

/// Adds the frame of a [`ReadPart`], and returns the size of its entry or run.
pub(super) fn push_entries(
    frames: &mut FrameBatch,
    count: u16,
    mut bytes: BytesMut,
    options: ReadOptions,
) -> usize {
    let size = bytes.len() - options.headroom();
    if options.keeps_runs {
        bytes[FRAME_HEADER_BYTES..][..RUN_COUNT_BYTES].copy_from_slice(&count.to_le_bytes());
    }
    frames.push_in_place(if options.keeps_runs { kind::RUN } else { kind::ENTRY }, bytes);
    size
}
