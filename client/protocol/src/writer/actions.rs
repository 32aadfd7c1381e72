//! The writer's actions and errors.

#[cfg(doc)]
use super::Writer;
use crate::{
    BookieId, EntryId, LedgerMetadata, MetadataVersion, PAYLOAD_BYTES_MAX, Places, Refusal, Run,
};

/// An action that the writer's caller must execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WriterAction {
    /// Send entries to the bookies at the given places: to each those of [its stripes](crate::Stripes::of_place). Each
    /// bookie must receive its entries in action order. Report its response with the place's current [tenure](Writer::tenure).
    Send {
        /// The entries.
        run: Run,
        /// The places in the ensemble.
        places: Places,
    },
    /// Send the last add confirmed to the bookies at the given places, after any entries already sent to them.
    SendConfirmed {
        /// The last add confirmed.
        confirmed: EntryId,
        /// The places in the ensemble.
        places: Places,
    },
    /// Report all entries up to and including this one as confirmed.
    Confirm(EntryId),
    /// Report all unconfirmed appends as failed. Later appends fail as well.
    Fail(WriteError),
    /// The ledger is no longer writable, for the given reason. Supply a successor with
    /// [`Writer::continue_in`]; the unconfirmed entries wait for it.
    NeedLedger(WriteError),
    /// Choose bookies for the [vacant places](Writer::vacant_places), and call [`Writer::on_chosen`] as soon as
    /// any are available.
    ChooseBookies,
    /// Read the ledger's metadata, and call [`Writer::on_metadata`].
    ReadMetadata,
    /// Replace the metadata if it still has this version, and call [`Writer::on_cas`].
    Cas {
        /// The version to replace.
        version: MetadataVersion,
        /// The new metadata.
        metadata: LedgerMetadata,
    },
    /// The ledger is closed. This is the last action.
    Closed {
        /// The ledger's last entry.
        last: Option<EntryId>,
    },
    /// The writer could not close the ledger. This is the last action, unless the close is
    /// [resumed](Writer::resume_close).
    NotClosed(WriteError),
}

/// An error from appending to or closing a ledger.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum WriteError {
    /// Another client is recovering the ledger, or has closed or deleted it.
    #[error("fenced: another client has taken over the ledger")]
    Fenced,
    /// Too few bookies were writable for too long, and no replacements were found.
    #[error("not enough bookies: {}", list(.0))]
    NotEnoughBookies(Vec<(BookieId, Refusal)>),
    /// Too few bookies were writable for too long, and they could not be replaced because the metastore did not
    /// respond.
    #[error("cannot replace failed bookies because the metastore did not respond: {}", list(.0))]
    MetastoreUnavailable(Vec<(BookieId, Refusal)>),
    /// The metastore did not respond to the close, so the ledger may be closed or still open. A recovery
    /// resolves this.
    #[error("the metastore did not respond, so the ledger may be closed or still open")]
    CloseUnknown,
    /// The metastore will never accept the ledger's metadata, for example because it is too large.
    #[error("{0}")]
    InvalidMetadata(String),
    /// The writer was closed.
    #[error("the writer is closed")]
    Closed,
    /// The payload is longer than [`PAYLOAD_BYTES_MAX`]. Smaller entries can still be appended.
    #[error("the entry is too large: {0} bytes, limit {PAYLOAD_BYTES_MAX}")]
    TooLarge(usize),
}

/// The outcome of a compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CasOutcome {
    /// The metadata was replaced, and now has this version.
    Won(MetadataVersion),
    /// The version did not match, so this request changed nothing.
    Lost,
    /// There was no response. The update may have been applied, or may be applied later.
    Unknown,
}

/// Formats the refusals of several bookies.
pub(crate) fn list(refusals: &[(BookieId, Refusal)]) -> String {
    if refusals.is_empty() {
        return "timed out waiting for bookies".to_owned();
    }
    let refusals = refusals.iter().map(|(bookie, refusal)| format!("bookie {bookie}: {refusal}"));
    refusals.collect::<Vec<_>>().join("; ")
}
