//! Reading a ledger.
//!
//! A [`LedgerReader`] tracks the ledger's metadata and its last add confirmed. There are two ways to get
//! entries: a [`range`] read requests confirmed entries from the bookies in turn, and a [`tail`] has the
//! bookies push entries as they are written. [`open_end`] finds where a read of an open ledger ends.

pub use open_end::ReadEnd;
pub(crate) use open_end::{EndSearch, advice_on_doubt};
pub use reader::LedgerReader;

mod delivery;
mod open_end;
mod range;
mod reader;
mod retries;
mod stripe;
mod tail;
mod witness;
