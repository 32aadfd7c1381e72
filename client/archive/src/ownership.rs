//! Keeps a cluster out of another cluster's archive. A restore would take the intruder's logs for the newest ones.
//!
//! A cluster *succeeds* another one if it has restored all logs of the archive, or one of them under its own name. A
//! rehearsal restores a log under another name, and so does not count.

use futures::stream::TryStreamExt;
use inkfast::internal::Origin;
use inkfast::{Client, Error};
use uuid::Uuid;

use crate::Archive;

/// Fails if the archive with this id has only logs of other clusters, none of which the client's cluster succeeds.
/// Returns false if it has no log yet, so that another cluster may still take it.
pub(crate) async fn check(client: &Client, archive: &Archive, id: Uuid) -> Result<bool, Error> {
    let own = client.cluster_id();
    let clusters = archive.clusters(own).await?;
    let Some(owner) = clusters.first() else { return Ok(false) };
    if clusters.iter().any(|cluster| Some(*cluster) == own) {
        return Ok(true);
    }

    let catalog = client.catalog();
    let mut origins = catalog.scan_origins();
    while let Some(stored) = origins.try_next().await? {
        let has_own_name = stored.log == stored.name;
        let is_archived = |origin: Origin| clusters.contains(&origin.log.cluster);
        if has_own_name && Origin::of_stored(stored).is_some_and(is_archived) {
            return Ok(true);
        }
    }
    if catalog.has_restored_all(id).await? {
        return Ok(true);
    }
    Err(Error::Invalid(format!(
        "the archive {archive} belongs to the cluster {owner}: give this cluster an archive of its own with `inkfast \
         archive init`, or if it replaces that cluster, first run `inkfast archive restore --all`"
    )))
}
