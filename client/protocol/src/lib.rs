//! The replication protocol of Inkfast, implemented as state machines without I/O.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! # Guarantees
//! A *ledger* is an append-only sequence of *entries*, numbered consecutively from 0. It has a single
//! writer, and its entries are replicated on storage servers called *bookies*.
//!
//! - A confirmed entry stays in the ledger, and every reader sees the same bytes.
//! - Once a ledger is closed, its last entry never changes.
//!
//! There is no leader among the bookies, and no consensus round on the write path. Each ledger's metadata
//! is stored in the metastore, and updated by a versioned compare-and-set (CAS). The protocol needs a CAS
//! only to create, recover or close a ledger, and to replace a bookie.
//!
//! # Glossary
//! | term | meaning |
//! |---|---|
//! | ensemble (E) | the bookies that a fragment's entries are striped over; a *place* is an index into it |
//! | write quorum (Qw) | the number of replicas of each entry; the *write set* of entry e is the places (e + i) mod E, for i in 0..Qw |
//! | ack quorum (Qa) | an entry is *confirmed* once it is durable on Qa bookies of its write set and all earlier entries are confirmed |
//! | fragment | consecutive entries with the same ensemble; a ledger is a list of fragments |
//! | run | consecutive entries that are sent and stored with one header; the protocol's rules know only entries |
//! | last add confirmed (LAC) | the highest confirmed entry, if any |
//! | tenure | a counter that increases whenever a bookie is assigned to a place; an acknowledgement counts only in the tenure in which the add was sent |
//! | fence | a durable flag that makes a bookie refuse the ledger's writer |
//! | recovery | fencing a ledger, finding its last entry, and closing it on behalf of its writer |
//!
//! # Append
//! The [`writer`] numbers each entry and sends it to its write set, together with the current LAC. On each
//! bookie, a [`gate`] decides whether to admit the entry. The bookie acknowledges it once it is durable.
//! The writer confirms entries strictly in order.
//!
//! After a failed append, the writer can only close the ledger, because an entry id must never be reused
//! for different bytes.
//!
//! ```
//! use inkfast_protocol::writer::{Writer, WriterAction};
//! # use inkfast_protocol::*;
//! # let ensemble = (0..3).map(|number| BookieId(uuid::Uuid::from_u128(number))).collect();
//! # let (ledger, writer) = (LedgerId::new(7).unwrap(), WriterId(uuid::Uuid::from_u128(1)));
//! # let metadata = LedgerMetadata::new(ledger, writer, Replication::DEFAULT, ensemble);
//! // The ledger has an ensemble of three bookies and an ack quorum of two.
//! let mut writer = Writer::new(&Default::default(), MetadataVersion(1), metadata);
//! let entry = writer.append(b"hello", 0).unwrap();
//!
//! // The caller drains the actions and sends the entry to the bookies.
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
//! When a bookie fails, times out or refuses adds, the writer replaces it. A CAS adds a fragment with the
//! new ensemble, starting at the first unconfirmed entry.
//!
//! While the outcome of the CAS is unknown, readers and recoveries may see either ensemble. Only
//! acknowledgements from places that are the same in both therefore count: those of the replaced bookie are
//! discarded, and the replacement receives nothing yet. Once the CAS succeeds, a new tenure starts at that
//! place, and the replacement receives all unconfirmed entries.
//!
//! If the metastore does not respond, the CAS may still take effect later. The writer retries until the
//! metadata shows the outcome.
//!
//! A failed bookie that comes back regains its place without a CAS, because the metadata still lists it.
//! Its disk may have been replaced in the meantime, so all unconfirmed entries are resent. If no
//! replacement is available, the writer continues as long as an ack quorum responds, and waits otherwise.
//!
//! # Single writer
//! Each add session carries the writer's UUID. For a given ledger, a bookie accepts adds only from the
//! first writer that it sees, and from recoveries.
//!
//! When a bookie reports a fence, or too few bookies respond, the writer rereads the metadata. If another
//! client has started to recover the ledger, the writer is fenced and stops.
//!
//! A replaced or rolled-back disk may have lost a fence. After a restart, the bookie's [`admission`]
//! therefore accepts the writer of an existing ledger only once the metastore has confirmed that the ledger
//! is still open.
//!
//! # Recovery
//! A [`recovery`] closes a ledger in four steps:
//!
//! 1. *Claim.* A CAS changes the ledger's state from open to "in recovery".
//! 2. *Fence.* The recovery fences bookies of the last ensemble until every write set has fewer
//!    than Qa unfenced bookies. From then on the writer cannot complete an append.
//! 3. *Read forward.* The recovery reads from the highest LAC that the bookies report; each read also
//!    fences. One replica with a valid checksum is enough to recover an entry, which is written back
//!    unchanged until Qa bookies have it. An entry is *absent* if so many bookies of its write set never
//!    stored it that no ack quorum can have it. The ledger ends before the first absent entry.
//! 4. *Close.* A CAS stores the last entry in the metadata. If several recoveries race to close the ledger,
//!    the first CAS wins and all of them report its result. The writer's own close can win only before step
//!    1.
//!
//! A bookie that does not accept write-backs is replaced, starting at the first entry that is not yet on an
//! ack quorum. Only the final CAS publishes the replacement. Until then, every recovery reads from the
//! ensemble that the writer used, so none of them can miss a confirmed entry.
//!
//! A bookie responds with [`Refusal::Absent`] only if it is certain that it never stored the entry.
//! Timeouts and all other refusals are inconclusive. The exception is a deleted ledger whose tombstone the
//! bookie has forgotten. Only a metastore that was restored from a backup alone, or rolled back, still
//! lists such a ledger. A recovery may then close it without the deleted entries.
//!
//! # Reads
//! The [`reader`] reads confirmed entries. It requests each range from one bookie of the write set, and
//! falls back to the others. Every replica is verified against its checksum.
//!
//! The [`tail`] follows a ledger as it is written. Bookies push confirmed entries to it, and report their
//! LAC. Both follow the same [`policy`] when they choose a replica, and when they leave it.
//!
//! # Re-replication
//! A bookie that was down or slow may have missed entries, and fetches them from other bookies. Its
//! [`replica`] counts as complete only once that has been verified. A [`repair`] re-replicates the entries
//! of a lost bookie to other bookies. If the metastore itself is lost, [`rebuild`] reconstructs ledger
//! metadata from the bookies.
//!
//! # Logs
//! A [`log`] is a chain of ledgers that forms one sequence of records. On failover, the new writer recovers
//! the last ledger and appends a new one to the chain.
//!
//! # Driving the state machines
//! [`Writer`](writer::Writer), [`Reader`](reader::Reader), [`Tail`](tail::Tail),
//! [`Recovery`](recovery::Recovery) and the bookie's [`Gate`](gate::Gate) share one pattern. The caller
//! passes events to the `on_*` methods. After each call, it drains `next_action` and executes the actions.
//!
//! The state machines are plain, deterministic values (`Clone`, `Eq`, `Hash`), so a model checker can run
//! the production code. Every quorum rule is a method of [`Replication`].
//!
//! # What was searched exhaustively
//! The searches in `tests/searches` run the real state machines of the writer, the recovery and the bookie's fence
//! through every order of their messages. Any message may be late or lost, but causes a timeout only where the table
//! says so. In each state, they check that every confirmed entry is on an ack quorum, or was until a disk was lost, and
//! that a closed ledger has all confirmed entries and keeps its end.
//!
//! The writer has sent one run of entries. Quorums are written as E/Qw/Qa.
//!
//! | situation | quorums | entries |
//! |---|---|---|
//! | The writer confirms a run. | 4/2/2 | 4 |
//! | The writer replaces a bookie that has timed out. | 3/2/2; 3/3/2, with one timeout of the metastore | 2 |
//! | The writer replaces a bookie that works. | 3/2/2 | 2 |
//! | A recovery fences the writer. | 3/2/2, 3/3/2\*, 4/2/2\*, 4/3/2\*; 2/2/2\*, with slow disks | 1 |
//! | A recovery ends the ledger inside a run. | 3/2/2\* | 2 |
//! | A recovery starts from a LAC, which may have overtaken entries. | 3/2/2\* | 2 |
//! | A recovery races with the writer's close. | 3/2/2\* | 1 |
//! | One fence, read or CAS of a recovery times out. | 3/2/2\* | 1 |
//! | A recovery replaces a bookie that has timed out. | 3/2/2\* | 1 |
//! | During a recovery, the writer replaces a bookie that has timed out, or one that works. | 3/2/2\* | 1 |
//! | A bookie gets an empty disk, before or during a recovery. | 3/2/2\* | 1 |
//! | Two recoveries race. | 2/2/2\* | 1 |
//!
//! With a star, acknowledgements reach the writer at once, and refusals never, so that it confirms as much as it can.
//! Except with slow disks, a bookie syncs at once. Several runs, larger cases, combined faults, readers and repairs are
//! tested only at random.
//!
//! # Out of scope
//! This crate uses no sockets, files, clocks, randomness, threads, logging or metrics. The caller provides
//! them.

pub use entry::{
    ENTRY_BYTES_MAX, ENTRY_HEADER_BYTES, Entry, EntryBatch, EntryError, EntryHeader,
    PAYLOAD_BYTES_MAX, Run, RunBuilder, RunExcerpt, RunOutline, RunPart, RunSlice,
};
pub use identity::LedgerIdentity;
pub use ids::{BookieId, EntryId, LedgerId, MetadataVersion, Tenure, Versioned, WriterId};
pub use metadata::{
    ForcedEnd, Fragment, LedgerMetadata, LedgerState, MetadataError, VersionedLedger,
};
pub use placement::{Group, Placement};
pub use quorum::{ENSEMBLE_MAX, Places, Replication, ReplicationChange};
pub use refusal::Refusal;
pub use small_queue::SmallQueue;
pub use stripes::Stripes;

pub mod admission;
mod entry;
pub mod gate;
mod identity;
mod ids;
pub mod log;
mod log_name;
pub mod lost;
pub mod messages;
pub mod metadata;
mod placement;
pub mod policy;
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
mod stripes;
pub mod tail;
pub mod writer;
