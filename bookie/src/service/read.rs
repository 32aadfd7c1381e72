//! Recovery streams, on which a client asks for entries by their ids.

use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{Read, kind};
use inkfast_protocol::{EntryId, LedgerIdentity, Refusal};
use inkfast_wire::{Frame, FrameBatch, FrameReceiver, Stream};
use prost::Message;

use super::outbox::{self, Ended, Outbox, ReadSource, push_entries};
use super::{BookieService, Served, bad_request, decode};
use crate::directories::LedgerStore;
use crate::store::{LocatedRun, ReadOptions, ReadPart, into_runs};

/// About how many entries are located at once.
const LOCATED_MAX: usize = 4096;

/// A request whose entries were looked up.
struct LocatedRead {
    store: LedgerStore,
    runs: Vec<LocatedRun>,
    options: ReadOptions,
}

impl BookieService {
    /// Answers one request after the other, with the entries in the requested order.
    pub(super) async fn serve_reads(&self, first: Frame, stream: Stream) -> Served {
        let Stream { sender, receiver } = stream;
        outbox::serve(&self.reads, sender, |outbox| self.read_all(first, receiver, outbox)).await
    }

    /// Reads the requested entries until the client ends the stream, or a request is refused.
    ///
    /// A refusal is returned as `Ok(Err(..))`, to be sent to the client. The outer error is that of the connection.
    async fn read_all(
        &self,
        first_request: Frame,
        mut receiver: FrameReceiver,
        outbox: Outbox<'_>,
    ) -> Ended {
        let mut next_request = Some(first_request);
        // We hold the store between requests. The next request is most likely for the same ledger, and then needs no
        // lookup.
        let mut last_store = None;
        while let Some(frame) = next_request.take() {
            let (ledger, mut read) = match parse(&frame) {
                Ok(parsed) => parsed,
                Err(refusal) => return Ok(Err(refusal)),
            };
            next_request = merge_buffered(&mut read, &mut receiver)?;
            let LocatedRead { store, runs, options } = match self.locate(ledger, read).await {
                Ok(located) => located,
                Err(refusal) => return Ok(Err(refusal)),
            };

            let store = &*last_store.insert(store);
            let source = ReadSource { store, ledger: ledger.id, options };
            let mut unread = &runs[..];
            while !unread.is_empty() {
                let encode_part = |part, frames: &mut _| encode(part, frames, options);
                outbox.read(source, &mut unread, FrameBatch::default(), encode_part).await;
            }

            // The merge may have received the next request already. If not, we wait for it.
            if next_request.is_none() {
                next_request = receiver.next().await?;
            }
        }
        Ok(Ok(()))
    }

    /// Checks the permission for a read, fences the ledger if the read asks for that, and looks up its entries.
    async fn locate(&self, ledger: LedgerIdentity, request: Read) -> Result<LocatedRead, Refusal> {
        // A fence stops the ledger's writer, so it needs the permission to write.
        let store = if request.fence {
            self.fenced_store(ledger, &[Right::Write]).await?
        } else {
            self.store_for(ledger, &[Right::Read]).await?
        };

        let entries = request.entries.into_iter().map(EntryId::new).collect();
        let runs = into_runs(store.locate(ledger.id, entries).await?);
        // A read that fences comes from a recovery. A takeover may be waiting for it, so it is urgent.
        let options = ReadOptions {
            is_urgent: request.fence,
            keeps_runs: request.accepts_runs,
            is_filtered: false,
        };
        Ok(LocatedRead { store, runs, options })
    }
}

fn parse(request: &Frame) -> Result<(LedgerIdentity, Read), Refusal> {
    if request.kind != kind::READ {
        return Err(bad_request("a recovery stream accepts only read requests"));
    }
    let request: Read = decode(request)?;
    Ok((request.parse()?, request))
}

/// Merges the requests that have already arrived for the same ledger and options into `read`, so that a run which spans
/// two requests is sent only once. Returns the first frame that was received but not merged.
fn merge_buffered(
    read: &mut Read,
    receiver: &mut FrameReceiver,
) -> Result<Option<Frame>, inkfast_wire::Error> {
    let can_merge = |one: &Read, next: &Read| {
        one.ledger == next.ledger
            && one.fence == next.fence
            && one.accepts_runs == next.accepts_runs
            && one.creation == next.creation
    };

    while read.entries.len() < LOCATED_MAX
        && let Some(frame) = receiver.next_buffered()?
    {
        match parse(&frame) {
            Ok((_, next)) if can_merge(read, &next) => read.entries.extend(next.entries),
            // This includes an invalid request, which the caller refuses when its turn comes.
            _ => return Ok(Some(frame)),
        }
    }
    Ok(None)
}

fn encode(ReadPart { count, bytes }: ReadPart, frames: &mut FrameBatch, options: ReadOptions) {
    match bytes {
        Ok(bytes) => {
            push_entries(frames, count, bytes, options);
        }
        Err(refusal) => frames.push(kind::REFUSED, &refusal.to_message().encode_to_vec().into()),
    }
}
