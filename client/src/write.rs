//! Writing a ledger.
//!
//! # The path of one append
//! 1. [`LedgerWriter::append`], or a log's `append`, waits for its turn and for space in the in-flight budget.
//! 2. The [`driver`] locks the protocol's state machine, which numbers and encodes the entry and determines its
//!    write set. The entry goes into the writer's send queue.
//! 3. The send queue marks the add sessions of the write set as ready. Each bookie has an add stream, shared by
//!    many ledgers, whose task collects and sends the entries of all ready sessions.
//! 4. The same task receives the acknowledgements and passes them to the driver. Once an ack quorum has the
//!    entry and every earlier one, the [`PendingAppend`] is woken.
//!
//! There is only one task between the caller and the network: the stream's, which batches the entries of many
//! ledgers. The driver is a value behind a mutex rather than a task, because a task would cost one more wake-up
//! for the entry and another for its acknowledgement.

pub(crate) use confirmations::{Confirmations, PendingAppend};
pub(crate) use driver::group::Sending;
pub use driver::status::WriterStatus;
pub(crate) use driver::{LogTaskRequest, NewLedger, WriterDriver};
pub(crate) use tasks::continue_in;
pub use writer::{EntryAppend, LedgerWriter};

mod confirmations;
mod driver;
mod fence_watch;
mod spans;
mod tasks;
mod timers;
mod writer;
