//! The invariants of the archive.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use inkfast::ledger::LedgerId;
use inkfast::{Client, Error};
use inkfast_archive::internal::Lineage;
use inkfast_catalog::cursors::is_archive_cursor;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_metastore::RemoteMetastore;
use tokio::time::sleep;

use super::{FAR, NAMES, User, World};
use crate::cluster::security::FOREIGN_LOG;
use crate::oracle::Oracle;
use crate::workloads::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Checks that the bucket has every confirmed record that retention or `trim_consumed` has deleted, or the archiver
/// has passed. Never returns.
pub(crate) async fn watch(store: RemoteMetastore, world: World, oracle: Oracle) -> bool {
    let catalog = Catalog::new(Arc::new(store));
    let check = async |name| -> Result<(), CatalogError> {
        let Some(log) = catalog.log(name).await?.filter(|log| !log.value.deleting) else {
            return Ok(());
        };
        let require = |end, why| {
            if let Some(position) = missing(&world, name, log.value.id, end) {
                oracle.violation(format!(
                    "the bucket lacks record {position} of log {name}, but {why} {end}"
                ));
            }
        };
        require(log.value.first(), "the log begins at");
        for (cursor, position) in catalog.cursors(log.value.id).await? {
            if is_archive_cursor(&cursor) && position != FAR {
                require(position, "the cursor is at");
            }
        }
        Ok(())
    };
    loop {
        for name in NAMES {
            // The metastore may be down.
            let _ = check(name).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a confirmed record before a position that the bucket must have, and lacks.
fn missing(world: &World, name: &str, id: LedgerId, end: u64) -> Option<u64> {
    let (from, id, history) = (world.owed_from(name).min(end), id.get(), world.history());
    let stored = world.objects.records(id);
    let mut owed = history
        .confirmed
        .range((id, from)..(id, end))
        .map(|((_, position), epoch)| (*epoch, *position));
    owed.find(|record| !stored.contains(record)).map(|(_, position)| position)
}

/// Runs a last pass without faults. Then the bucket alone must have all confirmed records of the logs that exist.
pub(crate) async fn finish(session: Session, world: World) {
    let user = User { archive: world.archive(&session.oracle), session, world };
    let mut outcome = user.finish().await;
    for _ in 0..5 {
        if outcome.is_err() {
            sleep(Duration::from_secs(3)).await;
            outcome = user.finish().await;
        }
    }
    if let Err(error) = outcome {
        user.session.oracle.violation(format!("the last pass has failed: {error}"));
    }
}

impl User {
    async fn finish(&self) -> Result<(), Error> {
        let Session { client, oracle, .. } = &self.session;
        self.archive.init().await?;
        // The archiver may only read.
        let admin = Client::connect(self.session.configs.admin.clone()).await?;
        for log in NAMES.map(|name| admin.log(name)) {
            // The takeover makes the last records of a crashed writer visible.
            log.take_over().await?.close().await?;
            for (cursor, _) in
                log.cursors().await?.into_iter().filter(|(_, position)| *position == FAR)
            {
                log.cursor(&cursor).delete().await?;
            }
        }
        self.archiver()?.pass(None, &|_| {}).await?.failed.into_values().try_for_each(Err)?;
        for name in NAMES {
            let Some(known) = client.catalog().log(name).await? else { continue };
            if let Some(position) = missing(&self.world, name, known.value.id, u64::MAX) {
                oracle.violation(format!(
                    "the last pass has not stored record {position} of log {name}"
                ));
            }
            oracle.add("logs trimmed behind the archiver", usize::from(known.value.first() > 0));
        }
        let logs = self.archive.contents(None).await?.logs;
        let lineage = Lineage::read(&self.archive, &logs).await?;
        for log in logs.iter().filter(|log| log.name != FOREIGN_LOG) {
            let (mut next, end) =
                (self.world.owed_from(&log.name), lineage.index(log, None).positions().end);
            let mut batches = lineage.source(log, None).read(&self.archive, next..end);
            while let Some(batch) = batches.try_next().await? {
                for record in batch {
                    self.world.check_record(&record, next, oracle);
                    next += 1;
                }
            }
        }
        Ok(())
    }
}
