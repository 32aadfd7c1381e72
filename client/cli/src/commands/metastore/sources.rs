//! The backups and member directories that a recovery is given.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use inkfast::internal::LogIdentity;
use inkfast_catalog::LEDGER_IDS;
use inkfast_catalog::backup::Backup as Settings;
use inkfast_catalog::mirror::Snapshot;
use inkfast_control::metastore_recovery::SnapshotSummary;
use inkfast_metastore_server::{BackupContents, BackupSummary, read_backup};
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::unreadable::{Chosen, Unreadable, check_superseded};
use crate::error::CommandError;
use crate::output::note;

/// The contents of a backup, or of a member's directory.
pub(super) struct Backup {
    pub(super) path: PathBuf,
    pub(super) summary: BackupSummary,
    pub(super) snapshot: Snapshot,
    next_ledger: u64,
}

/// A path to read a [`Backup`] from.
struct Source {
    path: PathBuf,
    /// Whether the path was found in a directory of backups, instead of being named by the user.
    is_one_of_many: bool,
}

impl Backup {
    pub(super) async fn read(path: PathBuf) -> Result<Self, CommandError> {
        let file = path.clone();
        let (summary, BackupContents { entries, next_number }) =
            blocking(move || read_backup(&file, LEDGER_IDS)).await?;
        let snapshot = Snapshot::of_backup(summary.revision, entries);
        Ok(Self { path, snapshot, summary, next_ledger: next_number })
    }

    /// Like [`read`](Self::read), but names the source in the error. One of a directory's backups is skipped if it is
    /// corrupt, and added to `unreadable` if it may not be read.
    /// The result is `None` in both cases. A source that the user has named is never skipped.
    async fn read_source(
        source: Source,
        unreadable: &mut Vec<Unreadable>,
    ) -> Result<Option<Self>, CommandError> {
        let Source { path, is_one_of_many } = source;
        if is_one_of_many && let Some(file) = Unreadable::examine(&path) {
            unreadable.push(file);
            return Ok(None);
        }

        let name = path.display().to_string();
        match Self::read(path).await {
            Ok(backup) => Ok(Some(backup)),
            Err(error) if is_one_of_many => {
                note(format_args!("warning: skipping {name}: {error}"));
                Ok(None)
            }
            Err(error) if Path::new(&name).is_dir() => Err(CommandError::Failed(format!(
                "{name} has no file named *.backup, and cannot be read as a member's directory ({error})"
            ))),
            // This error names the source already.
            Err(error) if error.to_string().contains(&name) => Err(error),
            Err(error) => Err(CommandError::Failed(format!("cannot read {name}: {error}"))),
        }
    }

    /// Decodes the logs and their settings.
    pub(super) fn settings(&self) -> Result<Settings, CommandError> {
        Ok(Settings::new(self.summary.cluster, self.next_ledger, &self.snapshot)?)
    }

    pub(super) fn as_chosen(&self) -> Chosen {
        Chosen {
            cluster: self.summary.cluster,
            revision: self.summary.revision.get(),
            changed_ms: self.settings().map_or(0, |settings| settings.time_ms),
            is_last_resort: false,
        }
    }

    /// Orders the sources of one cluster. The latest restore wins, then a source that was not rolled back, and then the
    /// highest Raft term and entry, as in an election.
    fn rank(&self) -> impl Ord + use<> {
        let history = self.snapshot.history();
        (
            history.point().first_ledger,
            !history.is_rolled_back,
            self.summary.term,
            self.summary.entry,
        )
    }
}

/// The newest source that could be read, and the backups that this user may not read.
pub(super) struct Sources {
    pub(super) best: Option<Backup>,
    pub(super) unreadable: Vec<Unreadable>,
}

/// Reads all sources, and finds the newest. Fails if they belong to several clusters.
///
/// Adds a summary of each source to `summaries`: the state of its catalog, and the bookies that may have its records.
pub(super) async fn best_of(
    sources: Vec<PathBuf>,
    summaries: &mut Vec<SnapshotSummary>,
) -> Result<Sources, CommandError> {
    let mut best = None::<Backup>;
    let mut unreadable = Vec::new();
    for source in sources.into_iter().flat_map(expand) {
        let Some(backup) = Backup::read_source(source, &mut unreadable).await? else {
            continue;
        };
        if let Some(best_so_far) = &best
            && best_so_far.summary.cluster != backup.summary.cluster
        {
            return Err(CommandError::Failed(format!(
                "{} and {} belong to different clusters: pass only the sources of the lost one",
                best_so_far.path.display(),
                backup.path.display()
            )));
        }
        summaries.push(SnapshotSummary::of(&backup.snapshot));
        if best.as_ref().is_none_or(|best| backup.rank() > best.rank()) {
            best = Some(backup);
        }
    }
    Ok(Sources { best, unreadable })
}

