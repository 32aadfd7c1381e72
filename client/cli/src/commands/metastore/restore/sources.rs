//! The backups and member directories that a recovery is given.

use std::fs;
use std::path::{Path, PathBuf};

use inkfast_catalog::mirror::Snapshot;
use inkfast_control::restore::Outline;
use inkfast_metastore_server::{BackupSummary, read_backup};

use super::blocking;
use crate::error::CommandError;
use crate::output::note;

/// The contents of a backup, or of a member's directory.
pub(super) struct Backup {
    pub(super) path: PathBuf,
    pub(super) summary: BackupSummary,
    pub(super) snapshot: Snapshot,
}

impl Backup {
    pub(super) async fn read(path: PathBuf) -> Result<Self, CommandError> {
        let file = path.clone();
        let (summary, entries) = blocking(move || read_backup(&file)).await?;
        Ok(Self { path, snapshot: Snapshot::of_backup(summary.revision, entries), summary })
    }

    /// Orders the sources of one cluster. Since its last restore, the order is that of an election.
    fn rank(&self) -> impl Ord {
        let history = self.snapshot.history();
        (
            history.mark().first_ledger,
            !history.is_rolled_back,
            self.summary.term,
            self.summary.entry,
        )
    }
}

/// Reads all sources, adds their outlines to a list, and returns the newest. Fails if they belong to several clusters.
pub(super) async fn best_of(
    sources: Vec<PathBuf>,
    outlines: &mut Vec<Outline>,
) -> Result<Option<Backup>, CommandError> {
    let mut best = None::<Backup>;
    let expand = |path: PathBuf| match backups_in(&path) {
        Some(backups) => backups.into_iter().map(|it| (it, true)).collect(),
        None => vec![(path, false)],
    };
    for (path, is_one_of_many) in sources.into_iter().flat_map(expand) {
        let name = path.display().to_string();
        let next = match Backup::read(path).await {
            Ok(next) => next,
            Err(error) if is_one_of_many => {
                note(format_args!("warning: skipping {name}: {error}"));
                continue;
            }
            Err(error) if error.to_string().contains(&name) => return Err(error),
            Err(error) => return Err(CommandError::Failed(format!("cannot read {name}: {error}"))),
        };
        if let Some(other) = best.as_ref().filter(|it| it.summary.cluster != next.summary.cluster) {
            return Err(CommandError::Failed(format!(
                "{} and {} belong to different clusters: pass only the sources of the lost one",
                other.path.display(),
                next.path.display()
            )));
        }
        outlines.push(Outline::of(&next.snapshot));
        if best.as_ref().is_none_or(|best| next.rank() > best.rank()) {
            best = Some(next);
        }
    }
    Ok(best)
}

/// Returns the backups in a directory, unless it has none.
fn backups_in(dir: &Path) -> Option<Vec<PathBuf>> {
    let files = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    let backups =
        Vec::from_iter(files.filter(|it| it.extension().is_some_and(|it| it == "backup")));
    (!backups.is_empty()).then_some(backups)
}
