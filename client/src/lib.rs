//! The client library of Inkfast: replicated logs that outlive the machine.
//!
//! A *log* is a sequence of records with a name and one writer at a time. Each record has copies on several
//! servers, the *bookies*. Programs write what they must not lose to a log: a write-ahead log, a journal, the
//! commands of a replicated service.
//!
//! ```
//! # use inkfast_testing::Cluster;
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = Cluster::start(3).await?;
//! # let client = cluster.client().await?;
//! // let client = inkfast::Client::from_env().await?; // of the `client.toml` in INKFAST_CONFIG
//! let log = client.log("orders");
//! let writer = log.take_over().await?; // the writer before is fenced
//! let position = writer.append("first").await?.await?; // on the disks of an ack quorum
//!
//! let mut records = log.read(position..);
//! while let Some(record) = records.next().await {
//!     println!("{:?}", record?.bytes);
//! }
//! log.trim(position).await?; // everything before it may go
//! # Ok(())
//! # }
//! ```
//!
//! # Write
//! [`Log::take_over`] returns the only [`LogWriter`]. Its [`append`](LogWriter::append) gives a record its
//! position and sends it. The [`Append`] that it returns is a future that ends when the record is confirmed.
//! For throughput, keep many appends in flight. If each record must be safe before the next is written, await
//! each.
//!
//! # Read
//! [`Log::read`] returns what is confirmed, [`Log::tail`] also what comes, from writer to writer. A
//! [`Cursor`] remembers how far a consumer has got.
//!
//! # Take over
//! When a writer has died, or seems to, another client calls [`Log::take_over`]. No lock and no clock is
//! involved: the old writer is fenced on the bookies, so none of its appends is confirmed any more, even if it
//! was only slow. The module [`replicated_service`] shows what a service does with this.
//!
//! # What is promised
//! - A confirmed record is on the disks of an ack quorum of bookies, and so is every earlier one.
//! - All readers see the same records at the same positions, and none before it is confirmed.
//! - A confirmed record is there after any takeover, until it is trimmed.
//! - A log never has two writers that get confirmations.
//! - An append that fails tells the outcome of the record: it is not in the log and never will be
//!   ([`Error::Fenced`]), or that is unknown and can be looked up ([`Error::Unknown`]).
//!
//! # When servers fail
//! A writer replaces a bookie that fails, hangs, refuses writes or is too slow, or takes it back when it
//! answers again. Meanwhile it continues with an ack quorum. Readers find the new copies by themselves. An
//! unavailable metastore stops only the operations that need it: to take over, trim or delete a log, to begin
//! a segment, and to replace a bookie. [`Deadlines`] and [`Budgets`] bound how long calls take, and how much
//! memory.
//!
//! # Metrics and traces
//! A client counts and measures through the crate [`metrics`](https://docs.rs/metrics): install a recorder before
//! you connect. `inkfast_client_append_seconds` is the time until records are confirmed,
//! `inkfast_client_add_seconds` the time that each bookie takes.
//!
//! For each append there is a span of the crate [`tracing`](https://docs.rs/tracing), within the caller's own:
//! `append`, with the target `inkfast::append` and the level `TRACE`. Its events show when the record was sent, and
//! when each bookie had it on disk. It ends with the confirmation. While no subscriber wants it, it costs nothing.
//!
//! # Cancelling
//! A call that is dropped before it returns may have had its effect, unless its documentation says more. An
//! [`Append`] that is dropped does not undo the append.
//!
//! # Errors
//! Repeat the call if the error [is retryable](Error::is_retryable). Make a new writer or reader if the old one
//! [has ended](Error::has_ended). Otherwise stop, unless the [kind](Error::kind) says more.
//! [`may_have_happened`](Error::may_have_happened) tells whether the call may have had its effect all the same.
//!
//! | error | what to do |
//! |---|---|
//! | [`Fenced`](Error::Fenced) | Stop: another client has taken over. |
//! | [`Unknown`](Error::Unknown), [`TimedOut`](Error::TimedOut) | The call may have had its effect: look before you repeat it. |
//! | [`NotEnoughBookies`](Error::NotEnoughBookies), [`NotRecovered`](Error::NotRecovered), [`Unreadable`](Error::Unreadable) | Try again when the bookies that the error names can be reached. |
//! | [`Metastore`](Error::Metastore), [`Network`](Error::Network) | Try again if it [is retryable](Error::is_retryable), or check addresses and certificates. |
//! | [`WriterEnded`](Error::WriterEnded) | Take the log over again. |
//! | [`RuntimeEnded`](Error::RuntimeEnded) | Connect another client. |
//! | [`Trimmed`](Error::Trimmed), [`Lost`](Error::Lost) | Read from the position that it names, if you can do without the records before. |
//! | [`LogNotFound`](Error::LogNotFound), [`LogDeleted`](Error::LogDeleted), [`LogFull`](Error::LogFull), [`CursorMoved`](Error::CursorMoved), [`BudgetFull`](Error::BudgetFull), [`Invalid`](Error::Invalid) | Do what the text says. |
//! | [`EntryTooLarge`](Error::EntryTooLarge), [`Closed`](Error::Closed) | Change the program. |
//! | [`Metadata`](Error::Metadata) | Upgrade the program. |
//!
//! # Ledgers
//! A log is a chain of *ledgers*, each written by one writer to one list of bookies, and closed for good.
//! Programs that want to keep the chain themselves use the module [`ledger`]: [`Client::create_ledger`] returns a
//! [`LedgerWriter`], [`Client::open_ledger`] a [`LedgerReader`], and [`Client::recover_ledger`] closes the
//! ledger of a writer that has died. After an append to a ledger has failed, its writer can only close; whether
//! the entry is in the ledger is known after a recovery.
//!
//! # The code
//! The rules are the state machines of [`inkfast_protocol`], which do no I/O. This crate drives them: `log`
//! joins ledgers, `write` appends (its first page follows one append through the code), `read` reads ranges
//! and tails, `recover` closes a ledger in one loop, `repair` copies what lost bookies had. All use the
//! streams of `bookies`. `placement` chooses bookies, and `catalog` stores logs, ledgers and bookies in the
//! metastore.
//!
//! # Features
//! `blocking`: the module [`blocking`], for programs without `async`.
//!
//! # Not here
//! No transactions, and no order across logs.

