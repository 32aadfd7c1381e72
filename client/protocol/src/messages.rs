//! The messages between clients and bookies, each of which is the body of a frame.
//!
//! Each frame has a kind and a body. The first frame on a stream determines the stream's purpose. Bodies
//! marked *fixed* have a fixed little-endian layout; receivers ignore trailing bytes that a later version
//! appends. All other bodies are protobuf messages, defined in `messages.proto`.
//!
//! | kind | name | sender | body |
//! |---|---|---|---|
//! | 1 | open session | client | [`OpenSession`]; opens an add session on this stream |
//! | 2 | session | client | fixed: session number u32; the following entries belong to this session |
//! | 3 | entry | both | an encoded [`Entry`](crate::Entry); on an add stream, from protocol version 3 on, also a [`Run`](crate::Run) |
//! | 4 | added | bookie | fixed, [`Added`]: session number u32, first entry u64, last entry u64; optionally flags u8: 1 if a tail follows the ledger |
//! | 5 | refused | bookie | [`Refused`]; on an add stream or a push stream it is the last frame |
//! | 6 | read | client | [`Read`]; the bookie responds to each entry id in order, with 3 or 5, or to several at once with 31 |
//! | 7 | fence | client | [`Fence`]; the bookie responds with 8 or 5 |
//! | 8 | fence status | bookie | [`FenceStatus`] |
//! | 9 | confirmed | both | fixed: last add confirmed, an entry id u64 |
//! | 10 | open push | client | [`OpenPush`]; the bookie sends 3 or 31, 9, 12 and 32 until either side closes the stream |
//! | 11 | credit | client | fixed: additional bytes u64 that the bookie may push |
//! | 12 | missing | bookie | [`Missing`] |
//! | 13 | close session | client | fixed: session number u32; the client sends nothing more in this session |
//! | 14 | session refused | bookie | [`SessionRefused`]; the last frame of the session |
//! | 15 | list holdings | client | [`ListHoldings`]; the bookie responds with 16 or 5 |
//! | 16 | holdings | bookie | [`Holdings`] |
//! | 17 | get load | client | [`GetLoad`]; the bookie responds with 18, or with 5 if its release is too old |
//! | 18 | load | bookie | [`Load`] |
//! | 19 | check replicas | client | [`CheckReplicas`]; the bookie responds with 20, or with 5 if its release is too old |
//! | 20 | replicas progress | bookie | [`ReplicasProgress`] |
//! | 21 | probe | client | [`Probe`]; the bookie responds with 22, or with 5 if its release is too old |
//! | 22 | probe result | bookie | [`ProbeResult`] |
//! | 23 | survey | admin | [`Survey`]; the bookie responds with 24, or with 5 if its release is too old |
//! | 24 | survey result | bookie | [`SurveyResult`] |
//! | 25 | read mirror | admin | [`ReadMirror`]; the bookie responds with any number of 26 |
//! | 26 | mirror batch | bookie | a batch of its mirror of the catalog |
//! | 27 | inspect | admin | [`Inspect`]; the bookie responds with 28 or 5 |
//! | 28 | inspection | bookie | [`Inspection`] |
//! | 29 | get ends | client | [`GetEnds`]; the bookie responds with 30, or with 5 if its release is too old |
//! | 30 | ends | bookie | [`Ends`] |
//! | 31 | run | bookie | fixed: a count u16, and then an entry or a [`Run`](crate::Run) that contains that many of the next requested or due entries |
//! | 32 | busy | bookie | empty: due entries wait for a disk that is completing other reads |
//! | 33 | receipt | both | fixed: a number u64, higher in each request; the bookie returns it in a [`Receipt`] once it has read the add stream so far, optionally with a share u64 |
//! | 34 | large entry | client | fixed: the length u64 of an entry of the current session, which follows in parts |
//! | 35 | entry part | client | the next bytes of that entry |
//! | 36 | filtered | bookie | empty: the push stream has only the entries of the request's filter |
//! | 37 | short read | client | fixed, [`ShortRead`]: tag u32; ledger, first entry, last entry, period and mask of the stripes, each u64; the writer's id in 16 bytes |
//! | 38 | short response | bookie | fixed, [`ShortResponse`]: tag u32, and the number u32 of frames 31 that follow |
//!
//! # Add streams
//! An add stream multiplexes all adds from one client to one bookie. With many ledgers that each have few
//! entries in flight, a stream per ledger would cost a packet and a wake-up per entry.
//!
//! An *add session* is the part of the stream that belongs to one ledger, place and tenure. The client
//! opens a session with frame 1, and numbers its sessions in ascending order. A stream supports up to
//! [`SESSIONS_MAX`] concurrent sessions; beyond that, the client opens another stream.
//!
//! - Frame 2 selects a session. Its entries (3) follow in ascending order, until the next frame 2. A frame
//!   9 among them reports the writer's last add confirmed, and has no response.
//! - The bookie sends frame 4 once all of the session's entries in the given range are durable.
//! - After frame 14, the bookie ignores further entries of that session. Other sessions are unaffected.
//! - The client closes every session with frame 13, even a refused one. The bookie need not respond to adds
//!   that are still outstanding.
//! - While the bookie asks the metastore about new sessions, it repeats frame 14 with the number [`LOOKUP_NOTICE`].
//!   The client then does not count that time against the bookie.
//! - Frame 5 refuses the whole stream, and implies nothing about any ledger.
//!
//! From protocol version 4 on, a client can fill a slow link without delaying its other sessions:
//! - It requests receipts (33) to learn how far the bookie has read. A receipt stands for all earlier ones too, and says
//!   nothing about durability.
//! - It may send an entry as frame 34 and any number of frames 35, with the frames of other sessions between them. The
//!   entry's session must be the current one for each part. The next frame 34, or the close of that session, discards an
//!   incomplete entry. The bookie refuses the stream if the next 64 KiB take more than 30 s.
//!
//! # Recovery streams and fences
//! On a recovery stream, the client may send any number of reads (6). A fence (7) is a single request with a
//! single response.
//!
//! # Short read streams
//! The client sends any number of short reads (37), for any ledgers, and the bookie responds in any order. It returns all
//! entries of a request after frame 38, or declines with the number 0. That says nothing about the entries. A bookie of
//! 0.1.8 refuses the stream (5). The client ends its direction only when it expects no response.
//!
//! # Push streams
//! The client opens a push stream with frame 10, and may grant credit (11) at any time. The bookie pushes
//! the entries of one stripe in ascending order, each as soon as it is durable locally and known to be
//! confirmed. It sends frame 9 whenever its last add confirmed advances, always before the entries that
//! this confirms.
//!
//! If the request specifies a last entry, the client guarantees that all entries up to it are confirmed. At
//! the end of a ledger, only the metastore may have that information. The bookie then need not send frame 9.
//! A range read uses such streams: it ends its direction after the request, and so grants no further credit.
//!
//! A range read of a striped ledger wants several stripes from one bookie. It asks for all entries, with a filter. A bookie
//! that applies the filter says so first (36), and treats the other entries as if they were not in the range. An earlier
//! release sends them, or reports them as missing, and the client discards that.
//!
//! For an entry of the stripe that it should have but cannot read, the bookie sends frame 12 and continues
//! with the next entry. It should have every entry up to the requested last one or, if none was requested,
//! every entry below the highest one on its disk.
//!
//! Frames 3 and 12 consume credit equal to their body size, and frame 31 that of its whole run; frames 9 and 32 are free. The bookie sends them only
//! while it has credit left, so the last one may overdraw it. The bookie closes the stream after the last
//! entry, or when nothing is due and the client has ended its direction. It drops the reads of a stream that the client
//! has stopped reading.

