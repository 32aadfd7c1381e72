use inkfast_catalog::Key;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Replication, WriterId};
use uuid::Uuid;

use super::*;
use crate::lineage::tests::{Sketch, lineage, log};
use crate::names::TrimNote;

/// Returns a backup of the cluster 1 at the time 15, before the id 15. It has the log 12 from position 40, with a cursor
/// at 90, unless that was deleted.
fn backup(has_log: bool) -> Backup {
    let (id, single) = (LedgerId::new(12).unwrap(), Replication::new(1, 1, 1).unwrap());
    let ledger =
        LedgerMetadata::new(id, WriterId(Uuid::nil()), single, vec![BookieId(Uuid::nil())]);
    let mut saved = LogMetadata::new(&ledger);
    saved.segments[0].first = 40;
    let mut snapshot = Snapshot::default();
    if has_log {
        snapshot.keys.insert(Key::Log("log".into()).into(), saved.encode().unwrap().into());
        let position = 90u64.to_le_bytes().to_vec();
        snapshot.keys.insert(Key::Cursor(id, "billing".into()).into(), position.into());
    }
    let mut backup = Backup::new(log(12).cluster, 15, &snapshot).unwrap();
    (backup.time_ms, backup.restored_archives) = (15, vec![Uuid::nil()]);
    backup
}

/// Returns the id, the positions and the cursors of the log that comes back.
fn restored(backup: &Backup, logs: &[Sketch]) -> String {
    restored_with_notes(backup, logs, &TrimNotes::default())
}

fn restored_with_notes(backup: &Backup, logs: &[Sketch], notes: &TrimNotes) -> String {
    let lineage = lineage(logs);
    let archived = logs.iter().map(|it| log(it.0)).filter(|it| lineage.has_objects(it)).collect();
    let saved = backup.logs.get("log").map(|saved| (log(12), saved));
    let candidates = Candidates {
        lineage: &lineage,
        notes,
        archive: Uuid::nil(),
        archived,
        backup: Some(backup),
        saved,
    };
    let Ok(chosen) = candidates.choose(None) else { return "undecided".to_owned() };
    let Some(chosen) = chosen else { return "deleted".to_owned() };
    let (plan, saved) = candidates.plan(&chosen, None, None).unwrap();
    let cursors = saved.map(|saved| Vec::from_iter(saved.cursors.into_values()));
    format!("{} {:?} {cursors:?}", chosen.id, plan.positions())
}

#[test]
fn the_positions_of_a_backup_apply_only_to_its_log_and_to_what_was_copied_from_that() {
    let (backup, own) = (backup(true), (12, (0, 100), None));
    assert_eq!(restored(&backup, &[own]), "12 40..100 Some([90])");
    assert_eq!(restored(&backup, &[(12, (0, 30), None)]), "12 30..30 Some([90])");
    assert_eq!(restored(&backup, &[(12, (0, 0), None)]), "12 40..40 Some([90])");
    assert_eq!(restored(&backup, &[own, (20, (50, 120), Some((12, 60)))]), "20 40..120 Some([60])");
    assert_eq!(restored(&backup, &[own, (16, (5, 120), None)]), "16 5..120 None");
}

#[test]
fn a_log_of_another_cluster_counts_only_if_it_is_later_than_the_backup() {
    let (own, earlier, later) = ((12, (0, 100), None), (1, (0, 9), None), (20, (0, 9), None));
    assert_eq!(restored(&backup(true), &[own, earlier]), "12 40..100 Some([90])");
    assert_eq!(restored(&backup(true), &[own, later]), "undecided");
    assert_eq!(restored(&backup(false), &[own, earlier]), "deleted");
    assert_eq!(restored(&backup(false), &[own, later]), "20 0..9 None");
    for mut backup in [backup(true), backup(false)] {
        backup.restored_archives = vec![Uuid::max()];
        assert_eq!(restored(&backup, &[(12, (0, 0), None), earlier]), "undecided");
    }
}

#[test]
fn a_log_begins_at_a_justified_trim_and_at_most_where_the_backup_begins() {
    let mut notes = TrimNotes::default();
    for (first, end) in [(20, 25), (40, 45), (60, 65)] {
        notes.insert(&log(12), TrimNote { first, end });
    }
    for (end, first) in [(24, 0), (40, 20), (44, 20), (45, 40), (100, 40)] {
        let restored = restored_with_notes(&backup(true), &[(12, (0, end), None)], &notes);
        assert_eq!(restored, format!("12 {first}..{end} Some([90])"));
    }
}
