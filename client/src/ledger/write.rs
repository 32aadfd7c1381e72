//! Writing a ledger.
//!
//! # The path of one append
//! 1. [`LedgerWriter::append`] waits for its turn and for space in the in-flight budget.
//! 2. The caller locks the [`driver`], whose state machine numbers the entry and *stages* it. Staged entries are
//!    encoded together, so that small ones share a header.
//! 3. The staged entries go into the writer's send queue. With fewer than four entries in flight, the caller puts them
//!    there itself. Otherwise it wakes the writer's timer task, which first lets the other ready tasks append.
//! 4. The send queue marks the add sessions of the write set as ready. Each bookie has an add stream, shared by
//!    many ledgers, whose task collects the entries of all ready sessions. It sends them as far as the stream's send
//!    window permits.
//! 5. The same task receives the acknowledgements and passes them to the driver. Once an ack quorum has the
//!    entry and every earlier one, the [`PendingAppend`] is woken.
//!
//! So a single append passes only one task on its way to the network, the stream's. The entries of a busy writer pass
//! the timer task too, and share its wake-up. The driver is a value behind a mutex rather than a task, because a task
//! would cost one more wake-up for each entry and another for its acknowledgement.
//!
//! # The path of an ensemble change
//! 1. An add stream ends the session of a bookie that refuses an entry or misses its deadline, and
//!    `driver/sessions.rs` passes that to the protocol's writer. The place is then vacant. Entries are still confirmed
//!    if the other bookies form their ack quorum.
//! 2. On the timer task, `driver/replacements.rs` chooses a bookie for the place, by the rules of [`crate::placement`].
//! 3. The protocol's `writer/ensemble_change.rs` discards the acknowledgements of the failed bookie, and makes a
//!    fragment that begins at the first unconfirmed entry.
//! 4. The metadata task in [`tasks`] stores that fragment with a compare-and-set. Unless that wins, the protocol's
//!    `writer/metastore.rs` rereads the metadata: the change has taken effect, is repeated, or the writer is fenced.
//! 5. The place begins a new tenure. `driver/sessions.rs` opens its session, and the unconfirmed entries are sent again.
//!
//! `scripts/timeouts.md` follows an append past all deadlines, windows and budgets.

pub(crate) use confirmations::{Confirmations, PendingAppend};
pub(crate) use driver::group::Sending;
pub use driver::status::WriterStatus;
pub(crate) use driver::succession::{Need, OwnerRequest, SizeLimit, Succession};
pub(crate) use driver::{NewLedger, WriterDriver};
pub(crate) use tasks::continue_in;
pub use writer::{EntryAppend, LedgerWriter};

mod confirmations;
mod driver;
mod fence_watch;
mod spans;
mod tasks;
mod timers;
mod writer;
