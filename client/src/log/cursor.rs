//! Cursors: the stored positions of a log's consumers.

use inkfast_catalog::CatalogError;
use inkfast_metastore::Version;

use super::Log;
use crate::Error;

/// A consumer's position in a log, stored in the metastore under a name.
///
/// A cursor belongs to the client that creates it, by the name in its certificate. That client needs the permission
/// to read the log. Other clients need the permission to delete the log, because moving a cursor can delete records.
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
        let (version, position) = self.log.client.runtime().run(read).await?.unzip();
        Ok((position.unwrap_or_default(), CursorVersion(version)))
    }

    /// Moves the cursor if it still has this version, and returns the new version. Fails with
    /// [`Error::CursorMoved`] if another consumer has moved it.
    pub async fn set(&self, position: u64, version: CursorVersion) -> Result<CursorVersion, Error> {
        let moved =
            self.log.client.runtime().run(self.change(Some(position), Some(version))).await?;
        Ok(CursorVersion(Some(moved)))
    }

    /// Deletes the cursor of a consumer that will not return. Afterwards it reads as position 0.
    pub async fn delete(&self) -> Result<(), Error> {
        self.log.client.runtime().run(self.change(None, None)).await.map(drop)
    }

    /// Moves or deletes the cursor if it has the expected version, or whatever its version is.
    async fn change(
        &self,
        position: Option<u64>,
        expected: Option<CursorVersion>,
    ) -> Result<Version, Error> {
        let catalog = self.log.client.catalog();
        let mut log = self.log.metadata().await?;
        let (id, mut version) = (log.value.id, expected.and_then(|expected| expected.0));
        loop {
            match catalog
                .change_cursor((self.log.name(), &log), &self.name, version, position)
                .await
            {
                Err(CatalogError::Conflict { .. }) => {}
                changed => return Ok(changed?),
            }
            // The conflict may be due to the log, its retention policy or another cursor.
            log = self.log.metadata().await?;
            if log.value.id != id {
                return Err(Error::LogDeleted(self.log.name.to_string()));
            }
            version = catalog.cursor(id, &self.name).await?.map(|(version, _)| version);
            if expected.is_some_and(|expected| expected.0 != version) {
                return Err(Error::CursorMoved(self.name.clone()));
            }
        }
    }
}
