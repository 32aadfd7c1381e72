//! The client library of Inkfast, a replicated store of ledgers and logs.
//!
//! Use it for data that must survive the loss of a machine, such as a write-ahead log or the commands of a
//! replicated state machine.
//!
//! # Ledgers
//! A *ledger* is an append-only sequence of entries with a single writer. Its entries are striped over an ensemble of
//! storage servers, the *bookies*, and it is immutable once closed. The [`ledger`] module has its types.
//!
//! ```
//! use inkfast::ledger::CreateOptions;
//!
//! # use inkfast_testing::Cluster;
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = Cluster::start(3).await?;
//! # let client = cluster.client().await?;
//! // let client = inkfast::Client::from_env().await?; // reads the file named by INKFAST_CONFIG
//! let writer = client.create_ledger(CreateOptions::default()).await?;
//! writer.append("first").await?.await?; // durable on an ack quorum
//! writer.close().await?;
//!
//! let mut entries = client.open_ledger(writer.id()).await?.read(..);
//! while let Some(entry) = entries.next().await {
//!     println!("{:?}", entry?.payload());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! When a writer has crashed, or appears to have, another client calls [`Client::recover_ledger`], which fences the
//! writer and closes the ledger.
//!
//! ## Guarantees of ledgers
//! - A confirmed entry is durable on an ack quorum of bookies, and so is every earlier entry.
//! - All readers see the same entries with the same ids, and only confirmed entries.
//! - A ledger has only one writer. A recovery keeps every entry that was confirmed to it, and no entry beyond the
//!   recovered end is ever confirmed.
//! - The end of a closed ledger never changes, and concurrent recoveries find the same end.
//! - **The entry of a failed append may or may not be in the ledger, even if the error is [`Error::Fenced`].** The
//!   writer accepts no more entries, and a recovery decides the outcome.
//!
//! # Logs
//! A *log* is a named chain of ledgers. It is one sequence of records, with one writer at a time.
//!
//! ```
//! # use inkfast_testing::Cluster;
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = Cluster::start(3).await?;
//! # let client = cluster.client().await?;
//! let log = client.log("orders");
//! let writer = log.take_over().await?; // fences the previous writer
//! let position = writer.append("first").await?.await?; // durable on an ack quorum
//!
//! let mut records = log.read(position..);
//! while let Some(record) = records.next().await {
//!     println!("{:?}", record?.bytes);
//! }
//! log.trim(position).await?; // earlier records may be deleted
//! # Ok(())
//! # }
//! ```
//!
//! ## Writing
//! [`Log::take_over`] returns the log's only [`LogWriter`]. Its [`append`](LogWriter::append) method assigns a
//! position to a record, sends it, and returns an [`Append`]: a future that resolves when the record is
//! confirmed. For throughput, keep many appends in flight, and batch small commands with a [`BatchWriter`]. If
//! a record must be durable before the next is written, await each append.
//!
//! ## Reading
//! [`Log::read`] returns the confirmed records. [`Log::tail`] also waits for new ones, across takeovers. A
//! [`Consumer`] is a tail that stores its position. For many short reads, keep a [`LogReader`].
//!
//! ## Failover
//! When a writer has crashed, or appears to have, another client calls [`Log::take_over`], or waits
//! for that moment with [`Log::campaign`]. Safety does not depend on locks or clocks: the previous writer is
//! fenced on the bookies, so it cannot add records even if it was only slow.
//! The [`replicated_service`] module has a service that is built on this.
//!
//! ## Guarantees of logs
//! - A confirmed record is durable on an ack quorum of bookies, and so is every earlier record.
//! - All readers see the same records at the same positions, and only confirmed records.
//! - A confirmed record survives any takeover, until it is trimmed.
//! - At most one writer at a time can add records to a log.
//! - Unlike a ledger, a log reports the outcome of a failed append: either the record is not in the log
//!   ([`Error::Fenced`]), or the outcome is unknown and can be [looked up](Log::outcome) ([`Error::Unknown`]). Only a
//!   recovery of a lost metastore can bring a record into the log after its append has failed with `Fenced`.
//!
//! # Server failures
//! A writer replaces a bookie that crashes, hangs, refuses writes or is too slow, or resumes using it when it
//! responds again. Meanwhile the writer continues with an ack quorum. Readers find the new replicas
//! automatically. A metastore outage blocks only the operations that need the metastore, such as creating,
//! opening or recovering a ledger, taking over or trimming a log, and replacing a bookie. [`Deadlines`] sets the
//! timeouts, and [`Budgets`] the memory limits.
//!
//! A call also has to wait in these cases:
//! - If at least as many bookies of an open ledger are down as its ack quorum, a read cannot find the ledger's end.
//!   With an ack quorum of 1, it returns what the other bookies know, and then waits for the missing bookie.
//! - If a log's leader and the metastore's leader die at the same time, a standby waits for the metastore's election.
//!   It then waits for a whole lease, because the new leader of the metastore restarts every lease.
//! - While the metastore is down, a client's first read to the end of an open ledger waits for the `metastore`
//!   deadline. All such reads end with [`Error::Incomplete`].
//! - While the metastore of a cluster with ACLs is down, a ledger's first append or read on each bookie waits, because
//!   the bookie must look up the permissions.
//!
//! # Metrics and tracing
//! The client reports metrics through the [`metrics`](https://docs.rs/metrics) crate: install a recorder before
//! you connect. `inkfast_client_append_seconds` is the latency from append to confirmation, and
//! `inkfast_client_add_seconds` is the write latency of each bookie.
//!
//! Each append has a [`tracing`](https://docs.rs/tracing) span, a child of the caller's span, with the name
//! `append`, the target `inkfast::append` and the level `TRACE`. Its events show when the record was sent and
//! when each bookie acknowledged it. The span closes on confirmation. It is not created unless a subscriber
//! enables it.
//!
//! While the client retries, it logs one warning for each cause, at most every five minutes. The warning names the
//! first affected log, and the level `DEBUG` shows the others.
//!
//! # Cancellation
//! A call that is dropped before it returns may still take effect, unless its documentation says otherwise.
//! Dropping an [`Append`] does not cancel the append.
//!
//! # Errors
//! Retry the call if the error [is retryable](Error::is_retryable); a [stream](Items) then continues where it
//! failed. Stop using a writer once it [is closed](LogWriter::is_closed). Handle other errors by their
//! [kind](Error::kind).
//! [`may_have_happened`](Error::may_have_happened) tells whether a failed call may still have taken effect.
//!
//! | Error | What to do |
//! |---|---|
//! | [`Fenced`](Error::Fenced) | Stop: another client has recovered the ledger, or taken over the log. |
//! | [`Unknown`](Error::Unknown) | Take over, and ask [`Log::outcome`]. Append the record again only if it is not in the log. |
//! | [`TimedOut`](Error::TimedOut) | Retry. The first call may have taken effect, so a conditional call can then fail. |
//! | [`NotEnoughBookies`](Error::NotEnoughBookies), [`NotRecovered`](Error::NotRecovered), [`Unreadable`](Error::Unreadable) | Retry when the bookies named in the error are reachable. |
//! | [`Metastore`](Error::Metastore), [`Network`](Error::Network) | Retry if the error [is retryable](Error::is_retryable); otherwise check addresses and certificates. |
//! | [`WriterEnded`](Error::WriterEnded) | Take the log over again, or recover the ledger and create another. |
//! | [`RuntimeEnded`](Error::RuntimeEnded) | Connect a new client. |
//! | [`ArchiveUnavailable`](Error::ArchiveUnavailable), [`Restoring`](Error::Restoring) | Retry: a stream continues at the same record. |
//! | [`Trimmed`](Error::Trimmed), [`Lost`](Error::Lost), [`EntriesLost`](Error::EntriesLost), [`Diverged`](Error::Diverged) | Resume at the position given in the error, if you can skip the missing records. |
//! | [`LogNotFound`](Error::LogNotFound), [`LogDeleted`](Error::LogDeleted), [`LogFull`](Error::LogFull), [`Sealed`](Error::Sealed), [`CursorMoved`](Error::CursorMoved), [`PropertiesChanged`](Error::PropertiesChanged), [`BudgetFull`](Error::BudgetFull), [`Invalid`](Error::Invalid) | Follow the error message. |
//! | [`PermissionDenied`](Error::PermissionDenied) | Stop: an admin must grant the permission or unblock the client. |
//! | [`EntryTooLarge`](Error::EntryTooLarge), [`Closed`](Error::Closed) | Fix the calling code. |
//! | [`Metadata`](Error::Metadata) | Upgrade the program. |
//!
//! # Code layout
//! The protocol is implemented by the state machines of [`inkfast_protocol`], which do no I/O. This crate
//! drives them: `log` chains ledgers, `write` appends (its module documentation traces one append through the
//! code), `read` reads ranges and tails, and `recover` recovers ledgers.
//! All of them use the streams in `bookies`. `placement` chooses bookies. The crate
//! [`inkfast_catalog`] stores the metadata of logs, ledgers and bookies in the metastore.
//!
//! # Features
//! `blocking` enables the [`blocking`] module, a synchronous API.
//!
//! # Internal limits
//! - **Overload.** A client has at most 128 takeovers and 128 metastore requests in progress, and 8 more requests for
//!   background work such as repairs. Further calls wait, and that counts towards their deadline only while none of the
//!   earlier ones succeeds. A takeover that waits for bookies that are down lets the next one begin. Waiting reads of
//!   keys share a request, and lease renewals wait in no queue.
//! - **Reads.** A client sends a bookie at most 16 long and 256 short read requests at a time, and the others wait in
//!   the same way. Each read holds about 8 MiB for its caller, and up to 4 MiB of its next segments. A tail holds 4
//!   MiB.
//! - **Hedging.** A read also asks a second bookie if the first has sent the client nothing for 100 ms, or this request
//!   nothing for the `read` deadline. It keeps both requests until one responds. After a burst of 16, needless hedges
//!   are limited to a tenth of the requests. A request to a busy bookie fails after the `quorum` deadline.
//! - **Backoff.** A member of the metastore refuses a request as busy once it has waited for 2 s. The client retries
//!   it, and all its requests back off together, for 0.1 to 2 s. Handshakes with an unresponsive daemon back off for
//!   0.1 to 3 s, with jitter.
//! - **Budgets.** One log takes at most half of [`Budgets::unconfirmed_bytes`], and each record counts as at least 1
//!   KiB. Stalled logs may limit the others to one record at a time, but do not stop them.
//! - **New ledgers.** A bookie does not count as failed while new ledgers wait for the metastore there, unless 8 MiB of
//!   their entries hold up the client's other ledgers.
//! - **Many logs.** Announcements with the same duration share one lease per 1,024 logs. Beyond 128 watches, a client
//!   receives all changes of the kinds of keys that it watches, over one watch per kind, and filters them itself.
//!   The metastore allows 100,000 watches, which is enough for about 780 clients with 128 each.
//! - **Names.** The name of a new cursor has 1 to 999 bytes, without control characters. The name of a ledger's owner
//!   has at most 255 bytes. The names of a log's properties count towards their limit of 16 KiB.
//! - **Lost entries.** A ledger can record about 5,000 ranges of lost entries, which count towards its custom metadata.
//! - **Files.** A configuration or PEM file has at most 4 MiB, in UTF-8, or in UTF-16 with a byte order mark.
//! - **Connections.** A daemon accepts 64 connections for health checks. A bookie accepts 1,024 connections from other
//!   bookies, and each of those may open three, which limits a cluster to about 340 bookies.
//!
//! # Limitations
//! There are no transactions, and there is no ordering across ledgers or logs.

