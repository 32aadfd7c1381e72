//! Reports how far the bookie has each of many ledgers.

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{ENDS_MAX, Ends, GetEnds, LedgerEnd, kind};
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal};
use inkfast_wire::{FRAME_HEADER_BYTES, Frame, Stream};

use super::{BookieService, Served, bad_request, refuse};
use crate::directories::LedgerStore;

/// How many ledgers of a request are read at once.
const READS_MAX: usize = 16;

impl BookieService {
    pub(super) async fn serve_ends(&self, request: &Frame, mut stream: Stream) -> Served {
        let request = request.decode().ok().filter(|it: &GetEnds| it.ledgers.len() <= ENDS_MAX);
        let Some(GetEnds { ledgers }) = request else {
            return refuse(
                &mut stream.sender,
                bad_request(format!("expected at most {ENDS_MAX} ledgers")),
            )
            .await;
        };
        let reads: Vec<_> = ledgers
            .into_iter()
            .filter_map(LedgerId::new)
            .map(|ledger| self.end_of(ledger))
            .collect();
        let ends: Vec<_> = stream::iter(reads).buffer_unordered(READS_MAX).collect().await;
        let ends = Ends { ends: ends.into_iter().flatten().collect() };
        stream.sender.send(&Frame::message(kind::ENDS, &ends)).await?;
        stream.sender.finish();
        Ok(())
    }

    async fn end_of(&self, ledger: LedgerId) -> Result<LedgerEnd, Refusal> {
        let store = self.store_for(ledger, &[Right::Read]).await?;
        let status = store.status(ledger).await?;
        let length = match status.last {
            Some(last) => length_through(&store, ledger, last).await?,
            None => Some(0),
        };
        let [confirmed, stored] =
            [status.last_add_confirmed, status.last].map(|it| EntryId::after(it).get());
        Ok(LedgerEnd { ledger: ledger.get(), confirmed, stored, length })
    }
}

/// Returns the total payload size of a ledger up to and including an entry; none if that is unreadable.
pub(super) async fn length_through(
    store: &LedgerStore,
    ledger: LedgerId,
    entry: EntryId,
) -> Result<Option<u64>, Refusal> {
    let located = store.locate(ledger, vec![entry]).await?;
    let frame = store.read(ledger, located).await.pop().and_then(Result::ok);
    let entry =
        frame.and_then(|it| Entry::decode(Bytes::from(it).slice(FRAME_HEADER_BYTES..)).ok());
    Ok(entry.map(|entry| entry.header().length))
}