use std::time::Duration;

use crate::Refusal;

use bytes::Bytes;

pub use crate::proto::{
    CheckReplicas, DirectoryLoad, Ends, Exceptions, Fence, FenceStatus, FragmentDescriptor,
    GetEnds, GetLoad, Holding, Holdings, Inspect, Inspection, LedgerEnd, LedgerLabel, ListHoldings,
    Load, Missing, OpenPush, OpenSession, Probe, ProbeResult, Read, ReadMirror, Refused,
    ReplicaProgress, ReplicaSpan, ReplicaSpans, ReplicasProgress, SegmentLabel, SessionRefused,
    Survey, SurveyResult, UnenforcedPolicy,
};
pub use append::{Added, LOOKUP_NOTICE, Receipt, SESSIONS_MAX, decode_session, encode_session};
pub use push::Subscription;
pub use read::{ENDS_MAX, READ_ENTRIES_MAX};
pub use short_read::{ShortRead, ShortResponse};

/// How many buckets of a [`DirectoryLoad`]'s histograms span a doubling of the latency.
pub const BUCKETS_PER_DOUBLING: f64 = 4.0;

mod append;
mod label;
mod push;
mod read;
mod replicas;
mod short_read;

/// The maximum number of entry ids in [`Holding::sample`].
pub const SAMPLE_MAX: usize = 64;
/// How long a bookie waits for its disks before it responds to a [`Probe`].
pub const DISK_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The kinds of frames, as listed in the table of [`messages`](self).
pub mod kind {
    /// Opens an add session.
    pub const OPEN_SESSION: u8 = 1;
    /// Selects the add session of the following entries.
    pub const SESSION: u8 = 2;
    /// Carries one entry.
    pub const ENTRY: u8 = 3;
    /// Acknowledges entries.
    pub const ADDED: u8 = 4;
    /// Refuses a request or a stream.
    pub const REFUSED: u8 = 5;
    /// Requests entries.
    pub const READ: u8 = 6;
    /// Requests a ledger's fence status, and optionally fences the ledger first.
    pub const FENCE: u8 = 7;
    /// Returns a ledger's fence status.
    pub const FENCE_STATUS: u8 = 8;
    /// Reports a last add confirmed.
    pub const CONFIRMED: u8 = 9;
    /// Subscribes to one stripe of a ledger.
    pub const OPEN_PUSH: u8 = 10;
    /// Grants flow control credit to a push stream.
    pub const CREDIT: u8 = 11;
    /// Reports an entry that cannot be pushed.
    pub const MISSING: u8 = 12;
    /// Closes an add session.
    pub const CLOSE_SESSION: u8 = 13;
    /// Refuses the rest of an add session.
    pub const SESSION_REFUSED: u8 = 14;
    /// Requests a page of the ledgers that the bookie stores.
    pub const LIST_HOLDINGS: u8 = 15;
    /// Returns a page of the ledgers that the bookie stores.
    pub const HOLDINGS: u8 = 16;
    /// Requests the bookie's load counters.
    pub const GET_LOAD: u8 = 17;
    /// Returns the bookie's load counters.
    pub const LOAD: u8 = 18;
    /// Asks how complete some of the bookie's replicas are.
    pub const CHECK_REPLICAS: u8 = 19;
    /// Reports how complete these replicas are.
    pub const REPLICAS_PROGRESS: u8 = 20;
    /// Asks the bookie to test its data directories.
    pub const PROBE: u8 = 21;
    /// Reports the outcome of that test.
    pub const PROBE_RESULT: u8 = 22;
    /// Asks what the bookie can contribute to a restore of the metastore.
    pub const SURVEY: u8 = 23;
    /// Reports that.
    pub const SURVEY_RESULT: u8 = 24;
    /// Requests the bookie's mirror of the catalog.
    pub const READ_MIRROR: u8 = 25;
    /// Carries a batch of that mirror.
    pub const MIRROR_BATCH: u8 = 26;
    /// Asks which entries of a ledger the bookie stores.
    pub const INSPECT: u8 = 27;
    /// Lists these entries.
    pub const INSPECTION: u8 = 28;
    /// Asks how far the bookie has each of some ledgers.
    pub const GET_ENDS: u8 = 29;
    /// Reports that.
    pub const ENDS: u8 = 30;
    /// Returns several entries of a read or a tail.
    pub const RUN: u8 = 31;
    /// Reports that a push stream waits for a busy disk.
    pub const BUSY: u8 = 32;
    /// Asks, or reports, that the bookie has read an add stream up to here.
    pub const RECEIPT: u8 = 33;
    /// Begins an entry that is sent in parts.
    pub const LARGE_ENTRY: u8 = 34;
    /// Carries the next part of that entry.
    pub const ENTRY_PART: u8 = 35;
    /// Reports that a push stream applies the filter of its request.
    pub const FILTERED: u8 = 36;
    /// Requests a few confirmed entries.
    pub const SHORT_READ: u8 = 37;
    /// Precedes the entries of a short read, or declines it.
    pub const SHORT_RESPONSE: u8 = 38;
}

/// The size of the count at the start of a [`kind::RUN`] frame.
pub const RUN_COUNT_BYTES: usize = size_of::<u16>();

/// Splits the body of a [`kind::RUN`] frame into the number of entries that it returns, and its run.
pub fn decode_run(body: &Bytes) -> Option<(usize, Bytes)> {
    let count = u16::from_le_bytes(*body.first_chunk()?);
    (count > 0).then(|| (count.into(), body.slice(RUN_COUNT_BYTES..)))
}

/// Encodes the body of a frame that carries one number, such as [`kind::CONFIRMED`].
pub const fn encode_number(number: u64) -> [u8; 8] {
    number.to_le_bytes()
}

/// Decodes the body that [`encode_number`] returns. Returns `None` if it is too short.
pub fn decode_number(body: &[u8]) -> Option<u64> {
    u64_at(body, 0)
}

fn bad(why: &str) -> Refusal {
    Refusal::BadRequest(why.to_owned())
}

fn u64_at(body: &[u8], at: usize) -> Option<u64> {
    let bytes = body.get(at..at + 8)?.try_into().ok()?;
    Some(u64::from_le_bytes(bytes))
}
