//! The links between archived logs. A restored log names its origin, which may have an origin of its own.
//!
//! A log has the records of its origin only before the end of the link. The origin may have later ones, which the
//! restore has not copied, and at whose positions the log has a gap or other records.
//!
//! A *skim* lists only the beginning of each folder. A *refusal* is a permanent error of the bucket, such as a missing
//! permission.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::ops::Range;
use std::time::SystemTime;

use inkfast::Error;
use inkfast::internal::{Branch, LogIdentity, Origin};

use crate::Archive;
use crate::epochs::UsedIds;
use crate::index::{Index, is_gap};
use crate::listing::{FolderListing, FolderSummary};
use crate::names::ObjectName;
use crate::object::ObjectRecords;
use crate::requests::is_denial;

/// Where the records of a log are.
#[derive(Clone, Debug)]
pub struct Source {
    pub(crate) log: LogIdentity,
    /// Which of two histories counts.
    pub(crate) branch: Option<Branch>,
    pub(crate) origins: Origins,
}

/// The chain of a log's origins, as far as the bucket shows it.
#[derive(Clone, Debug)]
pub(crate) struct Origins {
    /// The origins that can be listed, the nearest first.
    pub(crate) listed: Vec<Origin>,
    pub(crate) refused: Option<RefusedOrigins>,
}

/// The rest of a chain of origins, which a refusal hides.
#[derive(Clone, Debug)]
pub(crate) struct RefusedOrigins {
    /// They may have records of the log before this position.
    pub(crate) end: u64,
    pub(crate) refusal: Error,
}

/// Some archived logs, with all of their origins.
#[derive(Debug, Default)]
pub struct Lineage {
    folders: BTreeMap<LogIdentity, Folder>,
    /// Whether only the beginning of each folder is listed.
    is_skimmed: bool,
    /// The origins whose folders the bucket has refused to list. They count as empty, like those in another archive.
    unlisted: BTreeMap<LogIdentity, Error>,
}

#[derive(Debug)]
struct Folder {
    summary: FolderSummary,
    origin: Option<Origin>,
    /// The Unix time of the last record in milliseconds, or 0 if that is unknown.
    time_ms: u64,
    /// The error with which the bucket has refused the log's last objects. The origin and the time are then unknown.
    refusal: Option<Error>,
}

impl Folder {
    fn empty(log: &LogIdentity, origin: Option<Origin>) -> Self {
        let summary = FolderSummary::of(Index::new(log.clone(), Vec::new(), Vec::new()));
        Self { summary, origin, time_ms: 0, refusal: None }
    }
}

impl Lineage {
    /// Lists these logs and their origins in full.
    pub async fn read(archive: &Archive, logs: &[LogIdentity]) -> Result<Self, Error> {
        Self::default().with(archive, logs).await
    }

    /// Finds the links and the first positions of these logs, in a few requests. Their ends stay unknown.
    pub async fn skim(archive: &Archive, logs: &[LogIdentity]) -> Result<Self, Error> {
        Self { is_skimmed: true, ..Self::default() }.with(archive, logs).await
    }

    /// Returns the chain of a log's origins, which begins with `origin`, for a reader of the log itself.
    ///
    /// The bucket's policy may limit that reader to the log's own folder. The chain then ends before the origin that it
    /// may not access, and the reader gets `Trimmed` for the records there. Any other refusal remains an error.
    pub(crate) async fn origins_of(
        archive: &Archive,
        log: &LogIdentity,
        origin: Option<Origin>,
    ) -> Result<Origins, Error> {
        let mut lineage = Self { is_skimmed: true, ..Self::default() };
        // The caller has supplied the link, so the log's own folder need not be read.
        lineage.folders.insert(log.clone(), Folder::empty(log, origin));
        lineage.read_origins(archive, log).await?;

        let mut origins = lineage.source(log, None).origins;
        if let Some(denied) = origins.refused.take_if(|refused| is_denial(&refused.refusal)) {
            let error = denied.refusal;
            tracing::warn!(log = log.name, %error, "the records of the log's origin are left out");
            origins.listed.retain(|origin| lineage.folders[&origin.log].refusal.is_none());
        }
        Ok(origins)
    }

    /// Reads a log, unless it is known, and its origins. `backup_origin` is used only if the log's objects name no
    /// origin.
    pub(crate) async fn add(
        &mut self,
        archive: &Archive,
        log: &LogIdentity,
        backup_origin: Option<Origin>,
    ) -> Result<(), Error> {
        self.read_folder(archive, log).await?;
        let folder = self.folders.get_mut(log).expect("the log was just read");
        if folder.origin.is_none() {
            folder.origin = backup_origin;
        }
        self.read_origins(archive, log).await
    }

