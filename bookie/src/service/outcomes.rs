//! Acknowledges adds to the client, or refuses them.

use std::future::ready;
use std::mem;
use std::pin::pin;

use inkfast_protocol::messages::{Added, Receipt, SessionRefused, kind};
use inkfast_wire::{Error, FrameBatch, FrameSender};
use prost::Message;
use tokio::sync::{mpsc, watch};

use super::Served;
use crate::store::Outcome;

/// The most outcomes that are sent at once.
const OUTCOMES_MAX: usize = 1024;

/// The most outcomes that wait for a client that does not read.
pub(super) const UNREAD_MAX: usize = 1 << 15;

/// Sends the outcomes of adds, and the latest receipt, until the receiving side has ended.
///
/// While the client does not read, the outcomes are kept here in their encoded form: the memory budget that they
/// hold is shared by all clients. Fails if there are too many of them, or if the client does not read in time.
pub(super) async fn send_outcomes(
    mut outcomes: mpsc::UnboundedReceiver<Outcome>,
    mut receipts: watch::Receiver<Receipt>,
    sender: &mut FrameSender,
) -> Served {
    let mut received = Vec::with_capacity(OUTCOMES_MAX);
    // The backlog has the encoded outcomes that arrived while the previous frames were being sent.
    let mut backlog = FrameBatch::default();
    let mut backlog_count = 0;
    loop {
        // We wait only if there is no backlog to send.
        tokio::select! {
            biased;
            Ok(()) = receipts.changed() => {
                backlog.push_copy(kind::RECEIPT, &receipts.borrow_and_update().encode());
            }
            () = ready(()), if backlog_count > 0 => {}
            count = outcomes.recv_many(&mut received, OUTCOMES_MAX) => {
                // Receiving none means that the channel is closed.
                if count == 0 {
                    return Ok(());
                }
            }
        }
        encode_and_free(&mut received, &mut backlog);

        // While these frames are being sent, we keep receiving, so that new outcomes free their budget.
        let frames = mem::take(&mut backlog).take();
        let mut sending = pin!(sender.send_response(frames));
        backlog_count = 0;
        loop {
            tokio::select! {
                biased;
                sent = &mut sending => {
                    sent?;
                    break;
                }
                count @ 1.. = outcomes.recv_many(&mut received, OUTCOMES_MAX) => {
                    backlog_count += count;
                    if backlog_count > UNREAD_MAX {
                        let why = "the client does not read its acknowledgements";
                        return Err(Error::Lost { why: why.to_owned() });
                    }
                    encode_and_free(&mut received, &mut backlog);
                }
            }
        }
    }
}

/// Encodes outcomes, and frees the memory budget that they hold.
fn encode_and_free(received: &mut Vec<Outcome>, frames: &mut FrameBatch) {
    // The sort is stable, so the outcomes of a session stay in order.
    received.sort_by_key(|outcome| outcome.session);
    for outcomes in received.chunk_by(|one, next| one.session == next.session) {
        encode_outcomes(outcomes, frames);
    }
    received.clear();
}

/// Encodes the outcomes of one session, up to the first refusal. One frame acknowledges all entries
/// that the client has sent in a row.
///
/// `sequences` numbers the entries in the order of sending. Outcomes with 0..3 and 3..5 share a frame. One with 7..9
/// needs its own, because a shared frame would acknowledge 5..7 too.
fn encode_outcomes(outcomes: &[Outcome], frames: &mut FrameBatch) {
    let is_in_a_row = |one: &Outcome, next: &Outcome| match (&one.result, &next.result) {
        (Ok(one), Ok(next)) => one.sequences.end == next.sequences.start,
        _ => false,
    };
    for row in outcomes.chunk_by(is_in_a_row) {
        let session = row[0].session;
        match (&row[0].result, &row[row.len() - 1].result) {
            (Ok(first), Ok(last)) => {
                let added = Added { session, first: first.first, last: last.last };
                // If a tail follows the ledger, we tell the writer, which then sends its last add confirmed sooner.
                if last.is_followed {
                    frames.push_copy(kind::ADDED, &added.encode_followed());
                } else {
                    frames.push_copy(kind::ADDED, &added.encode());
                }
            }
            (Err(refusal), _) | (_, Err(refusal)) => {
                let refused = SessionRefused { session, refused: refusal.to_message() };
                return frames.push(kind::SESSION_REFUSED, &refused.encode_to_vec().into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_protocol::{EntryId, Refusal};
    use tokio::sync::Semaphore;

    use super::*;
    use crate::store::Written;

    /// A client may send entries again that the bookie has, behind one that is still on its way to
    /// disk.
    #[test]
    fn an_acknowledgement_covers_no_entry_without_an_outcome() {
        let budget = Arc::new(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        let written = |id: u64| {
            let mut outcome = Outcome::new(3, Err(Refusal::Absent), budget.clone());
            let entry = EntryId::new(id);
            outcome.result = Ok(Written {
                first: entry,
                last: entry,
                sequences: id..id + 1,
                is_followed: false,
            });
            outcome
        };
        let mut frames = FrameBatch::default();
        encode_outcomes(&[written(2), written(3), written(5)], &mut frames);
        let mut expected = FrameBatch::default();
        for (first, last) in [(2, 3), (5, 5)] {
            let added = Added { session: 3, first: EntryId::new(first), last: EntryId::new(last) };
            expected.push_copy(kind::ADDED, &added.encode());
        }
        assert_eq!(frames.take(), expected.take());
    }
}
