//! The messages between clients and bookies: the bodies of the wire's frames.
//!
//! Each frame has a kind and a body. The first frame on a stream determines the stream's purpose.
//! Bodies marked *fixed* have a layout of their own, with little-endian numbers; a receiver ignores
//! bytes that a later version has appended. All other bodies are protobuf messages, which
//! `messages.proto` declares for clients in other languages.
//!
//! | kind | name | sender | body |
//! |---|---|---|---|
//! | 1 | open session | client | [`OpenSession`]; opens an add session on this stream |
//! | 2 | session | client | fixed: session number u32; the following entries belong to this session |
//! | 3 | entry | both | an encoded [`Entry`](crate::Entry) |
//! | 4 | added | bookie | fixed, [`Added`]: session number u32, first entry u64, last entry u64; optionally flags u8: 1 if a tail follows the ledger |
//! | 5 | refused | bookie | [`Refused`]; on an add stream or a push stream it is the last frame |
//! | 6 | read | client | [`Read`]; the bookie answers each entry id in order, with 3 or 5 |
//! | 7 | fence | client | [`Fence`]; the bookie answers with 8 or 5 |
//! | 8 | fence status | bookie | [`FenceStatus`] |
//! | 9 | confirmed | both | fixed: last add confirmed, an entry id u64 |
//! | 10 | open tail | client | [`OpenTail`]; the bookie sends 3, 9 and 12 until either side ends the stream |
//! | 11 | credit | client | fixed: number of bytes u64 that the bookie may push in addition |
//! | 12 | missing | bookie | [`Missing`] |
//! | 13 | close session | client | fixed: session number u32; the client sends nothing more in this session |
//! | 14 | session refused | bookie | [`SessionRefused`]; the last frame of the session |
//! | 15 | list holdings | client | [`ListHoldings`]; the bookie answers with 16 or 5 |
//! | 16 | holdings | bookie | [`Holdings`] |
//! | 17 | get load | client | [`GetLoad`]; the bookie answers with 18, or with 5 if it is of an earlier release |
//! | 18 | load | bookie | [`Load`] |
//! | 19 | check replicas | client | [`CheckReplicas`]; the bookie answers with 20, or with 5 if it is of an earlier release |
//! | 20 | replicas progress | bookie | [`ReplicasProgress`] |
//!
//! # Add streams
//! An add stream carries all adds of a client to one bookie. A stream for each ledger would cost a
//! packet and a wake-up for each entry where many ledgers have few entries at a time.
//!
//! An *add session* is the part of the stream that belongs to one ledger, one place and one tenure.
//! The client opens a session with 1 and numbers its sessions in ascending order. A stream can have
//! [`SESSIONS_MAX`] sessions at a time; for more, the client opens another stream.
//!
//! - A frame 2 selects a session. The entries (3) of that session follow in ascending order, until
//!   the next 2. A 9 between them reports the writer's last add confirmed, and has no answer.
//! - The bookie sends 4 when all entries of the session from the first to the last are on disk.
//! - After 14 the bookie ignores further entries of that session; the other sessions continue.
//! - The client closes every session with 13, also a refused one. The bookie need not answer adds
//!   that came before it.
//! - A 5 refuses the whole stream, and is no statement about any ledger.
//!
//! # Read streams and fences
//! On a read stream the client may send any number of 6. A fence (7) is one request with one
//! answer.
//!
//! # Push streams
//! The client opens a push stream with 10, and may send 11 at any time. The bookie pushes the
//! entries of one stripe in ascending order, each as soon as it is on disk there and known to be
//! confirmed. It sends 9 whenever its last add confirmed has increased, always before the entries
//! that this confirms.
//!
//! If the request names a last entry, the client guarantees that all entries up to it are
//! confirmed: for the end of a ledger, only the metastore may know that.
//!
//! The bookie sends 12 for an entry of the stripe that it should have but cannot read, and
//! continues with the next one. It should have every entry up to the requested last one; if the
//! request names none, every entry below the highest one on its disk.
//!
//! Each 3 and 12 uses up credit, in bytes of the body. The bookie sends them only while it has
//! credit left, so the last one may exceed it. A 9 costs nothing. After the last entry the bookie
//! ends the stream.

use crate::{LedgerId, Refusal};

pub use crate::proto::{
    CheckReplicas, Fence, FenceStatus, FragmentDescriptor, GetLoad, Holding, Holdings,
    ListHoldings, Load, Missing, OpenSession, OpenTail, Read, Refused, ReplicaProgress,
    ReplicaSpan, ReplicaSpans, ReplicasProgress, SessionRefused,
};
pub use append::{Added, SESSIONS_MAX, decode_session, encode_session};
pub use read::READ_ENTRIES_MAX;

mod append;
mod read;
mod replicas;
mod tail;

/// How many of its lowest entries a bookie lists for each ledger.
pub const SAMPLE_MAX: usize = 64;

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
    /// Requests that one stripe of a ledger is pushed.
    pub const OPEN_TAIL: u8 = 10;
    /// Grants more bytes to be pushed.
    pub const CREDIT: u8 = 11;
    /// Reports an entry that cannot be pushed.
    pub const MISSING: u8 = 12;
    /// Closes an add session.
    pub const CLOSE_SESSION: u8 = 13;
    /// Refuses the rest of an add session.
    pub const SESSION_REFUSED: u8 = 14;
    /// Requests what the bookie has.
    pub const LIST_HOLDINGS: u8 = 15;
    /// Lists what the bookie has.
    pub const HOLDINGS: u8 = 16;
    /// Requests what the bookie has done.
    pub const GET_LOAD: u8 = 17;
    /// Tells what the bookie has done.
    pub const LOAD: u8 = 18;
    /// Asks how much of some replicas the bookie has.
    pub const CHECK_REPLICAS: u8 = 19;
    /// Reports how much of these replicas the bookie has.
    pub const REPLICAS_PROGRESS: u8 = 20;
}

/// Encodes the body of a [`kind::CONFIRMED`] or [`kind::CREDIT`] frame.
pub const fn encode_number(number: u64) -> [u8; 8] {
    number.to_le_bytes()
}

/// Decodes the body of a [`kind::CONFIRMED`] or [`kind::CREDIT`] frame. Returns `None` if it is too
/// short.
pub fn decode_number(body: &[u8]) -> Option<u64> {
    u64_at(body, 0)
}

fn ledger(id: u64) -> Result<LedgerId, Refusal> {
    LedgerId::new(id).ok_or_else(|| bad("ledger id out of range"))
}

fn bad(why: &str) -> Refusal {
    Refusal::BadRequest(why.to_owned())
}

fn u64_at(body: &[u8], at: usize) -> Option<u64> {
    let bytes = body.get(at..at + 8)?.try_into().ok()?;
    Some(u64::from_le_bytes(bytes))
}
