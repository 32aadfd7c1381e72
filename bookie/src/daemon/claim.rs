//! Startup checks: which bookie owns the directories, whether another process uses them, and
//! whether they are stale.

use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::Catalog;
use inkfast_catalog::directories::DirectoryState;
use inkfast_metastore::{Metastore, RemoteMetastore};
use inkfast_protocol::admission::Admission;
use inkfast_wire::Endpoint;
use tokio::time::sleep;
use uuid::Uuid;

use super::config::{Config, Options};
use super::{rejoin, standby};
use crate::cluster::history::HistoryCheck;
use crate::cluster::newcomer::NewBookie;
use crate::cluster::predecessor::Predecessor;
use crate::cluster::read_only;
use crate::cluster::registration::{add_cookie, fence_writers};
use crate::cluster::stale_directories::{self, Start};
use crate::directories::LedgerDirectories;
use crate::directories::numbers::FORGOTTEN_BELOW;
use crate::directories::open_directory::OpenDirectory;
use crate::directories::ownership::{
    self, CheckedDirectories, ClaimedDirectories, GivenDirectories,
};
use crate::service::writers::Writers;
use crate::{Error, preparation};

/// How often a starting bookie looks again at a metastore that it refuses.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(1);

/// Determines which bookie the directories belong to, or formats them for a new one. Waits for the
/// metastore, and until no other process of the bookie is registered. Adds a rollback that the directories declare to
/// the options.
pub(super) async fn claim_directories(
    config: &Config,
    declared: &mut Options,
    endpoint: &Endpoint,
    metastore: &Arc<RemoteMetastore>,
    catalog: &Catalog,
) -> Result<(ClaimedDirectories, Predecessor, HistoryCheck), Error> {
    let name = config.identity.name().name.clone();
    let dirs = config.dirs.clone();
    let disks = config.disks.clone();
    let executor = disks.executor();

    // We check the directories before we wait for the metastore, so that configuration errors are reported at once.
    let named_by_operator = config.rejoin_empty;
    let mut options = *declared;
    let check = move || {
        let given = ownership::open(&disks, &dirs)?;
        let is_rolled_back = preparation::check_marks(&given.opened, options.is_rolled_back)?;
        // Empty directories may replace the lost ones of a bookie. With `rejoins_in_place`, the remaining directories
        // can name that bookie instead of the operator.
        let rejoining_bookie = if named_by_operator.is_none() && options.rejoins_in_place {
            ownership::partly_lost(&given)
        } else {
            named_by_operator
        };
        let checked = ownership::check(given, rejoining_bookie)?;
        Ok::<_, Error>((checked.generation(), checked, is_rolled_back))
    };
    let (generation, mut checked, is_rolled_back) = executor.run(check).await?;
    options.is_rolled_back = is_rolled_back;
    *declared = options;

    let usable_disks = checked.usable().into_iter().map(|(directory, _)| directory.disk).collect();
    let history = HistoryCheck::load(Arc::clone(metastore) as _, usable_disks, executor).await;
    let search =
        MetastoreSearch { config, options, endpoint, metastore, history: &history, generation };
    let cluster = loop {
        search.serve_restores_until_found(&checked).await?;
        let admitted = async {
            let cluster = metastore.cluster().await.map_err(inkfast::Error::from)?;
            admit(config, options, endpoint, catalog, &mut checked).await?;
            Ok(cluster)
        };
        match admitted.await {
            // The metastore has become unavailable again, so we go back to waiting for it.
            Err(Error::Catalog(error)) if error.is_metastore_unavailable() => {}
            admitted => break admitted?,
        }
    };

    let own_name = name.clone();
    let claim = move || ownership::claim(checked, cluster, &own_name);
    let claimed = executor.run(claim).await?;
    // From now on, a rollback of the metastore is recorded in the newly formatted directories too.
    history.record_on(claimed.usable.iter().map(|(it, _)| Arc::clone(&it.disk)).collect());

    let predecessor = Predecessor {
        catalog: catalog.clone(),
        endpoint: endpoint.clone(),
        bookie: claimed.bookie.id,
        ended: claimed.ended.clone(),
        directories: claimed.usable.iter().map(|(directory, _)| directory.clone()).collect(),
        executor,
    };
    loop {
        let waited = async {
            add_cookie(catalog, claimed.bookie.id, &name).await?;
            predecessor.wait_until_ended().await
        };
        match waited.await {
            Ok(_) => return Ok((claimed, predecessor, history)),
            // While the metastore is down, we serve a restore.
            Err(Error::Catalog(error)) if error.is_metastore_unavailable() => {
                let opened = predecessor.directories.clone();
                let given = GivenDirectories { opened, unavailable: Vec::new() };
                // The claim has consumed the first check, and may have formatted directories since.
                let checked = executor.run(move || ownership::check(given, None)).await?;
                search.serve_restores_until_found(&checked).await?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// The search of a starting bookie for its metastore.
struct MetastoreSearch<'a> {
    config: &'a Config,
    options: Options,
    endpoint: &'a Endpoint,
    metastore: &'a RemoteMetastore,
    history: &'a HistoryCheck,
    /// The newest generation of the metastore that the directories know.
    generation: u64,
}

impl MetastoreSearch<'_> {
    /// Waits for a metastore that was not rolled back, and responds to `metastore recover` in the meantime.
    async fn serve_restores_until_found(&self, checked: &CheckedDirectories) -> Result<(), Error> {
        let Self { config, options, endpoint, history, .. } = *self;
        let until_verified = async {
            loop {
                // Directories that are all empty belong to no cluster yet.
                let cluster = checked.identity().map(|bookie| bookie.cluster);
                self.find_metastore(cluster).await?;
                match history.verify().await {
                    Ok(_) => return Ok(()),
                    Err(error) => tracing::debug!(%error, "metastore not verified, retrying"),
                }
                sleep(REFUSAL_INTERVAL).await;
            }
        };
        standby::serve_until(config, options, checked, endpoint, history, until_verified).await
    }

    /// Waits for the metastore of a cluster, that of the directories if they have one. Members of other clusters,
    /// and those from before the newest restore that the bookie knows, do not count.
    async fn find_metastore(&self, cluster: Option<Uuid>) -> Result<(), Error> {
        if let Some(cluster) = cluster {
            // The endpoint does the filtering. Each restore gives the metastore a higher generation.
            self.endpoint.adopt_or_match_cluster(cluster);
            self.endpoint.learn_generation(self.generation);
        }

        let available = self.metastore.wait_until_available().await;
        available.map_err(|error| match cluster {
            Some(cluster) => Error::directory(
                &self.config.dirs[0],
                format!(
                    "the directory belongs to cluster {cluster}, but no metastore of that cluster \
                     accepts this bookie; specify a directory and a metastore of the same cluster: \
                     {error}"
                ),
            ),
            None => inkfast::Error::from(error).into(),
        })
    }
}

/// Fails unless the metastore lets these directories start, as a known bookie or as a new one. Records which lost
/// directories they replace. Can be repeated.
async fn admit(
    config: &Config,
    options: Options,
    endpoint: &Endpoint,
    catalog: &Catalog,
    checked: &mut CheckedDirectories,
) -> Result<(), Error> {
    let name = &config.identity.name().name;
    let addresses = config.own_addresses();
    // If all directories are empty, they replace those of the bookie that last had our address, if there is one.
    if options.rejoins_in_place && checked.bookie().is_none() {
        checked.rejoined = rejoin::last_at(catalog, &addresses).await?;
    }
    let newcomer = NewBookie { catalog, endpoint, dir: &config.dirs[0], name, addresses };
    let Some(bookie) = checked.bookie() else {
        // This is a new bookie, which must not take the place of another one by mistake.
        return newcomer.check(options.checks_place).await;
    };

    if catalog.is_decommissioned(bookie).await? {
        return Err(Error::Decommissioned { dir: config.dirs[0].clone(), bookie });
    }
    newcomer.check_running(Some(bookie)).await?;
    // A certificate with another name than the directories have is accepted only if the cookie has that name too.
    if checked.renamed(name).is_some()
        && catalog.cookie(bookie).await?.is_none_or(|cookie| cookie.name != *name)
    {
        return Err(checked.other_name(name));
    }

    if checked.rejoined.is_some() {
        rejoin::wait_until_absent(catalog, endpoint, bookie, name).await?;
        let kept_journals = checked.journals();
        let new_journals = checked.new_journals();
        catalog.replace_lost_directories(bookie, &kept_journals, &new_journals).await?;
    }
    Ok(())
}

/// Determines which records may be missing because the directories or the metastore were rolled
/// back, and records that this process now uses the directories. Returns their states, and the
/// writers that may be admitted. Waits for the metastore.
pub(super) async fn check_directories(
    metastore: &RemoteMetastore,
    predecessor: Predecessor,
    options: Options,
    process: Uuid,
    directories: &LedgerDirectories,
) -> Result<(Vec<DirectoryState>, Writers), Error> {
    let catalog = predecessor.catalog.clone();
    // A restored metastore may have forgotten fences, so we refuse all writers from before the last restore.
    while let Err(error) = fence_writers(&catalog, directories).await {
        wait_if_unavailable(metastore, error).await?;
    }

    // A drained bookie must not register as writable, not even for a moment.
    let roster = loop {
        match catalog.roster().await {
            Ok(roster) => break roster,
            Err(error) => wait_if_unavailable(metastore, error.into()).await?,
        }
    };
    read_only::apply(&roster, predecessor.bookie, directories);

    loop {
        let attempt = async {
            let registration = predecessor.wait_until_ended().await?;
            let Options { is_rolled_back, .. } = options;
            let start = Start { bookie: predecessor.bookie, process, registration, is_rolled_back };
            check_start(&catalog, start, directories).await
        };
        match attempt.await {
            Ok(Some(checked)) if options.is_rolled_back => {
                for directory in directories.open_directories() {
                    directory.on_disk(|disk| preparation::remove_rollback_marks(&*disk)).await;
                }
                return Ok(checked);
            }
            Ok(Some(checked)) => return Ok(checked),
            // Another process got in first, so we wait for it to end.
            Ok(None) => {}
            Err(Error::Catalog(error)) => wait_if_unavailable(metastore, error).await?,
            Err(error) => return Err(error),
        }
    }
}

/// Makes one attempt of [`check_directories`]. Returns none if another process has registered in the meantime.
async fn check_start(
    catalog: &Catalog,
    start: Start,
    directories: &LedgerDirectories,
) -> Result<Option<(Vec<DirectoryState>, Writers)>, Error> {
    // We ask this first, because the check below records the directories in the metastore.
    let is_first_start = catalog.directories_of(start.bookie).await?.is_empty();
    let Some(states) = stale_directories::check(catalog, start, directories).await? else {
        return Ok(None);
    };

    // A bookie that has run before may have lost the fence of any existing ledger. The new id separates those ledgers
    // from later ones.
    let admission = if is_first_start {
        Admission::default()
    } else {
        Admission::after_restart(catalog.next_ledger_id().await?)
    };
    let admission = admission.with_forgotten_below(directories.highest(FORGOTTEN_BELOW).await);
    Ok(Some((states, Writers::new(catalog.clone(), admission))))
}

/// Returns the journal of each directory, and the incarnation that this process has given the directory.
pub(super) fn started_with(
    directories: &LedgerDirectories,
    states: &[DirectoryState],
) -> Vec<(Uuid, u64)> {
    let journals = directories.open_directories().map(OpenDirectory::journal);
    journals.zip(states.iter().map(|state| state.incarnation)).collect()
}

/// Waits for the metastore if the error is that it was unavailable, so that the caller can retry.
/// Returns any other error.
async fn wait_if_unavailable(
    metastore: &RemoteMetastore,
    error: inkfast::Error,
) -> Result<(), Error> {
    if !error.is_metastore_unavailable() {
        return Err(error.into());
    }
    Ok(metastore.wait_until_available().await.map_err(inkfast::Error::from)?)
}