pub use bytes::Bytes;
pub use client::Client;
pub use config::{Budgets, Config, Deadlines};
pub use error::{Error, ErrorKind, MetastoreError, NetworkError};
pub use inkfast_protocol::{PAYLOAD_BYTES_MAX, Replication};
pub use inkfast_wire::{Identity, IdentityError, Role};
pub use items::Items;
pub use log::{
    Append, BatchWriter, CommandAppend, CommandPosition, Cursor, CursorVersion, Leader, Log,
    LogInfo, LogOptions, LogWriter, Record, Records, Reserved, Retention, TakeOver,
};
pub use write::WriterStatus;

/// Ledgers, which logs are made of, for programs that keep their own chain of them.
///
/// [`Client::create_ledger`](crate::Client::create_ledger) returns a [`LedgerWriter`], and
/// [`Client::open_ledger`](crate::Client::open_ledger) a [`LedgerReader`].
pub mod ledger {
    pub use inkfast_protocol::reader::UnreadableEntry;
    pub use inkfast_protocol::recovery::RecoveryError;
    pub use inkfast_protocol::{
        BookieId, Entry, EntryId, Fragment, LedgerId, LedgerMetadata, LedgerState, Refusal,
    };
    pub use uuid::Uuid;

    pub use crate::client::CreateOptions;
    pub use crate::read::LedgerReader;
    pub use crate::write::{EntryAppend, LedgerWriter};
}

/// What operators need when bookies are lost for good.
///
/// [`Client::examine_remains`](crate::Client::examine_remains) tells what is left of a ledger that cannot be
/// recovered, and [`Client::force_end`](crate::Client::force_end) closes it there.
pub mod admin {
    pub use inkfast_protocol::ForcedEnd;
    pub use inkfast_protocol::repair::Impact;

    pub use crate::recover::forced_end::Remains;
}

// Older programs have these names from here.
#[doc(hidden)]
pub use admin::{ForcedEnd, Impact, Remains};
#[doc(hidden)]
pub use ledger::{
    BookieId, CreateOptions, Entry, EntryAppend, EntryId, Fragment, LedgerId, LedgerMetadata,
    LedgerReader, LedgerState, LedgerWriter, RecoveryError, Refusal, UnreadableEntry,
};

/// The former name of [`LedgerState`].
#[deprecated = "use `ledger::LedgerState`"]
#[doc(hidden)]
pub type State = LedgerState;
/// The former name of [`UnreadableEntry`].
#[deprecated = "use `ledger::UnreadableEntry`"]
#[doc(hidden)]
pub type Lost = UnreadableEntry;

mod audit;
#[cfg(feature = "blocking")]
pub mod blocking;
mod bookies;
#[doc(hidden)]
pub mod catalog;
mod client;
mod clock;
#[doc(hidden)]
pub mod config;
mod error;
mod items;
mod log;
mod metrics;
mod placement;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod read;
mod recover;
#[doc(hidden)]
pub mod repair;
pub mod replicated_service;
mod runtime;
mod write;