    async fn with(mut self, archive: &Archive, logs: &[LogIdentity]) -> Result<Self, Error> {
        for log in logs {
            self.add(archive, log, None).await?;
        }
        Ok(self)
    }

    /// Reads the origins of a known log. An origin that the bucket refuses to list counts as empty, because a reader
    /// may have the permission for the log's own folder alone.
    async fn read_origins(&mut self, archive: &Archive, log: &LogIdentity) -> Result<(), Error> {
        let mut descendant = log.clone();
        // Follow the links until a log has no origin, or its origin was read before.
        while let Some(Origin { log: origin, .. }) = self.folders[&descendant].origin.clone()
            && !self.folders.contains_key(&origin)
        {
            match self.read_folder(archive, &origin).await {
                Ok(()) => {}
                Err(refusal @ Error::Invalid(_)) => {
                    self.folders.insert(origin.clone(), Folder::empty(&origin, None));
                    self.unlisted.insert(origin.clone(), refusal);
                }
                Err(error) => return Err(error),
            }
            descendant = origin;
        }
        Ok(())
    }

    /// Lists the folder of a log, unless that was done before. The newest usable object of the listing supplies the
    /// log's origin and time.
    async fn read_folder(&mut self, archive: &Archive, log: &LogIdentity) -> Result<(), Error> {
        // An earlier refusal counts first, because it has left an empty placeholder in `folders`.
        if let Some(refusal) = self.unlisted.get(log) {
            return Err(refusal.clone());
        }
        if self.folders.contains_key(log) {
            return Ok(());
        }

        // The summary has the names of the last objects.
        let mut summary = if self.is_skimmed {
            FolderListing::open(archive, log).await?.into_summary()
        } else {
            archive.folder_summary(log).await?
        };
        let mut sample = first_usable(archive, log, summary.last.clone().into()).await?;
        // A skim lists only the oldest objects, which a lifecycle rule moves to cold storage first. If the bucket
        // refuses them, list the whole folder and try the newest objects.
        if matches!(sample, Sample::Refused(_)) && self.is_skimmed {
            summary = archive.folder_summary(log).await?;
            sample = first_usable(archive, log, summary.last.clone().into()).await?;
        }

        let mut folder = Folder { summary, origin: None, time_ms: 0, refusal: None };
        match sample {
            Sample::Usable(records) => {
                folder.origin = records.origin();
                folder.time_ms = records.last_time_ms();
            }
            Sample::Refused(refusal) => folder.refusal = Some(refusal),
            Sample::NoneUsable => {}
        }
        self.folders.insert(log.clone(), folder);
        Ok(())
    }

    /// Pretends that the folder of a known log has the records at these positions. A plan that is made afterwards can
    /// only be shown.
    pub(crate) fn assume(&mut self, log: &LogIdentity, ranges: impl Iterator<Item = Range<u64>>) {
        let object =
            |Range { start, end }| ObjectName { first: start, end, epoch: 0, hash: String::new() };
        let assumed = Index::new(log.clone(), ranges.map(object).collect(), Vec::new());
        let folder = self.folders.get_mut(log).expect("the log is known");
        folder.summary.index.inherit(&assumed, u64::MAX);
    }

    /// Fails if the bucket has refused the objects that say where one of the logs came from.
    pub(crate) fn check_links(&self) -> Result<(), Error> {
        for folder in self.folders.values() {
            if let Some(refusal) = &folder.refusal {
                return Err(refusal.clone());
            }
        }
        Ok(())
    }

    /// Fails if the bucket has refused to list an origin.
    pub(crate) fn check_origins(&self) -> Result<(), Error> {
        match self.unlisted.values().next() {
            Some(refusal) => Err(refusal.clone()),
            None => Ok(()),
        }
    }

