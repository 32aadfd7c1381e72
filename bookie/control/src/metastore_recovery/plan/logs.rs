//! Adds the segments that only the bookies know to their logs.
//!
//! The *snapshot* is the catalog that the recovery starts from. The bookies store a *link* with each segment, which
//! names its log, its first position and the previous segment. An *undo* brings back what an earlier restore from a
//! backup has left out.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::{CatalogError, Key, Kind};
use inkfast_protocol::log::{Link, LogMetadata, Relinked, relink};

use super::{LOST_AND_FOUND, Links, Plan};
use crate::metastore_recovery::undo::Undo;

/// Logs by their names.
type Logs = BTreeMap<String, LogMetadata>;

impl Plan {
    /// Returns all logs with all their segments. Merges the logs in `self.snapshot`, the backup or mirror, with
    /// `links`, which describes the segments that only the bookies know, by the name of their log.
    pub(super) fn relink_logs(
        &mut self,
        mut links: Links,
        undo: &Undo<'_>,
    ) -> Result<Logs, CatalogError> {
        let mut snapshot_logs = Logs::new();
        for (key, value) in self.snapshot.of_kind(Kind::Log) {
            if let Key::Log(name) = key {
                snapshot_logs.insert(name, LogMetadata::decode(value)?);
            }
        }
        let names: BTreeSet<String> = snapshot_logs.keys().chain(links.keys()).cloned().collect();

        let mut logs = Logs::new();
        for name in names {
            let snapshot_log = snapshot_logs.remove(&name);
            let new_links = links.remove(&name).unwrap_or_default();
            if let Some(log) = self.relink_log(&name, snapshot_log.clone(), new_links) {
                self.report_change(&name, snapshot_log.as_ref(), &log, undo);
                logs.insert(name, log);
            }
        }
        Ok(logs)
    }

    /// Extends `snapshot_log`, the log in the backup or mirror, by `new_links`, the segments that only the bookies
    /// know. Returns `None` if neither yields a log.
    ///
    /// A new segment also shows where its predecessor ends. If segments begin at the positions 100 and 130, the first
    /// has 30 entries. Such ends are added to `self.ends`.
    fn relink_log(
        &mut self,
        name: &str,
        snapshot_log: Option<LogMetadata>,
        new_links: Vec<Link>,
    ) -> Option<LogMetadata> {
        let is_gone =
            |ledger| self.is_deleted(ledger) || self.report.vanished_ledgers.contains(&ledger);
        let Relinked { log, ends, replaced, lacks_segment } =
            relink((snapshot_log, self.snapshot.revision), new_links, is_gone)?;

        // A missing segment may have had confirmed records.
        if lacks_segment {
            self.report.gaps.insert(name.to_owned());
        }
        // A replaced segment was closed without a record, so deleting its ledger loses nothing.
        for ledger in replaced {
            self.delete(ledger);
        }
        self.ends.extend(ends);
        Some(log)
    }

    /// Reports how the recovered `log` differs from `snapshot_log`, the log of that name in the backup or mirror. The
    /// log is *rolled forward* if it has gained a segment, or if undoing a restore has copied it from a mirror.
    fn report_change(
        &mut self,
        name: &str,
        snapshot_log: Option<&LogMetadata>,
        log: &LogMetadata,
        undo: &Undo<'_>,
    ) {
        match snapshot_log {
            Some(snapshot_log) if snapshot_log.id == log.id => {
                let has_new_segment = snapshot_log.last().ledger != log.last().ledger;
                let was_brought_back =
                    undo.logs.get(&log.id).is_some_and(|undone| undone.is_mirrored);
                if has_new_segment || was_brought_back {
                    self.report.rolled_forward.push(name.to_owned());
                }
            }
            // The log was created after the snapshot, possibly with the name of a deleted log.
            Some(_) | None => self.report.new_logs.push(name.to_owned()),
        }
    }

    /// Turns the segments that are in no log into plain ledgers in lost+found, which an operator can read and delete.
    pub(super) fn move_orphans_to_lost_and_found(&mut self, logs: &Logs) {
        let mut in_a_log = BTreeSet::new();
        for log in logs.values() {
            in_a_log.extend(log.segments.iter().map(|segment| segment.ledger));
        }

        for metadata in self.ledgers.values_mut() {
            let is_segment = metadata.log.is_some();
            if is_segment && !in_a_log.contains(&metadata.ledger) {
                // The ledger must no longer be listed in its old namespace.
                self.snapshot.keys.remove(&Key::namespace_of(metadata).to_string());
                metadata.log = None;
                metadata.namespace = LOST_AND_FOUND.to_owned();
                self.report.orphans.push(metadata.ledger);
            }
        }
    }
}