pub use self::metrics::LATENCY_BUCKETS;
pub use bytes::Bytes;
pub use client::{BookieInfo, Client};
pub use client_name::ClientName;
pub use config::{Budgets, Config, Deadlines};
pub use error::{Error, ErrorKind, MetastoreError, NetworkError};
pub use inkfast_protocol::log::Outcome;
pub use inkfast_protocol::{Group, PAYLOAD_BYTES_MAX, Replication};
pub use inkfast_wire::{Identity, IdentityError, LossLimit, Role};
pub use items::Items;
pub use ledger::write::WriterStatus;
pub use log::{
    Append, ArchiveSource, BatchWriter, Campaign, CommandAppend, CommandPosition, Consumer, Cursor,
    CursorVersion, Leader, Log, LogInfo, LogOptions, LogReader, LogWriter, Properties, Record,
    Records, Reserved, Retention, RetentionStatus, SegmentInfo, Start, TakeOver,
};

/// Disaster recovery after the permanent loss of bookies.
///
/// [`Client::examine_remains`](crate::Client::examine_remains) reports what is left of an unrecoverable ledger,
/// and [`Client::force_end`](crate::Client::force_end) closes the ledger at that point. For a closed ledger, use
/// [`Client::examine_losses`](crate::Client::examine_losses) and [`Client::accept_losses`](crate::Client::accept_losses).
pub mod admin {
    pub use inkfast_protocol::ForcedEnd;
    pub use inkfast_protocol::lost::{LostEntries, LostRange};