/// Returns the newest backup of a source, for a restore from an archive. If a directory has backups of several
/// clusters, the cluster that was in use last is chosen. The `current` cluster is chosen only if there is no other.
pub(crate) async fn settings_in(
    source: PathBuf,
    current: Option<Uuid>,
) -> Result<(PathBuf, Settings), CommandError> {
    let mut newest_by_cluster = BTreeMap::<Uuid, Backup>::new();
    let mut unreadable = Vec::new();
    for file in expand(source.clone()) {
        let Some(backup) = Backup::read_source(file, &mut unreadable).await? else {
            continue;
        };
        if newest_by_cluster
            .get(&backup.summary.cluster)
            .is_none_or(|newest| backup.rank() > newest.rank())
        {
            newest_by_cluster.insert(backup.summary.cluster, backup);
        }
    }

    let mut candidates = Vec::new();
    for backup in newest_by_cluster.into_values() {
        let settings = backup.settings()?;
        candidates.push((backup, settings));
    }
    // Prefer a backup with logs. A newer cluster may have been started for a restore, and lost while still empty.
    let rank = |settings: &Settings| {
        let is_of_other_cluster = Some(settings.cluster) != current;
        let has_logs = !settings.logs.is_empty();
        (is_of_other_cluster, has_logs, settings.time_ms)
    };
    let Some((backup, settings)) =
        candidates.into_iter().max_by_key(|(_, settings)| rank(settings))
    else {
        check_superseded(&unreadable, None)?;
        return Err(CommandError::Failed(format!("no backup in {} can be read", source.display())));
    };

    // Fail if a file that this user may not read could have been the better choice.
    let is_of_current = Some(settings.cluster) == current;
    if current.is_some() && !is_of_current {
        // No backup of the current cluster would have been chosen, however new it is.
        unreadable.retain(|file| file.cluster() != current);
    }
    let is_last_resort = is_of_current || settings.logs.is_empty();
    check_superseded(&unreadable, Some(Chosen { is_last_resort, ..backup.as_chosen() }))?;
    Ok((backup.path, settings))
}

/// Searches the directory that contains `backup` for logs with these names, and returns the newest backup of each log.
/// The result is only advice, so files that cannot be read are skipped.
pub(crate) async fn newest_backups_with(
    names: &BTreeSet<&str>,
    backup: &Path,
) -> BTreeMap<LogIdentity, PathBuf> {
    if names.is_empty() {
        return BTreeMap::new();
    }
    let parent = backup.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = parent.unwrap_or_else(|| Path::new("."));

    let mut found = Vec::new();
    for Source { path, .. } in expand(directory.to_owned()) {
        if !path.is_file() {
            continue;
        }
        let Ok(other) = Backup::read(path).await else { continue };
        let Ok(Settings { cluster, logs, .. }) = other.settings() else { continue };
        for (name, saved) in logs {
            if names.contains(name.as_str()) {
                let log = LogIdentity { name, cluster, id: saved.metadata.id.get() };
                found.push((other.rank(), log, other.path.clone()));
            }
        }
    }

    // In this order, a newer backup of a log replaces the older ones.
    found.sort();
    let mut newest = BTreeMap::new();
    for (_, log, path) in found {
        newest.insert(log, path);
    }
    newest
}

/// Returns the backups in a directory, or else the path itself.
fn expand(path: PathBuf) -> Vec<Source> {
    let mut sources = Vec::new();
    // A path that cannot be listed, such as a file, becomes a source itself. Reading it later reports any error.
    if let Ok(entries) = fs::read_dir(&path) {
        for entry in entries.flatten() {
            let file = entry.path();
            if file.extension().is_some_and(|extension| extension == "backup") {
                sources.push(Source { path: file, is_one_of_many: true });
            }
        }
    }
    if sources.is_empty() {
        sources.push(Source { path, is_one_of_many: false });
    }
    sources
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, inkfast_metastore_server::Error> + Send + 'static,
) -> Result<T, CommandError> {
    let outcome =
        spawn_blocking(work).await.map_err(|error| CommandError::Failed(error.to_string()))?;
    Ok(outcome?)
}
