//! The seam to the crate `inkfast-archive`, which has the records that were trimmed.

use std::ops::Range;

use futures::stream::{BoxStream, TryStreamExt};
use inkfast_protocol::LedgerId;
use uuid::Uuid;

use super::Log;
use super::record::Record;
use crate::Error;
use crate::runtime::ClientRuntime;

/// Records in order, several at a time. The stream ends after an error.
pub type Batches = BoxStream<'static, Result<Vec<Record>, Error>>;

/// A source of trimmed records for [`Client::with_archive`](crate::Client::with_archive). The crate `inkfast-archive`
/// implements it.
pub trait ArchiveSource: Send + Sync + 'static {
    /// Yields every record of a range, or an error. It looks for them only when the stream is polled.
    #[doc(hidden)]
    fn read(&self, log: LogIdentity, positions: Range<u64>) -> Batches;
}

/// Tells a log from all others that have had its name, in any cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogIdentity {
    /// The log's name.
    pub name: String,
    /// The id of its cluster.
    pub cluster: Uuid,
    /// Its id in that cluster.
    pub id: u64,
}

/// A read from an archive in progress.
pub(super) struct ArchivedRecords {
    batches: Batches,
    /// The first position that the bookies have.
    first: u64,
}

impl Log {
    /// Returns the identity of the log with this id, which the client has read from the metastore.
    #[doc(hidden)]
    pub fn identity(&self, id: LedgerId) -> Result<LogIdentity, Error> {
        let cluster = self.client.bookies().connections().endpoint().cluster();
        let unknown = || Error::Invalid("the client has not connected to a cluster".to_owned());
        Ok(LogIdentity {
            name: self.name.to_string(),
            cluster: cluster.ok_or_else(unknown)?,
            id: id.get(),
        })
    }
}

impl ArchivedRecords {
    pub(super) fn new(batches: Batches, first: u64) -> Self {
        Self { batches, first }
    }

    pub(super) async fn next(
        &mut self,
        runtime: &ClientRuntime,
    ) -> Result<Option<Vec<Record>>, Error> {
        runtime.run(self.batches.try_next()).await.map_err(|error| self.limited(error))
    }

    /// Lets a reader resume on the bookies if the archive continues only later, or not at all.
    fn limited(&self, mut error: Error) -> Error {
        if let Error::Trimmed { first: to, .. }
        | Error::Lost { to, .. }
        | Error::Diverged { to, .. } = &mut error
        {
            *to = self.first.min(*to);
        }
        error
    }
}
