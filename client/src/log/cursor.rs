//! Cursors: the stored positions of a log's consumers.

use inkfast_metastore::Version;

use super::Log;
use crate::Error;

/// A consumer's position in a log, stored in the metastore under a name.
///
/// ```
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let client = cluster.client().await?;
/// let log = client.log("orders");
/// # log.take_over().await?.append("first").await?.await?;
/// let cursor = log.cursor("billing");
/// let (position, version) = cursor.get().await?; // initially 0
///
/// let mut records = log.read(position..);
/// let mut next = position;
/// while let Some(record) = records.next().await {
///     next = record?.position + 1;
/// }
/// // Fails if another instance of the consumer has moved the cursor since.
/// cursor.set(next, version).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Cursor {
    log: Log,
    name: String,
}

/// The version of a cursor, for compare-and-set with [`Cursor::set`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorVersion(Option<Version>);

impl Cursor {
    pub(super) fn new(log: Log, name: &str) -> Self {
        Self { log, name: name.to_owned() }
    }

    /// Returns the position, and the version to pass to [`set`](Self::set). A cursor that was never set is at
    /// position 0.
    pub async fn get(&self) -> Result<(u64, CursorVersion), Error> {
        let read = async {
            let log = self.log.metadata().await?.value;
            Ok(self.log.client.catalog().cursor(log.id, &self.name).await?)
        };
        let (position, version) = self.log.client.runtime().run(read).await?.unzip();
        Ok((position.unwrap_or_default(), CursorVersion(version)))
    }

    /// Moves the cursor if it still has this version, and returns the new version. Fails with
    /// [`Error::CursorMoved`] if another consumer has moved it.
    pub async fn set(&self, position: u64, version: CursorVersion) -> Result<CursorVersion, Error> {
        self.log.client.runtime().run(self.move_to(position, version)).await
    }

    async fn move_to(&self, position: u64, version: CursorVersion) -> Result<CursorVersion, Error> {
        let catalog = self.log.client.catalog();
        loop {
            let log = self.log.metadata().await?;
            let target = (self.log.name(), &log);
            let moved = catalog.move_cursor(target, &self.name, version.0, position).await?;
            if moved.is_some() {
                return Ok(CursorVersion(moved));
            }
            let found = catalog.cursor(log.value.id, &self.name).await?;
            if found.map(|(_, version)| version) != version.0 {
                return Err(Error::CursorMoved(self.name.clone()));
            }
            // The log has changed before the cursor was created.
        }
    }

    /// Deletes the cursor of a consumer that will not return. Afterwards it reads as position 0.
    pub async fn delete(&self) -> Result<(), Error> {
        let delete = async {
            let log = self.log.metadata().await?.value;
            Ok(self.log.client.catalog().delete_cursor(log.id, &self.name).await?)
        };
        self.log.client.runtime().run(delete).await
    }
}
