//! Tails: push streams without a last entry, which follow a ledger as its entries are confirmed.

use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{encode_number, kind};
use inkfast_protocol::{LedgerIdentity, Refusal};
use inkfast_wire::{FrameReceiver, expect_burst};
use tokio::sync::watch;

use super::PushStream;
use crate::directories::LedgerStore;
use crate::service::BookieService;
use crate::service::outbox::{Ended, Outbox};
use crate::store::Progress;

impl BookieService {
    /// Pushes what is confirmed, and again after each change of the ledger's progress, the credit or the ACLs, until the
    /// client ends the stream or is refused.
    pub(super) async fn push_tail(
        &self,
        mut stream: PushStream,
        mut receiver: FrameReceiver,
        outbox: Outbox<'_>,
    ) -> Ended {
        let mut acl_changes = self.access.changes();
        let (store, mut progress) = match self.follow(stream.ledger).await {
            Ok(followed) => followed,
            Err(refusal) => return Ok(Err(refusal)),
        };

        // This is the last add confirmed that the client knows.
        let mut reported = None;
        loop {
            let Progress { confirmed, durable, writer } = *progress.borrow_and_update();
            // Another writer means another ledger with the same id. We check that on every push, because the bookie may
            // learn the writer only after the tail was opened, with the first entry.
            if let Err(refusal) = stream.ledger.check(writer) {
                return Ok(Err(refusal));
            }

            let mut frames = stream.first_frames();
            let has_new_confirmed = reported < confirmed;
            if has_new_confirmed && let Some(entry) = confirmed {
                reported = confirmed;
                frames.push_copy(kind::CONFIRMED, &encode_number(entry.get()));
            }
            // A confirmed entry above the highest one on disk may still arrive, and must not be reported missing.
            let last = confirmed.min(durable);
            let next_before = stream.next;
            let pushed = stream.push(&store, frames, last, &outbox).await;
            if pushed.is_err() {
                return Ok(pushed);
            }

            // One batch of the journal wakes the tails of many ledgers, so more frames are likely to follow ours. We
            // announce this burst, which makes the connection yield once and send the frames together. The announcement
            // applies to our frames, because this task sends them before it yields.
            if has_new_confirmed || stream.next != next_before {
                expect_burst();
            }

            let wakeup = tokio::select! {
                changed = progress.changed() => {
                    changed.map_err(|_| Refusal::Unknown("the bookie is shutting down".to_owned()))
                }
                frame = receiver.next() => match frame? {
                    Some(frame) => stream.on_credit(&frame),
                    // The client has ended the stream.
                    None => return Ok(Ok(())),
                },
                () = acl_changes.next() => self.access.check(stream.ledger.id, &[Right::Read]).await,
            };
            if wakeup.is_err() {
                return Ok(wakeup);
            }
        }
    }

    /// Returns the store of a ledger, and the ledger's progress.
    async fn follow(
        &self,
        ledger: LedgerIdentity,
    ) -> Result<(LedgerStore, watch::Receiver<Progress>), Refusal> {
        self.access.check(ledger.id, &[Right::Read]).await?;
        // The ledger's first entry may not have arrived yet. `assign` then chooses the store that will get it.
        let store = self.directories.assign(ledger).await?;
        let progress = store.follow(ledger.id).await?;
        Ok((store, progress))
    }
}