    /// Returns a warning for each folder with refused objects or stray files, and for each origin that was not listed.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (log, folder) in &self.folders {
            let name = &log.name;
            if let Some(why) = &folder.refusal {
                warnings.push(format!("the origin and the times of log {name} are unknown: {why}"));
            }
            if let Some((count, file)) = &folder.summary.ignored {
                warnings.push(format!(
                    "the folder of log {name} has files that are no objects ({count}), such as {file}, so records may \
                     be missing"
                ));
            }
        }
        for (log, why) in &self.unlisted {
            warnings.push(format!("the records of the origin {} are left out: {why}", log.name));
        }
        warnings
    }

    /// Returns the summary of one of the logs, without its origins.
    pub fn folder_summary(&self, log: &LogIdentity) -> &FolderSummary {
        &self.folders[log].summary
    }

    /// Returns where the records of one of the logs are. `branch` chooses among two histories.
    pub fn source(&self, log: &LogIdentity, branch: Option<Branch>) -> Source {
        let listed = self.origins(log).filter(|it| !self.unlisted.contains_key(&it.log)).collect();
        let origins = Origins { listed, refused: self.refused_origins(log) };
        Source { log: log.clone(), branch, origins }
    }

    /// Returns the refusal at which the chain of a log's origins ends, if any: that of the oldest known log's listing, or
    /// that of its objects, which would name its own origin.
    fn refused_origins(&self, log: &LogIdentity) -> Option<RefusedOrigins> {
        let (oldest, end) = match self.origins(log).last() {
            Some(origin) => (origin.log, origin.end),
            None => (log.clone(), self.folders.get(log)?.summary.index.positions().end),
        };
        let refusal = match self.unlisted.get(&oldest) {
            Some(refusal) => refusal,
            None => self.folders.get(&oldest)?.refusal.as_ref()?,
        };
        Some(RefusedOrigins { end, refusal: refusal.clone() })
    }

    /// Returns the time of the first record in a log's own folder, if that is known.
    pub async fn first_time(
        &self,
        archive: &Archive,
        log: &LogIdentity,
    ) -> Result<Option<SystemTime>, Error> {
        let first = first_usable(archive, log, self.folder_summary(log).first.clone()).await?;
        let Sample::Usable(mut records) = first else { return Ok(None) };
        Ok(records.next().map(|record| record.time))
    }

    /// Returns all archived records of one of the logs: its own, and those of its origins before the end of each link.
    /// `branch` chooses among two histories.
    pub fn index(&self, log: &LogIdentity, mut branch: Option<Branch>) -> Index {
        let resolved =
            |log: &LogIdentity, branch| self.folder_summary(log).index.clone().resolve(branch);
        let mut index = resolved(log, branch);
        for origin in self.origins(log) {
            branch = origin.branch.or(branch);
            index.inherit(&resolved(&origin.log, branch), origin.end);
        }
        index
    }

    /// Returns the origins of a log, the nearest first. Each has the position before which it shares the log's records.
    pub fn origins(&self, log: &LogIdentity) -> impl Iterator<Item = Origin> {
        let link = |log: &LogIdentity| self.folders.get(log)?.origin.clone();
        let further = move |near: &Origin| {
            link(&near.log).map(|far| Origin { end: far.end.min(near.end), ..far })
        };
        // The limit stops a cycle of origins, which only forged objects could form.
        successors(link(log), further).take(self.folders.len())
    }

    /// Returns whether a log was restored from another one, directly or not.
    pub fn descends_from(&self, log: &LogIdentity, other: &LogIdentity) -> bool {
        self.origins(log).any(|origin| origin.log == *other)
    }

    /// Returns those of some logs with one name that no other one is known to have replaced.
    pub fn newest<'a>(&self, logs: &'a BTreeSet<LogIdentity>) -> Vec<&'a LogIdentity> {
        let is_replaced =
            |log: &LogIdentity| logs.iter().any(|other| other != log && self.replaces(other, log));
        logs.iter().filter(|log| !is_replaced(log)).collect()
    }

    /// Returns whether `log` descends from `old`, or whether `log` or one of its origins has reused the name of `old`.
    fn replaces(&self, log: &LogIdentity, old: &LogIdentity) -> bool {
        reuses_name(log, old)
            || self.origins(log).any(|origin| origin.log == *old || reuses_name(&origin.log, old))
    }

    /// Returns the position of the first record in a log's own folder, or 0 if only the gap of a restore precedes that.
    pub(crate) fn own_first(&self, log: &LogIdentity) -> u64 {
        let first_record = self.folder_summary(log).index.positions().start;
        let was_restored_empty = self.origins(log).any(|origin| origin.end == 0);
        if was_restored_empty && is_gap(&(0..first_record)) { 0 } else { first_record }
    }

    /// Returns whether a log has objects of its own.
    pub fn has_objects(&self, log: &LogIdentity) -> bool {
        self.folders.get(log).is_some_and(|folder| !folder.summary.index.is_empty())
    }

    /// Returns the Unix time of a log's last record in milliseconds, or 0 if that is unknown.
    pub fn time_ms(&self, log: &LogIdentity) -> u64 {
        self.folders.get(log).map_or(0, |folder| folder.time_ms)
    }

    /// Returns the ledger ids that the logs are known to have used.
    pub fn used_ids(&self) -> UsedIds {
        let mut used = UsedIds::default();
        for folder in self.folders.values() {
            used.add_index(&folder.summary.index);
        }
        used
    }

    /// Returns the position after the last record that any of the logs has.
    pub fn used_end(&self) -> u64 {
        self.folders.values().map(|folder| folder.summary.index.positions().end).max().unwrap_or(0)
    }
}

