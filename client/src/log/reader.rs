//! A reader that stays open.

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use inkfast_protocol::log::VersionedLog;

use super::Log;
use super::chain::Chain;
use super::records::{self, Next, Records};
use crate::Error;

/// Reads a log, and remembers its segments and which records are confirmed. Clones share what they know.
///
/// Reading such records again needs no request to the metastore, so it is as fast as reading a ledger, and works
/// during a metastore outage. The metastore is asked for each segment once, and whenever a read goes beyond the
/// records that are known to be confirmed.
///
/// A reader stays with the log that it has found first: if that is deleted and created again, it fails with
/// [`Error::LogDeleted`](crate::Error::LogDeleted). It may return trimmed or deleted records until the bookies
/// have removed them.
#[derive(Clone)]
pub struct LogReader(pub(super) Chain);

impl LogReader {
    pub(super) fn new(log: Log) -> Self {
        Self(Chain::new(log))
    }

    /// Reads the log's metadata. From then on, the reader stays with that log.
    #[doc(hidden)]
    pub async fn pin(&self) -> Result<Arc<VersionedLog>, Error> {
        let log = &self.0.log;
        self.0.note_log(Some(log.client.runtime().run(log.metadata()).await?))
    }

    /// Reads a range of records, like [`Log::read`].
    pub fn read(&self, positions: impl RangeBounds<u64>) -> Records {
        records::read(self.0.clone(), &positions, u64::MAX)
    }

    /// Reads from a position on and waits for new records, like [`Log::tail`].
    pub fn tail(&self, from: u64) -> Records {
        records::tail(self.0.clone(), Next::At(from))
    }

    pub(super) fn tail_new(self) -> Records {
        records::tail(self.0, Next::End)
    }
}

impl fmt::Debug for LogReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogReader").field("log", &self.0.log.name).finish_non_exhaustive()
    }
}
