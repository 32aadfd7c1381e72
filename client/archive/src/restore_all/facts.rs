//! Gathers what the cluster, the archive and the backup have under one name. It changes nothing.

use std::collections::BTreeSet;

use inkfast::internal::{LogIdentity, Origin};
use inkfast::placement::Rule;
use inkfast::{Client, Error};
use inkfast_catalog::backup::{Backup, SavedLog};
use inkfast_protocol::log::LogMetadata;
use uuid::Uuid;

use super::Selection;
use super::choice::{Candidates, is_trimmed_by_program};
use crate::Archive;
use crate::contents::Contents;
use crate::lineage::Lineage;
use crate::trims::TrimNotes;

/// The facts that all names share.
#[derive(Clone, Copy)]
pub(super) struct Shared<'a> {
    /// The id of the running cluster.
    pub(super) cluster: Option<Uuid>,
    /// The id of the archive.
    pub(super) archive: Uuid,
    pub(super) contents: &'a Contents,
    pub(super) backup: Option<&'a Backup>,
    pub(super) selection: &'a Selection,
}

/// All that the decision about one name depends on.
pub(super) struct Facts<'a> {
    pub(super) shared: Shared<'a>,
    /// The logs with this name that have a folder in the archive.
    pub(super) folders: &'a [LogIdentity],
    /// The log with this name in the backup.
    pub(super) saved: Option<(LogIdentity, &'a SavedLog)>,
    /// The lineage of `folders` and `saved`. With a backup, it also has a complete `live` log that was restored.
    pub(super) lineage: Lineage,
    /// The notes of the log that will be chosen. They are read only if the backup has a trim by the log's program.
    pub(super) notes: TrimNotes,
    /// The highest position in the name's [notes of gaps](crate::gaps), or 0.
    pub(super) noted_position: u64,
    pub(super) live: Option<Live>,
    /// The first position not to restore. An error means that the search for the selected time has failed.
    pub(super) before: Result<Option<u64>, Error>,
}

/// The log that currently has the name in the cluster.
pub(super) struct Live {
    pub(super) identity: LogIdentity,
    pub(super) metadata: LogMetadata,
    /// Only a log that a restore has created has an origin.
    pub(super) origin: Option<Origin>,
    /// These are read only if the log has an origin, and the backup has a log with its name.
    pub(super) settings: Option<LiveSettings>,
}

/// The settings that a restored log has got so far.
pub(super) struct LiveSettings {
    /// Whether the log has a value for each setting of the backup's log.
    pub(super) has_all_saved: bool,
    pub(super) has_policy: bool,
    pub(super) rule: Rule,
}

impl<'a> Facts<'a> {
    pub(super) async fn gather(
        client: &Client,
        archive: &Archive,
        shared: Shared<'a>,
        name: &str,
    ) -> Result<Self, Error> {
        let folders = shared.contents.all_named(name)?;
        let saved = shared.saved(name);
        let saved_log = saved.as_ref().map(|(_, saved)| *saved);
        let live = Live::read(client, name, saved_log).await?;

        let mut lineage = Lineage::read(archive, folders).await?;
        if let Some((log, saved)) = &saved {
            // The backup supplies the log's origin, because the log may have no objects that name it.
            let origin = saved_origin(saved, lineage.has_objects(log));
            lineage.add(archive, log, origin).await?;
        }
        // A complete log is compared with the backup's, and may not have objects that name its origin either.
        if let Some(live) = &live
            && live.origin.is_some()
            && live.metadata.restoring.is_none()
            && shared.backup.is_some()
        {
            lineage.add(archive, &live.identity, live.origin.clone()).await?;
        }

        let notes = TrimNotes::default();
        let noted_position = archive.noted_position(name).await?;
        let mut facts =
            Self { shared, folders, saved, lineage, notes, noted_position, live, before: Ok(None) };
        // Without notes, a log begins where the backup says.
        if saved_log.is_some_and(is_trimmed_by_program)
            && !shared.selection.trims_from_backup
            && let Ok(Some(log)) = facts.candidates().choose(shared.selection.id.as_deref())
        {
            facts.notes = TrimNotes::read(archive, &facts.lineage, &log).await?;
        }
        facts.before = facts.find_before(archive).await;
        Ok(facts)
    }

