//! The public interface of watches.

use std::fmt::{self, Debug, Formatter};

use async_trait::async_trait;

use crate::error::Error;
use crate::keys::{Change, Version};

/// A stream of changes to the keys with a prefix.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), inkfast_metastore::Error> {
/// use inkfast_metastore::{MemoryMetastore, Metastore, Scan, Transaction};
///
/// let store = MemoryMetastore::new();
/// // Read the present state, then watch from its revision: no change is missed between the two.
/// let page = store.scan(Scan::new("fruit/")).await?;
/// let mut watch = store.watch("fruit/", page.revision).await?;
///
/// store.commit(Transaction::new().put("fruit/apple", "red")).await?;
/// let changes = watch.next().await?;
/// assert_eq!(changes[0].key, "fruit/apple");
/// # Ok(())
/// # }
/// ```
///
/// A watch resumes at the next leader after a failover, without missing a change. If the new leader
/// has restarted and no longer has the changes in memory, the watch fails with
/// [`Error::Compacted`].
///
/// Drop a watch that you no longer read. If a call to [`next`](Self::next) was cancelled, its
/// response stays in a buffer that all requests of the process share.
pub struct Watch(Box<dyn ChangeSource>);

/// The changes of one watch.
#[async_trait]
pub(crate) trait ChangeSource: Send + Sync {
    /// See [`Watch::next`].
    async fn next(&mut self) -> Result<Vec<Change>, Error>;

    /// See [`Watch::seen`].
    fn seen(&self) -> Version;
}

impl Watch {
    pub(crate) fn new(source: impl ChangeSource + 'static) -> Self {
        Self(Box::new(source))
    }

    /// Waits for the next changes, and returns at least one. They are in the order of revisions, and
    /// all changes of a revision come together.
    ///
    /// This method is cancel safe, so it can be used in `select!`. It fails with
    /// [`Error::Compacted`] if the next changes are no longer in memory, and again on every later
    /// call. After [`Error::Unavailable`], the next call resumes where the watch left off.
    pub async fn next(&mut self) -> Result<Vec<Change>, Error> {
        self.0.next().await
    }

    /// Returns the revision up to which every change was returned. While [`next`](Self::next) waits, this passes
    /// the revisions without a change for this watch within seconds.
    #[doc(hidden)]
    pub fn seen(&self) -> Version {
        self.0.seen()
    }
}

impl Debug for Watch {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
