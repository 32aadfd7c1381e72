//! The types of ledgers: their options, writers, readers, entries and metadata.
//!
//! [`Client::create_ledger`](crate::Client::create_ledger) returns a [`LedgerWriter`], and
//! [`Client::open_ledger`](crate::Client::open_ledger) a [`LedgerReader`].

pub use inkfast_protocol::reader::UnreadableEntry;
pub use inkfast_protocol::recovery::RecoveryError;
pub use inkfast_protocol::{
    BookieId, Entry, EntryHeader, EntryId, Fragment, LedgerId, LedgerMetadata, LedgerState, Refusal,
};
pub use uuid::Uuid;

pub use create_options::CreateOptions;
pub use read::LedgerReader;
pub use write::{EntryAppend, LedgerWriter};

mod create_options;
pub(crate) mod read;
pub(crate) mod recover;
pub(crate) mod write;
