//! Backup and restore in the directory of a stopped metastore.

use std::path::Path;

use inkfast::inventory;
use inkfast_catalog::restored::fence_writers;
use inkfast_metastore_server::{
    RestoreSummary, backup_directory, recreate, restore as restore_directory,
};
use inkfast_wire::Endpoint;

use crate::error::CommandError;
use crate::output::{Progress, print_line};

/// Backs up the directory of a stopped member.
pub(super) async fn back_up(dir: &Path, file: &Path) -> Result<(), CommandError> {
    let summary = backup_directory(dir, file).await?;
    print_line(format_args!(
        "backup {} {} rows, revision {}",
        file.display(),
        summary.rows,
        summary.revision
    ))?;
    Ok(print_line(format_args!("log ends at term {}, entry {}", summary.term, summary.entry))?)
}

/// Creates the first member of a new metastore from a backup.
pub(super) async fn restore(file: &Path, dir: &Path) -> Result<(), CommandError> {
    let _progress = Progress::spinner(format!("restoring {}", file.display()));
    let summary = restore_directory(file, dir, |rows| fence_writers(rows)).await?;
    print_line(format_args!(
        "restored {} {} rows, revision {}",
        dir.display(),
        summary.rows,
        summary.revision
    ))?;
    print_next_step(&summary)
}

/// Creates the first member of a lost metastore from what the bookies have.
pub(super) async fn rebuild(
    dir: &Path,
    bookies: &[String],
    endpoint: &Endpoint,
) -> Result<(), CommandError> {
    let inventory = inventory::read(endpoint, bookies).await?;
    let cluster = endpoint.cluster().ok_or_else(|| {
        CommandError::Failed("the bookies did not report a cluster id".to_owned())
    })?;
    let rebuilt = inventory.rebuild();
    let (count, unknown) = (rebuilt.ledgers.len(), rebuilt.unknown.clone());
    let summary = recreate(cluster, dir, move |rows| {
        inventory.write(&rebuilt, rows)?;
        fence_writers(rows)
    });
    let summary = summary.await?;
    print_line(format_args!("rebuilt {} with {count} ledgers", dir.display()))?;
    if !unknown.is_empty() {
        print_line(format_args!(
            "these ledgers cannot be rebuilt, because all their original bookies are lost: \
             {unknown:?}"
        ))?;
    }
    print_next_step(&summary)
}

fn print_next_step(summary: &RestoreSummary) -> Result<(), CommandError> {
    Ok(print_line(format_args!(
        "start the first member, {}, in this directory; other members join with empty directories",
        summary.member
    ))?)
}
