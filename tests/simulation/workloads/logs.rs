//! Named logs: clients take them over from each other, write, read, follow, trim and
//! delete them, and stand by for their leaders.

use std::time::Duration;

use bytes::Bytes;
use inkfast::{Log, LogOptions};

use super::Session;

pub(crate) use answers::Responses;

mod answers;
pub(crate) mod check;
mod cursors;
mod delete;
mod read;
mod standbys;
mod write;

pub(super) use cursors::consume;
pub(super) use delete::delete;
pub(super) use read::{follow, read};
pub(super) use standbys::stand_by;
pub(super) use write::write;

/// Few, so that clients meet.
pub(super) const NAMES: [&str; 2] = ["orders", "payments"];

/// Returns one of the logs, whose writers get small segments.
fn any_log(session: &Session) -> Log {
    let name = fastrand::choice(NAMES).unwrap_or(NAMES[0]);
    let options = LogOptions::default()
        .with_replication(session.any_replication())
        .with_segment_bytes(fastrand::u64(1000..200_000))
        .with_segment_age(Duration::from_secs(fastrand::u64(1..20)));
    session.client.log(name).with_options(options)
}

/// Returns the content of a record: always the same, and different from those of all others.
fn content(log: &str, epoch: u64, position: u64) -> Bytes {
    let mut content = format!("record {position} of epoch {epoch} of log {log}").into_bytes();
    let more = (epoch * 31 + position) % 61;
    // A few are large.
    let more = if more == 7 { 20_000 } else { more };
    content.resize(content.len() + usize::try_from(more).unwrap_or(0), b'.');
    content.into()
}
