//! The ledger protocol of Inkfast, as state machines that do no I/O.
//!
//! # The promise
//! A *ledger* is an append-only sequence of *entries*, numbered from 0 without gaps. It has one
//! writer, and its entries are replicated on servers called *bookies*.
//!
//! - An entry that was acknowledged to the writer stays in the ledger, with the same bytes for
//!   every reader.
//! - Once a ledger is closed, its last entry never changes.
//!
//! The bookies have no leader, and no append needs a consensus. Each ledger has metadata in a
//! metastore, which is changed by a versioned compare-and-set (CAS). A CAS is needed only to create
//! a ledger, to close it, to take it over from its writer, and to replace a failed bookie.
//!
//! # Glossary
//! | term | meaning |
//! |---|---|
//! | ensemble (E) | the bookies that a fragment's entries are striped over; a *place* is an index into it |
//! | write quorum (Qw) | the number of bookies that each entry is sent to; the *write set* of entry e is the places (e + i) mod E, for i in 0..Qw |
//! | ack quorum (Qa) | an entry is acknowledged once Qa bookies of its write set have it on disk and every lower entry is acknowledged |
//! | fragment | consecutive entries with the same ensemble; a ledger is a list of fragments |
//! | last add confirmed (LAC) | the highest acknowledged entry, if there is one |
//! | tenure | the number of times that a place has been given a bookie; an acknowledgement counts only in the tenure in which its add was sent |
//! | fence | a durable mark on a bookie, after which it refuses the ledger's writer |
//! | recovery | how another client closes a ledger whose writer has failed |
//!
//! # Append
//! The [`writer`] numbers the entries and sends each one to its write set. The entry carries the
//! LAC of that moment. On each bookie a [`gate`] decides whether the entry is admitted; the bookie
//! writes it to disk and acknowledges it. The writer confirms entries strictly in order.
//!
//! After a failed append the writer can only close the ledger, because an entry id is never used
//! for other bytes.
//!
//! ```
//! use inkfast_protocol::writer::{Writer, WriterAction};
//! # use inkfast_protocol::*;
//! # let ensemble = (0..3).map(|number| BookieId(uuid::Uuid::from_u128(number))).collect();
//! # let (ledger, writer) = (LedgerId::new(7).unwrap(), WriterId(uuid::Uuid::from_u128(1)));
//! # let metadata = LedgerMetadata::new(ledger, writer, Replication::DEFAULT, ensemble);
//! // The ledger was created on three bookies, and two of them are an ack quorum.
//! let mut writer = Writer::new(MetadataVersion(1), metadata);
//! let entry = writer.append(b"hello", 0).unwrap();
//!
//! // The writer's owner takes the actions, and sends the entry to the bookies.
//! let mut sent = Vec::new();
//! while let Some(WriterAction::Send { places, .. }) = writer.next_action() {
//!     sent.extend(places.iter());
//! }
//! assert_eq!(sent.len(), 3);
//!
//! // Two bookies acknowledge it.
//! for place in sent.into_iter().take(2) {
//!     let tenure = writer.tenure(place).unwrap();
//!     writer.on_added(place, tenure, entry, entry);
//! }
//! assert_eq!(writer.next_action(), Some(WriterAction::Confirm(entry)));
//! ```
//!
//! # Ensemble change
//! When a bookie fails, times out or refuses adds, the writer gives its place to another bookie.
//! The new ensemble begins with the first entry that is not confirmed: a CAS adds a fragment to the
//! metadata.
//!
//! While the outcome of the CAS is unknown, readers and recoveries may find either ensemble. So an
//! entry counts only on the places that are the same in both: the acknowledgements of the replaced
//! bookie are dropped, and its replacement is sent nothing yet. When the CAS has won, a new tenure
//! begins at the place, and the replacement is sent all unconfirmed entries.
//!
//! If the metastore does not answer, the CAS may still take effect later. The writer repeats it
//! until the metadata shows the outcome.
//!
//! A failed bookie that answers again gets its own place back without a CAS, because the metadata
//! still names it. Its disk may have been replaced meanwhile, so it is sent all unconfirmed entries again.
//! While no replacement can be found, the writer continues as long as an ack quorum answers, and otherwise
//! waits.
//!
//! # One writer
//! Adds carry the writer's UUID. A bookie accepts a ledger's adds only from the first writer that
//! it saw, and from recoveries.
//!
//! When a bookie reports a fence, or too few bookies answer, the writer reads the metadata again.
//! If another client has begun to recover the ledger, the writer is fenced and stops.
//!
//! A bookie's disk may have lost a fence. So after a start, its [`admission`] accepts the writer of an older
//! ledger only once the metastore has confirmed that the ledger is open.
//!
//! # Recovery
//! A [`recovery`] closes a ledger in four steps:
//!
//! 1. *Take over.* A CAS changes the ledger's state from open to "in recovery".
//! 2. *Fence.* The recovery fences bookies of the last ensemble until every write set has fewer
//!    than Qa unfenced bookies. From then on the writer cannot complete an append.
//! 3. *Read forward.* It reads from the highest LAC that the bookies know; each read fences as
//!    well. An entry with one verified copy is recovered: the same bytes are written back until Qa
//!    bookies have them. An entry is *absent* when enough bookies of its write set have never stored it:
//!    no ack quorum can have it. The ledger ends before the first absent entry.
//! 4. *Close.* A CAS puts the end into the metadata. If several recoveries and the writer close the
//!    ledger at the same time, the first CAS wins and all of them report its result.
//!
//! A bookie that does not accept write-backs is replaced, from the first entry that is not yet
//! safe. Only the final CAS publishes the replacement. Until then every recovery reads from the
//! ensemble that the writer used, so that all of them find the same end.
//!
//! "I don't know" is not "I don't have it". A bookie answers [`Refusal::Absent`] only if it is
//! certain. Any other refusal, and silence, decides nothing.
//!
//! # Reads
//! The [`reader`] reads confirmed entries. It asks one bookie of an entry's write set, and the next
//! one if the first refuses. Every copy is verified by its checksum.
//!
//! The [`tail`] follows a ledger while it is written. Bookies push confirmed entries to it, and
//! report how far the ledger is confirmed.
//!
//! # Re-replication
//! A bookie that was down or slow has missed entries. Its [`replica`] counts as complete only on evidence, and
//! the bookie fetches what is missing. A [`repair`] moves the replicas of a lost bookie to others.
//!
//! # Logs
//! A [`log`] is a chain of ledgers that reads as one sequence of records. When its writer dies or is
//! replaced, the next one recovers the last ledger and adds another.
//!
//! # How the machines work
//! [`Writer`](writer::Writer), [`Reader`](reader::Reader), [`Tail`](tail::Tail),
//! [`Recovery`](recovery::Recovery) and the bookie's [`Gate`](gate::Gate) work in the same way.
//! Events go in through the `on_*` methods. After each call, the owner takes actions from
//! `next_action` and carries them out, until there are none left.
//!
//! The machines are plain values (`Clone`, `Eq`, `Hash`) with ordered maps, so that a model checker
//! can run the code that ships. Every rule that counts bookies is a method of [`Replication`].
//!
//! # Not here
//! No sockets, files, clocks, randomness, threads, logs or metrics: the machine's owner provides
//! them.

pub use entry::{
    ENTRY_BYTES_MAX, ENTRY_HEADER_BYTES, Entry, EntryBatch, EntryError, EntryHeader,
    PAYLOAD_BYTES_MAX,
};
pub use ids::{BookieId, EntryId, LedgerId, MetadataVersion, Tenure, Versioned, WriterId};
pub use metadata::{ForcedEnd, Fragment, LedgerMetadata, LedgerState, MetadataError};
pub use quorum::{ENSEMBLE_MAX, Places, Replication};
pub use refusal::Refusal;
pub use small_queue::SmallQueue;

pub mod admission;
mod entry;
pub mod gate;
mod ids;
pub mod log;
mod log_name;
pub mod messages;
pub mod metadata;
#[doc(hidden)]
pub mod prefetch;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod quorum;
pub mod reader;
pub mod rebuild;
pub mod recovery;
mod refusal;
pub mod repair;
pub mod replica;
mod small_queue;
pub mod tail;
pub mod writer;
