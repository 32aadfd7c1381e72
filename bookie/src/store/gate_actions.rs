//! Executes the decisions of the ledgers' gates: records go to the journal, and responses to the
//! callers.
//!
//! A ledger's *gate* is the state machine that decides on its adds, fences and deletion.

use std::collections::VecDeque;

use inkfast_protocol::gate::{GateAction, RequestId, Response};
use inkfast_protocol::{EntryId, LedgerId, Refusal};
use tokio::sync::oneshot;

use super::commands::{BudgetPermit, Outcome, Outcomes, Written};
use super::ledgers::Ledger;
use super::pending_write::PendingWrite;
use crate::journal::{Append, Appender};
use crate::record;

/// Takes all actions of a ledger's gate, and carries them out.
pub(super) fn carry_out(
    id: LedgerId,
    ledger: &mut Ledger,
    journal: &Appender<PendingWrite>,
    requests: &mut PendingRequests,
) {
    while let Some(action) = ledger.next_action() {
        match action {
            GateAction::Write(record) => {
                let (kind, payloads) = record::encode(id, &record);
                // The journal returns the token once the record is durable, and the gate is then told.
                journal.push(Append { kind, payloads, token: PendingWrite::Record(id, record) });
            }
            GateAction::Response(request, response) => {
                if let Some(reply) = requests.remove(request) {
                    reply.send(response);
                }
            }
        }
    }
}

/// Where the answer to a request goes.
pub(super) enum Reply {
    Add { session: u32, written: Written, outcomes: Outcomes, budget: BudgetPermit },
    Fence(oneshot::Sender<Result<Option<EntryId>, Refusal>>),
    Delete(oneshot::Sender<Result<(), Refusal>>),
}

impl Reply {
    /// Sends the gate's response to the caller. A failed send is ignored: it means that the caller has given up.
    pub(super) fn send(self, response: Response) {
        match self {
            Self::Add { session, written, outcomes, budget } => {
                let result = response.into_result().map(|()| written);
                let _ = outcomes.send(Outcome::new(session, result, budget));
            }
            Self::Fence(reply) => {
                let _ = reply.send(match response {
                    Response::Fenced { last_add_confirmed } => Ok(last_add_confirmed),
                    Response::Refused(refusal) => Err(refusal),
                    _ => Err(Refusal::Unknown("the request was not a fence".to_owned())),
                });
            }
            Self::Delete(reply) => {
                let _ = reply.send(response.into_result());
            }
        }
    }
}

/// The requests that gates have not answered yet, by id.
///
/// All of them wait for the same journal, which completes its writes in order. So they are answered
/// nearly in the order of their ids, and a queue serves as the map.
#[derive(Default)]
pub(super) struct PendingRequests {
    /// The id of the first request in the queue.
    first: RequestId,
    /// None for a request that was answered before an earlier one.
    replies: VecDeque<Option<Reply>>,
}

impl PendingRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Adds a request, and returns its id.
    pub(super) fn add(&mut self, reply: Reply) -> RequestId {
        self.replies.push_back(Some(reply));
        self.first + self.replies.len() as u64 - 1
    }

    fn remove(&mut self, request: RequestId) -> Option<Reply> {
        let position = usize::try_from(request.checked_sub(self.first)?).ok()?;
        let reply = self.replies.get_mut(position)?.take();
        while self.replies.pop_front_if(|first| first.is_none()).is_some() {
            self.first += 1;
        }
        reply
    }
}
