//! Range reads: push streams with a last entry. The client knows that all their entries are confirmed, so the bookie need
//! not watch the ledger.

use inkfast_catalog::access::Right;
use inkfast_protocol::EntryId;
use inkfast_wire::FrameReceiver;

use super::PushStream;
use crate::service::BookieService;
use crate::service::outbox::{Ended, Outbox};

impl BookieService {
    /// Pushes the entries up to `last`, as the client grants credit for them.
    pub(super) async fn push_range(
        &self,
        mut stream: PushStream,
        last: EntryId,
        mut receiver: FrameReceiver,
        outbox: Outbox<'_>,
    ) -> Ended {
        let mut acl_changes = self.access.changes();
        let store = match self.store_for(stream.ledger, &[Right::Read]).await {
            Ok(store) => store,
            Err(refusal) => return Ok(Err(refusal)),
        };

        loop {
            let frames = stream.first_frames();
            let pushed = stream.push(&store, frames, Some(last), &outbox).await;
            if pushed.is_err() || stream.next > last.get() {
                return Ok(pushed);
            }

            let wakeup = tokio::select! {
                frame = receiver.next() => match frame? {
                    Some(frame) => stream.on_credit(&frame),
                    // The client grants no more credit.
                    None => return Ok(Ok(())),
                },
                () = acl_changes.next() => self.access.check(stream.ledger.id, &[Right::Read]).await,
            };
            if wakeup.is_err() {
                return Ok(wakeup);
            }
        }
    }
}
