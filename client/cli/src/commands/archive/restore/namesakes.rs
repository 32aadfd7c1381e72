//! Tells the user of the logs that `restore --all` has passed over, and prints the commands that restore them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use inkfast::internal::LogIdentity;
use inkfast_archive::internal::{DeletedLog, Namesakes, folder_id};
use inkfast_text::shell::CommandLine;

use super::RestoreArgs;
use crate::commands::metastore::sources::newest_backups_with;
use crate::output::note;

/// For how many deleted logs of one name a command is printed.
const DELETED_LOGS_MAX: usize = 3;

impl RestoreArgs {
    /// Prints a warning for each log that was passed over. `backup` is the file that has supplied the settings, and
    /// `is_taken` returns whether the cluster now has a log with a name.
    pub(super) async fn warn_of_namesakes(
        &self,
        passed_over: &BTreeMap<String, Namesakes>,
        backup: &Path,
        config: Option<&Path>,
        is_taken: impl Fn(&str) -> bool,
    ) {
        // Most deletions are intended, so a deleted log is reported only if the user has given its exact name.
        let mut named = BTreeSet::new();
        for name in &self.names {
            if let Some(Namesakes::Deleted(_)) = passed_over.get(name) {
                named.insert(name.as_str());
            }
        }
        let earlier_backups = newest_backups_with(&named, backup).await;

        for (name, namesakes) in passed_over {
            match namesakes {
                Namesakes::Saved(log) => note(format_args!(
                    "warning: log {name} does not descend from the backup's log of that name, and lacks its records; \
                     to restore the backup's log instead, {}",
                    self.steps(log, backup, config, is_taken(name))
                )),
                Namesakes::Deleted(logs) if named.contains(name.as_str()) => {
                    for deleted in logs.iter().take(DELETED_LOGS_MAX) {
                        let earlier = backup_of(deleted, &earlier_backups);
                        self.warn_of_deleted(&deleted.log, earlier, backup, config, is_taken(name));
                    }
                }
                Namesakes::Deleted(_) => {}
            }
        }
    }

    fn warn_of_deleted(
        &self,
        log: &LogIdentity,
        earlier: Option<&Path>,
        backup: &Path,
        config: Option<&Path>,
        is_taken: bool,
    ) {
        let finding = match earlier {
            Some(earlier) => format!("the earlier backup {} has it: to restore it", earlier.display()),
            None => "no readable backup in the same directory has it: to restore it without its settings".to_owned(),
        };
        note(format_args!(
            "warning: log {} with the id {} was deleted before the backup, and is not restored; {finding}, {}",
            log.name,
            log.id,
            self.steps(log, earlier.unwrap_or(backup), config, is_taken)
        ));
    }

    /// Returns what the user must do to restore a log with a backup.
    fn steps(
        &self,
        log: &LogIdentity,
        backup: &Path,
        config: Option<&Path>,
        is_taken: bool,
    ) -> String {
        let mut command = CommandLine::new("archive restore")
            .arg(&self.archive.url)
            .flag("--all")
            .arg(&log.name)
            .option("--settings", backup.display())
            .option("--id", folder_id(log));
        if let Some(config) = config {
            command = command.option("--config", config.display());
        }

        let mut steps = String::new();
        if is_taken {
            steps += "stop the writers, save the present log's records if they matter, delete that log, and ";
        }
        steps += &format!("run `{command}`");
        let has_end = self.before.is_some() || self.period.until.is_some();
        if has_end || self.history.branch().is_some() || self.replication.is_some() {
            steps += " with your other options";
        }
        steps
    }
}

/// Returns the backup that has a deleted log, or else its nearest origin with the same name.
fn backup_of<'a>(
    deleted: &DeletedLog,
    backups: &'a BTreeMap<LogIdentity, PathBuf>,
) -> Option<&'a Path> {
    for log in [&deleted.log].into_iter().chain(&deleted.origins) {
        if let Some(backup) = backups.get(log)
            && log.name == deleted.log.name
        {
            return Some(backup);
        }
    }
    None
}