    pub use crate::ledger::recover::forced_end::Remains;
}

/// What the crates `inkfast-control`, `inkfast-archive` and `inkfast-c` need besides the hidden methods of [`Client`] and [`Log`]. It is not a stable API.
#[doc(hidden)]
pub mod internal {
    pub use inkfast_protocol::ReplicationChange;
    pub use inkfast_protocol::metadata::check_custom_key;

    pub use crate::bookies::{
        AddEvent, Bookies, Connections, Registry, SendQueue, refusal, silent, unreachable,
        warn_of_future_time,
    };
    pub use crate::client::permissions::Permissions;
    pub use crate::clock::unix_time_ms;
    pub use crate::error::UNKNOWN_END;
    pub use crate::ledger::read::ReadEnd;
    pub use crate::log::{Batches, Branch, Holders, LedgerSummary, LogIdentity, Origin, Segments};
    pub use crate::runtime::start_runtime;
}

#[cfg(feature = "blocking")]
pub mod blocking;
mod bookies;
mod client;
mod client_name;
mod clock;
#[doc(hidden)]
pub mod config;
mod directives;
mod error;
mod items;
mod leases;
pub mod ledger;
mod log;
mod metastore_outage;
mod metrics;
#[doc(hidden)]
pub mod placement;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
pub mod replicated_service;
mod runtime;
#[cfg(test)]
mod test_ledger;
mod turn;
mod warnings;
