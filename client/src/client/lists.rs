//! Lists the logs, the ledgers and the bookies of a cluster.

use std::collections::BTreeSet;

use futures::TryFutureExt;
use futures::stream::TryStreamExt;
use inkfast_catalog::access::Subject;
use inkfast_catalog::{CatalogError, ScanStream};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use tokio::time::sleep;

use super::permissions::Permissions;
use crate::items::RESUME_DELAY;
use crate::{Client, Error, Items};

/// A bookie of the cluster, as the metastore knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BookieInfo {
    /// The bookie's id.
    pub id: BookieId,
    /// Whether it is registered. A bookie that has crashed remains so until its lease expires.
    pub is_running: bool,
    /// Its addresses, as `host:port`. Empty unless it is running.
    pub addresses: Vec<String>,
    /// Its rack, if it is running and has one.
    pub rack: Option<String>,
    /// Why it accepts no new entries, if it is running but read-only.
    pub read_only: Option<String>,
    /// The size of its disks in bytes, or 0 unless it is running.
    pub capacity_bytes: u64,
    /// The free space on them.
    pub free_bytes: u64,
}

/// A list of ledgers that is being read.
struct LedgerList {
    client: Client,
    namespace: Option<String>,
    ledgers: ScanStream<LedgerMetadata>,
    /// None until the first request.
    permissions: Option<Permissions>,
    last_returned: Option<LedgerId>,
}

impl Client {
    /// Returns the names of the logs on which the client has a permission, sorted. Fails with
    /// [`Error::PermissionDenied`] if it has no grant for any log.
    pub async fn list_logs(&self) -> Result<Vec<String>, Error> {
        let list = async {
            let permissions = Permissions::read(self).await?;
            permissions.check_may_list_logs()?;
            let names: BTreeSet<_> = self.catalog.log_names().try_collect().await?;
            self.catalog.check_not_rolled_back().await?;
            let is_visible = |name: &String| permissions.may_list(&Subject::Log(name.clone()));
            Ok(names.into_iter().filter(is_visible).collect())
        };
        self.runtime().run(list).await
    }

    /// Returns all bookies that have not been decommissioned, running or not, sorted by id.
    pub async fn list_bookies(&self) -> Result<Vec<BookieInfo>, Error> {
        let roster = self.runtime().run(self.catalog.roster().err_into()).await?;
        let bookies = roster.bookies.iter().map(|(&id, entry)| {
            let is_running = entry.is_running;
            // A bookie that is down is listed with empty values.
            let registration =
                if is_running { entry.registration.clone() } else { Default::default() };
            BookieInfo {
                id,
                is_running,
                addresses: registration.addresses,
                rack: registration.rack,
                read_only: registration.read_only,
                capacity_bytes: registration.capacity_bytes,
                free_bytes: registration.free_bytes,
            }
        });
        Ok(bookies.collect())
    }

    /// Lists the ledgers of one namespace, or of all namespaces, in ascending id order. The stream fetches them
    /// from the metastore page by page. It has only the ledgers on which the client has a permission, and fails with
    /// [`Error::PermissionDenied`] if no ledger could be among them. It skips a ledger whose metadata cannot be decoded,
    /// with a warning.
    pub fn list_ledgers(&self, namespace: Option<&str>) -> Items<LedgerMetadata> {
        let ledgers = self.catalog.ledgers(namespace);
        let list = LedgerList {
            client: self.clone(),
            namespace: namespace.map(str::to_owned),
            ledgers,
            permissions: None,
            last_returned: None,
        };
        Items::resuming(list, |mut list, has_failed| async move {
            let runtime = list.client.runtime().clone();
            let next = runtime.run(list.next(has_failed)).await;
            (list, next)
        })
    }
}

impl LedgerList {
    /// Returns the next ledger. After a failure, the listing starts over, and skips the ledgers already returned.
    async fn next(&mut self, has_failed: bool) -> Result<Option<LedgerMetadata>, Error> {
        if has_failed {
            sleep(RESUME_DELAY).await;
            self.ledgers = self.client.catalog.ledgers(self.namespace.as_deref());
        }
        let permissions = match &self.permissions {
            Some(permissions) => permissions,
            None => {
                let permissions = Permissions::read(&self.client).await?;
                permissions.check_may_list_ledgers(self.namespace.as_deref())?;
                self.permissions.insert(permissions)
            }
        };
        loop {
            match self.ledgers.try_next().await {
                Err(error @ CatalogError::Corrupt { .. }) => {
                    tracing::warn!(%error, "ledger skipped")
                }
                Err(error) => return Err(error.into()),
                Ok(None) => {
                    self.client.catalog.check_not_rolled_back().await?;
                    return Ok(None);
                }
                Ok(Some(metadata)) => {
                    // The listing is in ascending id order.
                    let is_new = self.last_returned.is_none_or(|last| metadata.ledger > last);
                    if is_new && permissions.may_list(&Subject::of(&metadata)) {
                        self.last_returned = Some(metadata.ledger);
                        return Ok(Some(metadata));
                    }
                }
            }
        }
    }
}
