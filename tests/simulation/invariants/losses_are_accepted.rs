//! Every confirmed record is readable, or inside a range that an admin has accepted.

use std::collections::BTreeMap;
use std::ops::Range;

use inkfast::{Bytes, Error, Log};

/// What the writers of a log and the admin were told.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) confirmed: BTreeMap<u64, Bytes>,
    /// The positions that the admin was shown, and has given up.
    pub(crate) accepted: Vec<Range<u64>>,
}

/// Reads a log as a consumer does that skips losses. Returns how many confirmed records are lost.
pub(crate) async fn check(log: &Log, history: &History) -> Result<usize, String> {
    let (mut unread, mut records) = (history.confirmed.clone(), log.read(..));
    while let Some(record) = records.next().await {
        match record {
            Ok(record) if unread.remove(&record.position).is_none_or(|it| it == record.bytes) => {}
            Err(Error::Lost { to, .. }) => records = log.read(to..),
            other => return Err(format!("log {} has returned {other:?}", log.name())),
        }
    }
    match unread.keys().find(|position| !history.accepted.iter().any(|it| it.contains(position))) {
        Some(position) => Err(format!(
            "log {} has lost position {position}, which no admin has accepted",
            log.name()
        )),
        None => Ok(unread.len()),
    }
}