/// Returns whether `log` was created after `old`, with the same name and in the same cluster.
fn reuses_name(log: &LogIdentity, old: &LogIdentity) -> bool {
    log.name == old.name && log.cluster == old.cluster && log.id > old.id
}

/// The result of [`first_usable`].
enum Sample {
    Usable(Box<ObjectRecords>),
    /// No object is usable, and the bucket has refused at least one.
    Refused(Error),
    /// No object is usable, although the bucket has refused none.
    NoneUsable,
}

/// Fetches the first usable object of a list. Unusable objects are skipped: a read of their records reports them.
async fn first_usable(
    archive: &Archive,
    log: &LogIdentity,
    objects: Vec<ObjectName>,
) -> Result<Sample, Error> {
    let mut outcome = Sample::NoneUsable;
    for object in objects {
        match archive.fetch(log.clone(), object).await {
            Ok(Ok(records)) => return Ok(Sample::Usable(Box::new(records))),
            Ok(Err(_unusable)) => {}
            Err(error) if error.is_retryable() => return Err(error),
            // The bucket may still serve the next object.
            Err(refusal) => outcome = Sample::Refused(refusal),
        }
    }
    Ok(outcome)
}

#[cfg(test)]
pub(crate) mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::index::tests::{index, plan};

    /// Returns a log whose cluster is `id / 10`: the logs 11 and 12 are in one cluster, and 21 is in another.
    pub(crate) fn log(id: u64) -> LogIdentity {
        LogIdentity { name: "log".to_owned(), cluster: Uuid::from_u128((id / 10).into()), id }
    }

    /// A log's number, the positions of its one object, and its origin with the end of the link. The epoch and
    /// the time of its records are its number.
    pub(crate) type Sketch = (u64, (u64, u64), Option<(u64, u64)>);

    pub(crate) fn lineage(logs: &[Sketch]) -> Lineage {
        let folder = |&(id, (first, end), origin): &Sketch| {
            let mut index = index((first < end).then_some((first, end, id)).as_slice());
            index.log = log(id);
            let origin = origin.map(|(id, end)| Origin { log: log(id), end, branch: None });
            (
                log(id),
                Folder { summary: FolderSummary::of(index), origin, time_ms: id, refusal: None },
            )
        };
        Lineage { folders: logs.iter().map(folder).collect(), ..Lineage::default() }
    }

    #[test]
    fn an_origin_supplies_only_what_is_lacking_before_the_end_of_every_link() {
        let all = lineage(&[
            (10, (0, 100), None),
            (20, (30, 40), Some((10, 60))),
            (30, (80, 90), Some((20, 70))),
            (40, (0, 0), Some((30, 35))),
        ]);
        let read = |id| plan(&all.index(&log(id), None), 0..90);
        assert_eq!(read(30), "0..30@10, 30..40@20, 40..60@10, lost 60..80");
        assert_eq!(read(40), format!("0..30@10, 30..35@20, lost 35..{}", u64::MAX));
    }

    #[test]
    fn a_log_replaces_its_origins_and_the_earlier_logs_of_their_clusters() {
        let none = (0, 0);
        let all = lineage(&[
            (10, none, None),
            (11, none, None),
            (20, none, Some((11, 0))),
            (21, none, None),
            (30, none, Some((10, 0))),
        ]);
        let newest = |ids: &[u64]| {
            Vec::from_iter(
                all.newest(&ids.iter().copied().map(log).collect()).iter().map(|it| it.id),
            )
        };
        assert_eq!(newest(&[10, 11, 20, 21]), [21]);
        assert_eq!(newest(&[10, 20]), [20]);
        assert_eq!(newest(&[10, 11, 30]), [11, 30]);
    }
}
