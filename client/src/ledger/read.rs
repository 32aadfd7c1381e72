//! Reading a ledger.
//!
//! A [`LedgerReader`] tracks the ledger's metadata and its last add confirmed. There are three ways to get entries: a
//! [`short`] read asks for a few confirmed ones at once, a [`range`] read requests any number of them from the bookies in
//! turn, and a [`tail`] has the bookies push entries as they are written. [`open_end`] finds where a read of an open
//! ledger ends. All of them follow the protocol's [policy](inkfast_protocol::policy), and only a range read reports an
//! entry as unreadable.
//!
//! # The path of a read
//! 1. [`LedgerReader::read`] tries a short read, on the caller's task. The protocol's `plan_short_read` chooses the
//!    replicas, and each request joins the client's lasting stream to its bookie (`bookies/short_stream.rs`).
//! 2. The bookie takes the requests that arrive together as a batch (`service/short_reads.rs`). One lookup in memory
//!    checks the ledger of each, and locates its entries (`store/short_reads.rs`).
//! 3. It reads what is in memory on the same thread, and responds. One other thread waits for all that the disk must
//!    fetch (`journal/reader/resident.rs`). Of a run that was read before, it needs only a part (`store/outlines.rs`).
//! 4. The stream's task verifies the entries, and wakes the caller.
//!
//! If the entries are many, or a bookie declines or is late, a range read begins instead:
//! 1. Its task drives the protocol's `Reader`, which divides the range into requests, and knows all about refusals.
//! 2. Each request has a task and a stream, with the timers that hedge it or give it up (`bookies/range_stream.rs`).
//! 3. The bookie locates, reads and sends the entries in turns (`service/push.rs`).
//! 4. The task puts them in order, and [`delivery`] hands them to the caller.

pub use open_end::ReadEnd;
pub(crate) use open_end::{EndSearch, advice_on_doubt};
pub use reader::LedgerReader;

mod delivery;
mod open_end;
mod range;
mod reader;
mod retries;
mod short;
mod stripe;
mod tail;
mod witness;
