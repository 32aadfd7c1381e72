//! The policy of short reads, range reads and tails: which replica is asked, and how long it may take.
//!
//! * A [`Ranking`] orders the replicas. Each read begins with the one that follows from the client's [`Latencies`], and
//!   from the bookies that it knows to be down.
//! * A [`Wait`] says when a bookie is late, so that another one is asked, and when a request has failed.
//! * Only the [`Reader`](crate::reader::Reader) calls an entry unreadable. A short read that gets no entries, and a tail
//!   that has tried all replicas, continue as a range read.

pub use latencies::Latencies;
pub use patience::Patience;
pub use ranking::Ranking;
pub use wait::{Limits, NetworkPath, Timer, Wait};

mod latencies;
mod patience;
mod ranking;
mod wait;
