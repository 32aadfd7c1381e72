//! Decides which trims a restore repeats.
//!
//! A program trims its log after it has appended a snapshot. So a trim is justified by records that come after it, and
//! may come back only with them. A backup of the metastore does not tell which records these are. The archiver therefore
//! stores a [note](TrimNote) of each first position that it sees, with the end that the log had after that trim.
//!
//! A *note* is an empty object whose name records a trim or a gap of a log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use inkfast::Error;
use inkfast::internal::{Branch, LogIdentity};
use uuid::Uuid;

use crate::Archive;
use crate::index::{Index, is_gap};
use crate::lineage::Lineage;
use crate::listing::{LARGE_PAGE, Pages, SAMPLES};
use crate::names::{ObjectName, TrimNote, trims_folder};

/// The notes of a log and of its origins. A log without notes has no entry.
#[derive(Debug, Default)]
pub(crate) struct TrimNotes(BTreeMap<LogIdentity, BTreeSet<TrimNote>>);

impl Archive {
    /// Stores a note in the archive with this id, unless that has a note of the same first position.
    pub(crate) async fn note_trim(
        &self,
        id: Uuid,
        log: &LogIdentity,
        note: TrimNote,
    ) -> Result<(), Error> {
        assert!(note.first <= note.end, "a log would end before its first position");
        let folder = trims_folder(log);
        let page = self.requests.list(&folder, &ObjectName::prefix(note.first), SAMPLES).await?;
        let mut stored = page.iter().filter_map(|entry| TrimNote::parse(&entry.name));
        if stored.any(|stored| stored.first == note.first) {
            return Ok(());
        }
        self.store(id, &format!("{folder}/{note}"), Bytes::new()).await
    }
}

impl TrimNotes {
    /// Lists the notes of a log and of its origins.
    pub(crate) async fn read(
        archive: &Archive,
        lineage: &Lineage,
        log: &LogIdentity,
    ) -> Result<Self, Error> {
        let mut notes = Self::default();
        for (log, _) in with_origins(lineage, log) {
            notes.add_listed(archive, &log).await?;
        }
        Ok(notes)
    }

    async fn add_listed(&mut self, archive: &Archive, log: &LogIdentity) -> Result<(), Error> {
        let mut pages = Pages::new(archive, trims_folder(log), LARGE_PAGE);
        while let Some(page) = pages.next().await? {
            for note in page.iter().filter_map(|entry| TrimNote::parse(&entry.name)) {
                self.insert(log, note);
            }
        }
        Ok(())
    }

    pub(crate) fn insert(&mut self, log: &LogIdentity, note: TrimNote) {
        self.0.entry(log.clone()).or_default().insert(note);
    }

    /// Returns whether there are no notes, as for logs that only releases up to 0.1.5 have archived.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the highest position at which a log may begin, if it is restored up to `end`.
    ///
    /// Suppose that a program has appended snapshots at 20..25 and 50..55, and has trimmed before each. The archiver has
    /// noted 20..30 and 50..60, and has copied the records up to 52. The restore may begin at 20. It may not begin at
    /// 50, because the second snapshot could end anywhere up to 60.
    pub(crate) fn justified_first(
        &self,
        lineage: &Lineage,
        log: &LogIdentity,
        branch: Option<Branch>,
        end: u64,
    ) -> u64 {
        assert!(!self.is_empty(), "the trims of the log were not noted");
        let index = lineage.index(log, branch);
        assert!(end <= index.positions().end, "a restore would end beyond the archived records");

        let mut first = 0;
        for (noted_log, shared_end) in with_origins(lineage, log) {
            let Some(notes) = self.0.get(&noted_log) else { continue };
            // Beyond the end of its link, an origin had other records than the log has.
            let restored_end = end.min(shared_end);
            let folder = &lineage.folder_summary(&noted_log).index;
            for &note in notes.iter().rev() {
                if is_reached(note, &index, restored_end) && !has_two_histories(note, folder) {
                    first = first.max(note.first);
                    break;
                }
            }
        }
        first
    }
}

/// Returns a log and its origins, each with the position before which it has the log's records.
fn with_origins(lineage: &Lineage, log: &LogIdentity) -> Vec<(LogIdentity, u64)> {
    let mut logs = vec![(log.clone(), u64::MAX)];
    logs.extend(lineage.origins(log).map(|origin| (origin.log, origin.end)));
    logs
}

/// Returns whether the records before `restored_end` include the last one that the log had at the time of a note. Later
/// records do not prove that, because a rollback of the metastore may have replaced that record with a gap.
fn is_reached(note: TrimNote, index: &Index, restored_end: u64) -> bool {
    let Some(records_end) = index.end_before(note.end.min(restored_end)) else { return false };
    // The noted end is after a gap if the log's last segment was still empty.
    records_end == note.end || is_gap(&(records_end..note.end))
}

/// Returns whether some positions of a note were written twice. The note may then be of the other history.
fn has_two_histories(note: TrimNote, folder: &Index) -> bool {
    let mut diverged = folder.divergences().iter().map(|divergence| &divergence.positions);
    diverged.any(|positions| positions.start < note.end && note.first < positions.end)
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::log::GAP;

    use super::*;
    use crate::index::tests::index;
    use crate::lineage::tests::{lineage, log};

    /// Each note is the number of its log, its first position and its end.
    fn notes(sketches: &[(u64, u64, u64)]) -> TrimNotes {
        let mut notes = TrimNotes::default();
        for &(id, first, end) in sketches {
            notes.insert(&log(id), TrimNote { first, end });
        }
        notes
    }

    #[test]
    fn a_trim_comes_back_only_with_the_records_up_to_its_noted_end() {
        let lineage = lineage(&[(10, (0, 100), None)]);
        let notes = notes(&[(10, 20, 30), (10, 50, 60), (10, 90, 101)]);
        for (end, first) in [(0, 0), (29, 0), (30, 20), (59, 20), (60, 50), (100, 50)] {
            assert_eq!(notes.justified_first(&lineage, &log(10), None, end), first, "{end}");
        }
    }

    #[test]
    fn the_notes_of_an_origin_count_up_to_the_end_of_the_link() {
        let lineage = lineage(&[
            (10, (0, 100), None),
            (20, (20, 90), Some((10, 55))),
            (30, (0, 0), Some((20, 75))),
            (40, (0, 90), Some((10, 25))),
        ]);
        let notes = notes(&[(10, 20, 30), (10, 50, 60), (20, 70, 80)]);
        for (id, end, first) in [(20, 79, 20), (20, 90, 70), (30, 75, 20), (40, 90, 0)] {
            let justified = notes.justified_first(&lineage, &log(id), None, end);
            assert_eq!(justified, first, "log {id} up to {end}");
        }
    }

    #[test]
    fn records_after_a_rollback_justify_no_trim_from_before_it() {
        let note = TrimNote { first: 10, end: 15 };
        let with_gap = index(&[(0, 12, 1), (GAP + 12, GAP + 20, 2)]);
        assert!(!is_reached(note, &with_gap, GAP + 20));
        assert!(is_reached(TrimNote { first: 10, end: GAP + 12 }, &with_gap, 12));

        let diverged = index(&[(0, 15, 1), (12, 30, 2)]);
        assert!(has_two_histories(note, &diverged));
        assert!(!has_two_histories(TrimNote { first: 5, end: 12 }, &diverged));
        assert!(!has_two_histories(TrimNote { first: 15, end: 20 }, &diverged));
    }
}
