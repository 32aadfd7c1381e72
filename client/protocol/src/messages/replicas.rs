//! The messages that check how complete a bookie's replicas are.

use super::{ReplicaProgress, ReplicaSpan, ReplicaSpans, bad};
use crate::replica::{Progress, Replica, Span};
use crate::{EntryId, LedgerId, LedgerIdentity, Refusal, Replication, WriterId};

impl ReplicaSpans {
    /// Creates the message for a replica of a writer's ledger.
    pub fn new(replica: &Replica, writer: WriterId) -> Self {
        let to_u32 = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let encode_span = |span: &Span| ReplicaSpan {
            first: span.first.get(),
            end: span.end.get(),
            place: to_u32(span.place),
        };
        Self {
            ledger: replica.ledger.get(),
            ensemble_size: to_u32(replica.replication.ensemble()),
            write_quorum: to_u32(replica.replication.write_quorum()),
            spans: replica.spans.iter().map(encode_span).collect(),
            // The writer's id tells this ledger from another one that was created with the same ledger id.
            creation: writer.0.as_bytes().to_vec(),
        }
    }

    /// Returns the ledger and the replica, or a refusal if it is invalid.
    pub fn parse(&self) -> Result<(LedgerIdentity, Replica), Refusal> {
        // The message has no ack quorum, because the entries of a replica do not depend on it.
        let ack_quorum = 1;
        let replication =
            Replication::new(self.ensemble_size as usize, self.write_quorum as usize, ack_quorum)
                .map_err(Refusal::BadRequest)?;

        let mut spans = Vec::new();
        for span in &self.spans {
            let first = EntryId::new(span.first);
            let end = EntryId::new(span.end);
            if span.place >= self.ensemble_size || first > EntryId::MAX || end > EntryId::MAX {
                return Err(bad("replica span out of range"));
            }
            spans.push(Span { first, end, place: span.place as usize });
        }

        let ledger = LedgerIdentity::parse(self.ledger, &self.creation)?;
        Ok((ledger, Replica { ledger: ledger.id, replication, spans }))
    }
}

impl ReplicaProgress {
    /// Creates the message for the progress of a replica.
    pub fn new(ledger: LedgerId, progress: Progress, is_in_limbo: bool, has_writer: bool) -> Self {
        Self {
            ledger: ledger.get(),
            complete_below: progress.complete_below.get(),
            is_missing: progress.is_missing,
            last: progress.last.map(EntryId::get),
            is_in_limbo,
            has_writer: Some(has_writer),
            confirmed_end: None,
        }
    }

    /// Returns the ledger id and the progress, or `None` if they are invalid.
    pub fn parse(&self) -> Option<(LedgerId, Progress)> {
        let ledger = LedgerId::new(self.ledger)?;
        let last = self.last.map(EntryId::new);
        if last.is_some_and(|last| last >= EntryId::MAX) {
            return None;
        }
        let complete_below = EntryId::new(self.complete_below);
        Some((ledger, Progress { complete_below, is_missing: self.is_missing, last }))
    }
}
