//! Decides whether a ledger's writer is gone, so that a bookie may recover the ledger, which fences that writer.

use futures::future::join_all;
use inkfast::Client;
use inkfast_protocol::messages::FenceStatus;
use inkfast_protocol::{BookieId, LedgerMetadata, LedgerState, Refusal};

/// What is known about the writer of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    /// The writer is connected, or the bookies cannot tell.
    MayBeAlive,
    /// No bookie has a session with the writer, or the writer is already fenced.
    Gone { may_have_entries: bool },
}

/// Asks those bookies of a ledger's last fragment that can observe its writer.
pub(crate) async fn find(
    client: &Client,
    ledger: &LedgerMetadata,
    is_observer: impl Fn(BookieId) -> bool,
) -> Writer {
    let connections = client.bookies().connections();
    let deadline = connections.deadlines().add;
    let ensemble = ledger.last_fragment().ensemble.iter().copied();

    // Nobody is asked about a ledger that is not open, because `judge` then needs no response.
    let observers =
        ensemble.filter(|bookie| ledger.state == LedgerState::Open && is_observer(*bookie));

    let should_fence = false;
    let requests: Vec<_> = observers
        .map(|bookie| connections.status(bookie, ledger.into(), should_fence, deadline))
        .collect();
    judge(ledger, &join_all(requests).await)
}

/// Decides whether a ledger's writer is gone. An error or a timeout is no evidence, so every observer must state that
/// it has no session with the writer.
pub(crate) fn judge(ledger: &LedgerMetadata, responses: &[Result<FenceStatus, Refusal>]) -> Writer {
    if ledger.state != LedgerState::Open {
        // A recovery has begun, so the writer counts as gone. Its sessions say nothing: an idle writer stays connected
        // even after it was fenced.
        return Writer::Gone { may_have_entries: true };
    }
    let has_no_writer =
        |response: &Result<FenceStatus, _>| response.as_ref().is_ok_and(|it| it.has_no_writer);
    if responses.is_empty() || !responses.iter().all(has_no_writer) {
        return Writer::MayBeAlive;
    }

    // Only bookies of the last fragment were asked, so an earlier fragment may have entries that they lack.
    let has_entry = responses.iter().flatten().any(|status| status.last_entry.is_some());
    Writer::Gone { may_have_entries: has_entry || ledger.fragments.len() > 1 }
}
