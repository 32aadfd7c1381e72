//! The links between archived logs. A restored log names its origin, which may have an origin of its own.
//!
//! A log has the records of its origin only before the end of the link. The origin may have later ones, which the
//! restore has not copied, and at whose positions the log has a gap or other records.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use inkfast::Error;
use inkfast::internal::{LogIdentity, Origin};

use crate::Archive;
use crate::index::Index;

/// How many objects of a log are tried, from the last one backwards, to find its link.
const TRIES_MAX: usize = 8;

/// Some archived logs, with all of their origins.
#[derive(Debug, Default)]
pub struct Lineage(BTreeMap<LogIdentity, Folder>);

#[derive(Debug)]
struct Folder {
    index: Index,
    origin: Option<Origin>,
    /// The Unix time of the last record in milliseconds, or 0 if that is unknown.
    time_ms: u64,
}

impl Lineage {
    /// Reads these logs and their origins.
    pub async fn read(archive: &Archive, logs: &[LogIdentity]) -> Result<Self, Error> {
        let mut lineage = Self::default();
        for log in logs {
            lineage.read_chain(archive, Some(log.clone())).await?;
        }
        Ok(lineage)
    }

    /// Reads a log unless it is known, and its origins. The metastore or its backup has told `origin`, which counts
    /// unless the log's objects name one.
    pub(crate) async fn add(
        &mut self,
        archive: &Archive,
        log: &LogIdentity,
        origin: Option<Origin>,
    ) -> Result<(), Error> {
        self.read_chain(archive, Some(log.clone())).await?;
        let known = &mut self.0.get_mut(log).expect("the log was just read").origin;
        *known = known.take().or(origin);
        let next = known.as_ref().map(|origin| origin.log.clone());
        self.read_chain(archive, next).await
    }

    /// Reads the origins of a log whose own link is known.
    pub(crate) async fn of(
        archive: &Archive,
        index: Index,
        origin: Option<Origin>,
    ) -> Result<Self, Error> {
        let next = origin.as_ref().map(|origin| origin.log.clone());
        let mut lineage = Self([(index.log.clone(), Folder { index, origin, time_ms: 0 })].into());
        lineage.read_chain(archive, next).await?;
        Ok(lineage)
    }

    async fn read_chain(
        &mut self,
        archive: &Archive,
        mut next: Option<LogIdentity>,
    ) -> Result<(), Error> {
        while let Some(log) = next.filter(|log| !self.0.contains_key(log)) {
            let mut folder =
                Folder { index: archive.index(log.clone()).await?, origin: None, time_ms: 0 };
            let last = Vec::from_iter(folder.index.last_objects(TRIES_MAX).cloned());
            for object in last {
                // A read of an unusable object reports it.
                if let Ok(records) = archive.fetch(log.clone(), object).await? {
                    (folder.origin, folder.time_ms) = (records.origin(), records.last_time_ms());
                    break;
                }
            }
            next = folder.origin.as_ref().map(|origin| origin.log.clone());
            self.0.insert(log, folder);
        }
        Ok(())
    }

    /// Returns the objects of one of the logs, without those of its origins.
    pub fn own_index(&self, log: &LogIdentity) -> &Index {
        &self.0[log].index
    }

    /// Returns all archived records of one of the logs: its own, and those of its origins before the end of each link.
    /// With `is_newest`, the later of two histories counts.
    pub fn index(&self, log: &LogIdentity, mut is_newest: bool) -> Index {
        let resolved = |log: &LogIdentity, is_newest: bool| match self.own_index(log).clone() {
            index if is_newest => index.newest(),
            index => index,
        };
        let mut index = resolved(log, is_newest);
        for origin in self.origins(log) {
            is_newest |= origin.is_newest;
            index.inherit(&resolved(&origin.log, is_newest), origin.end);
        }
        index
    }

    /// Returns the origins of a log, the nearest first. Each has the position before which it shares the log's records.
    pub(crate) fn origins(&self, log: &LogIdentity) -> impl Iterator<Item = Origin> {
        let link = |log: &LogIdentity| self.0.get(log)?.origin.clone();
        let further = move |near: &Origin| {
            link(&near.log).map(|far| Origin { end: far.end.min(near.end), ..far })
        };
        // Only forged objects could form a cycle.
        successors(link(log), further).take(self.0.len())
    }

    /// Returns whether a log was restored from another one, directly or not.
    pub fn descends_from(&self, log: &LogIdentity, other: &LogIdentity) -> bool {
        self.origins(log).any(|origin| origin.log == *other)
    }

    /// Returns those of some logs with one name that no other one is known to have replaced.
    pub(crate) fn newest<'a>(&self, logs: &'a BTreeSet<LogIdentity>) -> Vec<&'a LogIdentity> {
        let follows = |one: &LogIdentity, other: &LogIdentity| {
            (&one.name, one.cluster) == (&other.name, other.cluster) && one.id > other.id
        };
        let replaces = |one: &LogIdentity, other: &LogIdentity| {
            follows(one, other)
                || self.origins(one).any(|it| it.log == *other || follows(&it.log, other))
        };
        logs.iter().filter(|log| !logs.iter().any(|it| it != *log && replaces(it, log))).collect()
    }

    /// Returns whether a log has objects of its own.
    pub fn has_objects(&self, log: &LogIdentity) -> bool {
        self.0.get(log).is_some_and(|folder| folder.index.objects().len() > 0)
    }

    /// Returns the Unix time of a log's last record in milliseconds, or 0 if that is unknown.
    pub(crate) fn time_ms(&self, log: &LogIdentity) -> u64 {
        self.0.get(log).map_or(0, |folder| folder.time_ms)
    }

    /// Returns the position after the last record that any of the logs has.
    pub fn used_end(&self) -> u64 {
        self.0.values().map(|folder| folder.index.positions().end).max().unwrap_or(0)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::index::tests::{index, plan};

    /// The tens of the number are the cluster.
    pub(crate) fn log(id: u64) -> LogIdentity {
        LogIdentity { name: "log".to_owned(), cluster: Uuid::from_u128((id / 10).into()), id }
    }

    /// A log's number, the positions of its one object, and its origin with the end of the link. The epoch and
    /// the time of its records are its number.
    pub(crate) type Sketch = (u64, (u64, u64), Option<(u64, u64)>);

    pub(crate) fn lineage(logs: &[Sketch]) -> Lineage {
        let folder = |&(id, (first, end), origin): &Sketch| {
            let mut index = index(Some((first, end, id)).filter(|_| first < end).as_slice());
            index.log = log(id);
            let origin = origin.map(|(id, end)| Origin { log: log(id), end, is_newest: false });
            (log(id), Folder { index, origin, time_ms: id })
        };
        Lineage(logs.iter().map(folder).collect())
    }

    #[test]
    fn an_origin_supplies_only_what_is_lacking_before_the_end_of_every_link() {
        let all = lineage(&[
            (10, (0, 100), None),
            (20, (30, 40), Some((10, 60))),
            (30, (80, 90), Some((20, 70))),
            (40, (0, 0), Some((30, 35))),
        ]);
        let read = |id| plan(&all.index(&log(id), false), 0..90);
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
