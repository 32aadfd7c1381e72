//! A member's scheduled backups.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use inkfast_metastore::{Metastore, RemoteMetastore};
use inkfast_metastore_server::BackupState;
use metrics::gauge;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::commands::metastore::backup::{Readers, ScheduledName, write_scheduled};
use crate::error::CommandError;
use crate::output::to_unix_ms;

pub(super) const DEFAULT_INTERVAL: Duration = Duration::from_secs(3600);
pub(super) const DEFAULT_KEPT: usize = 24;
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a backup may go without writing a chunk. A large one takes as long as the link needs.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Writes backups at an interval, and deletes the oldest ones.
pub(super) struct Schedule {
    dir: PathBuf,
    interval: Duration,
    kept: usize,
    readers: Readers,
    started: SystemTime,
    /// When the newest backup was written.
    newest: Mutex<Option<SystemTime>>,
    chunk_written: Notify,
}

impl Schedule {
    pub(super) fn new(dir: PathBuf, interval: Duration, kept: usize, readers: Readers) -> Self {
        Self {
            dir,
            interval,
            kept,
            readers,
            started: SystemTime::now(),
            newest: Mutex::default(),
            chunk_written: Notify::new(),
        }
    }

    /// Writes backups and exports the age of the newest, until it is dropped. Calls `report` after each try.
    pub(super) async fn run(
        self,
        store: RemoteMetastore,
        member_address: String,
        report: impl Fn(BackupState),
    ) {
        let publish_gauges = async {
            loop {
                // Without a backup, the age counts from the start of the schedule.
                let age = self.newest.lock().unwrap_or(self.started).elapsed().unwrap_or_default();
                gauge!("inkfast_backup_age_seconds").set(age.as_secs_f64());
                gauge!("inkfast_backup_interval_seconds").set(self.interval.as_secs_f64());
                sleep(PUBLISH_INTERVAL).await;
            }
        };

        // Name the partial file after this member, because members may share the directory. After a crash, the member
        // overwrites its own leftover file.
        let part = self.dir.join(member_address.replace(['/', ':'], "-") + ".part");
        let write_backups = async {
            loop {
                let written = tokio::select! {
                    written = self.write_if_due(&store, &part) => written,
                    error = self.stalled() => Err(error),
                };

                let failure = written.as_ref().err().map(ToString::to_string);
                report(BackupState { failure, newest_at_ms: self.newest.lock().map(to_unix_ms) });

                let pause = match written {
                    Ok(until_due) => until_due,
                    Err(error) => {
                        tracing::warn!(%error, "scheduled backup failed, retrying");
                        RETRY_INTERVAL.min(self.interval)
                    }
                };
                sleep(pause).await;
            }
        };
        tokio::join!(publish_gauges, write_backups);
    }

    /// Waits until no chunk has been written for [`STALL_TIMEOUT`].
    async fn stalled(&self) -> CommandError {
        while timeout(STALL_TIMEOUT, self.chunk_written.notified()).await.is_ok() {}
        CommandError::Failed(format!(
            "timed out after {STALL_TIMEOUT:?} without progress: check the file system of {}",
            self.dir.display()
        ))
    }

    /// Writes a backup and deletes the oldest ones, unless the newest is younger than the interval. Returns the time
    /// until the next backup is due.
    async fn write_if_due(
        &self,
        store: &RemoteMetastore,
        temporary_file: &Path,
    ) -> Result<Duration, CommandError> {
        tokio::fs::create_dir_all(&self.dir).await.map_err(|error| self.failed(&error))?;
        let cluster = store.cluster().await.map_err(inkfast::Error::from)?;

        if let Some((_, newest_written_at)) = self.list(cluster).await?.pop() {
            *self.newest.lock() = Some(newest_written_at);
            // A time in the future is from a wrong clock, and must not postpone the backup.
            if let Ok(age) = newest_written_at.elapsed()
                && let Some(until_due) = self.interval.checked_sub(age)
            {
                return Ok(until_due);
            }
        }

        let began = Instant::now();
        let on_chunk = || self.chunk_written.notify_waiters();
        let file = write_scheduled(store, temporary_file, self.readers, on_chunk).await?;
        *self.newest.lock() = Some(SystemTime::now());
        tracing::info!(file = %file.display(), "backup written");

        let backups = self.list(cluster).await?;
        let newest_first = backups.iter().rev();
        for (old, _) in newest_first.skip(self.kept) {
            // The order is by revision, so after a rollback the backup just written can be among the oldest.
            if *old != file {
                tokio::fs::remove_file(old).await.map_err(|error| self.failed(&error))?;
            }
        }
        Ok(self.interval.saturating_sub(began.elapsed()))
    }

    /// Returns the backups of a cluster by ascending revision, each with the time of its writing.
    async fn list(&self, cluster: Uuid) -> Result<Vec<(PathBuf, SystemTime)>, CommandError> {
        let dir = self.dir.clone();
        let list = move || {
            let mut backups = Vec::new();
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                if ScheduledName::of(&entry.path()).is_some_and(|name| name.cluster == cluster) {
                    backups.push((entry.path(), entry.metadata()?.modified()?));
                }
            }
            // The names have the revision with leading zeros, so the order of the paths is that of the revisions.
            backups.sort();
            Ok(backups)
        };

        let listed =
            spawn_blocking(list).await.unwrap_or_else(|error| Err(io::Error::other(error)));
        listed.map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> CommandError {
        CommandError::Failed(format!("cannot use {}: {error}", self.dir.display()))
    }
}