    /// Returns the selected position, or else that of the selected time in the log that will be chosen.
    async fn find_before(&self, archive: &Archive) -> Result<Option<u64>, Error> {
        let selection = self.shared.selection;
        let (None, Some(until)) = (selection.before, selection.until) else {
            return Ok(selection.before);
        };
        // A log that no restore has created is never compared with a plan.
        if self.live.as_ref().is_some_and(|live| live.origin.is_none()) {
            return Ok(None);
        }
        let Some(log) = self.candidates().choose(selection.id.as_deref())? else {
            return Ok(None);
        };
        let position = self.lineage.position_at(archive, (&log, selection.branch), until).await?;
        Ok(Some(position))
    }

    /// Returns the logs that may be restored.
    pub(super) fn candidates(&self) -> Candidates<'_> {
        let mut archived = BTreeSet::new();
        for log in self.folders {
            // The result of an earlier restore is compared with its sources, so it is not one of them.
            let is_result = self
                .live
                .as_ref()
                .is_some_and(|live| live.origin.is_some() && live.identity == *log);
            if self.lineage.has_objects(log) && !is_result {
                archived.insert(log.clone());
            }
        }

        let has_alternative =
            self.saved.is_some() || archived.iter().any(|log| !self.is_stray(log));
        if self.shared.selection.id.is_none() && has_alternative {
            archived.retain(|log| !self.is_stray(log));
        }
        Candidates {
            lineage: &self.lineage,
            notes: &self.notes,
            archive: self.shared.archive,
            archived,
            backup: self.shared.backup,
            saved: self.saved.clone(),
        }
    }

    /// A stray log was created in the new cluster by a writer that started before the restore, and the operator has
    /// since deleted it. It must not be chosen over the log that is to be restored.
    fn is_stray(&self, log: &LogIdentity) -> bool {
        let Shared { cluster, backup, .. } = self.shared;
        let is_new_cluster = backup.is_some_and(|backup| Some(backup.cluster) != cluster);
        let was_restored = self.lineage.origins(log).next().is_some();
        let is_live = self.live.as_ref().is_some_and(|live| live.identity == *log);
        is_new_cluster && Some(log.cluster) == cluster && !was_restored && !is_live
    }
}

impl<'a> Shared<'a> {
    /// Returns the backup's log with a name.
    pub(super) fn saved(&self, name: &str) -> Option<(LogIdentity, &'a SavedLog)> {
        let backup = self.backup?;
        let saved = backup.logs.get(name)?;
        let id = saved.metadata.id.get();
        Some((LogIdentity { name: name.to_owned(), cluster: backup.cluster, id }, saved))
    }
}

impl Live {
    /// Returns `None` if no log has the name, or if the log is being deleted.
    pub(super) async fn read(
        client: &Client,
        name: &str,
        saved: Option<&SavedLog>,
    ) -> Result<Option<Self>, Error> {
        let catalog = client.catalog();
        let Some(found) = catalog.log(name).await? else { return Ok(None) };
        let metadata = found.value;
        if metadata.deleting {
            return Ok(None);
        }

        let log = client.log(name);
        let identity = log.identity(metadata.id)?;
        let origin = log.origin(metadata.id).await?;
        let mut settings = None;
        if let Some(saved) = saved
            && origin.is_some()
        {
            settings = Some(LiveSettings {
                has_all_saved: catalog.has_settings(metadata.id, saved).await?,
                has_policy: catalog.retention(name, metadata.id).await?.is_some(),
                rule: log.options().await?.rule(),
            });
        }
        Ok(Some(Self { identity, metadata, origin, settings }))
    }
}

/// Returns the origin that a backup has for a log.
fn saved_origin(saved: &SavedLog, has_objects: bool) -> Option<Origin> {
    let mut origin = Origin::of_stored(saved.origin.clone()?)?;
    // If the backup has caught the log in the middle of a restore, extend its link to the planned end, to repeat that
    // restore. If the log has objects, the restore did end, possibly earlier, and the objects have the link.
    if let Some(unfinished) = saved.metadata.restoring
        && unfinished.records > 0
        && !has_objects
    {
        origin.end = unfinished.end;
    }
    Some(origin)
}
