//! What a restore would make of the current state, from each earlier state of the metastore and from none.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::log::{Link, LogMetadata, Relinked, relink};
use inkfast_protocol::rebuild::End;
use inkfast_protocol::{Entry, LedgerId};

use crate::store::Store;

/// The earlier states of the metastore, and what the bookies have seen.
#[derive(Default)]
pub(crate) struct Past {
    snapshots: Vec<Snapshot>,
    /// The link and the entries of each ledger that has had an entry.
    ledgers: BTreeMap<LedgerId, (Link, Vec<Entry>)>,
    /// The link of each segment when it was appended.
    links: BTreeMap<LedgerId, Link>,
    /// For each log, the position after the last record that it has ever had in a closed segment.
    ends: BTreeMap<LedgerId, u64>,
}

#[derive(Clone, Default, PartialEq)]
struct Snapshot {
    /// The number of earlier snapshots, plus one.
    revision: u64,
    log: Option<LogMetadata>,
    /// The number of entries of each closed ledger.
    counts: BTreeMap<LedgerId, u64>,
    deleted: BTreeSet<LedgerId>,
}

/// A restored log, with the records by position.
struct Restored {
    log: LogMetadata,
    records: BTreeMap<u64, Entry>,
    end: u64,
    lacks_segment: bool,
}

impl Past {
    /// Notes the state after a step.
    pub(crate) fn note(&mut self, store: &Store) {
        let counts = store.ledgers.iter();
        let revision = self.snapshots.len() as u64;
        let now = Snapshot {
            revision,
            log: store.log.as_ref().map(|log| log.value.clone()),
            counts: counts.filter_map(|(id, it)| Some((*id, it.metadata.entry_count()?))).collect(),
            deleted: store.deleted.clone(),
        };
        if let Some(log) = &now.log {
            self.links
                .entry(log.last().ledger)
                .or_insert_with(|| Link { revision: revision + 1, ..log.link() });
            let closed =
                log.segments.iter().filter_map(|it| Some((it, *now.counts.get(&it.ledger)?)));
            let end =
                closed.filter(|(_, count)| *count > 0).map(|(it, count)| it.first + count).max();
            let known = self.ends.entry(log.id).or_default();
            *known = end.unwrap_or_default().max(*known);
        }
        for (id, ledger) in &store.ledgers {
            match ledger.entries.is_empty() {
                true => self.ledgers.remove(id),
                false => self.ledgers.insert(*id, (self.links[id], ledger.entries.clone())),
            };
        }
        if self.snapshots.last() != Some(&now) {
            self.snapshots.push(Snapshot { revision: revision + 1, ..now });
        }
    }

    /// Checks all restores. The bits of `collected` choose the deleted ledgers that have got their tombstones.
    pub(crate) fn check(&self, collected: u64) {
        let Some(now) = self.snapshots.last() else { return };
        let Some(log) = now.log.as_ref().filter(|log| !log.deleting) else { return };
        let actual = self.read(log.clone(), now, &BTreeMap::new(), &now.deleted);
        let some = now.deleted.iter().filter(|id| collected >> (id.get() % 64) & 1 == 1);
        let some: BTreeSet<_> = some.copied().collect();
        let none = Snapshot::default();
        for snapshot in [&none].into_iter().chain(&self.snapshots) {
            // Bookies write a tombstone only once their mirror has the deletion. A backup may be older.
            let (mirrored, all) = (&snapshot.deleted, &now.deleted);
            for tombstones in [mirrored, &some, all] {
                let restored = self.restore(snapshot, tombstones).filter(|it| it.log.id == log.id);
                let Some(restored) = restored else {
                    assert!(actual.records.is_empty(), "the log is lost");
                    assert!(tombstones != mirrored || self.ends[&log.id] == 0, "its end is lost");
                    continue;
                };
                restored.log.encode().unwrap();
                for (position, record) in &actual.records {
                    assert_eq!(restored.records.get(position), Some(record), "at {position}");
                }
                if tombstones == mirrored || !actual.records.is_empty() {
                    assert!(restored.end >= self.ends[&log.id], "positions are given out again");
                }
                let has_gaps = self.links.values().any(|link| link.segment.gap);
                assert!(
                    !restored.lacks_segment || has_gaps || tombstones == &some,
                    "a needless gap"
                );
            }
        }
    }

    fn restore(&self, snapshot: &Snapshot, tombstones: &BTreeSet<LedgerId>) -> Option<Restored> {
        let deleted = &(tombstones | &snapshot.deleted);
        let known = snapshot.log.iter().flat_map(|log| &log.segments).map(|it| it.ledger);
        let known: BTreeSet<_> = known.collect();
        let new =
            self.ledgers.iter().filter(|(id, _)| !deleted.contains(id) && !known.contains(id));
        let links = new.map(|(_, (link, _))| *link).collect();
        let Relinked { log, ends, lacks_segment, .. } =
            relink((snapshot.log.clone(), snapshot.revision), links, |id| deleted.contains(&id))?;
        Some(Restored { lacks_segment, ..self.read(log, snapshot, &ends, deleted) })
    }

    fn read(
        &self,
        log: LogMetadata,
        snapshot: &Snapshot,
        ends: &BTreeMap<LedgerId, End>,
        deleted: &BTreeSet<LedgerId>,
    ) -> Restored {
        let mut records = BTreeMap::new();
        for segment in log.segments.iter().filter(|it| !deleted.contains(&it.ledger)) {
            let count = match (snapshot.counts.get(&segment.ledger), ends.get(&segment.ledger)) {
                (Some(count), _) | (None, Some(End::Exactly(count) | End::AtMost(count))) => *count,
                _ => u64::MAX,
            };
            let entries = self.ledgers.get(&segment.ledger).into_iter().flat_map(|(_, it)| it);
            for entry in entries.filter(|entry| entry.id().get() < count) {
                let earlier = records.insert(segment.first + entry.id().get(), entry.clone());
                assert!(earlier.is_none(), "segments overlap: {log:?}");
            }
        }
        let end = records.keys().next_back().map_or(0, |last| last + 1).max(log.last().first);
        Restored { log, records, end, lacks_segment: false }
    }
}
