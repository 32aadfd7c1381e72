//! Undoes a restore from a backup alone, with the mirrors that the bookies have set aside.
//!
//! # Terms
//! - The *snapshot* is the catalog that the recovery builds. The *inventory* is what the responding bookies store, and a
//!   *holding* is what one of them stores of one ledger.
//! - A *label* is the description of a ledger that its writer sends to the bookies. The label of a segment contains a
//!   *link*, which names its log and the previous segment.
//! - A bookie's *cookie* is the key by which the catalog knows that the bookie belongs to the cluster.
//! - A segment that the restore has left out either *returns* to its log, or is *abandoned*: it stays out of the log.
//!
//! # Example
//! 1. A backup is taken at revision 100. The log `orders` consists of ledger 5.
//! 2. `orders` continues in ledger 7, and the bookies mirror that at revision 150. Just before the metastore is lost,
//!    `orders` continues in ledger 8, and the log `refunds` is created with ledger 9. No mirror has these two ledgers.
//! 3. The backup is restored without the bookies, and the new metastore continues at number 1000. Now `orders` ends in
//!    a gap after ledger 5, and `refunds` does not exist. Each bookie *sets aside* its mirror of revision 150.
//! 4. A recovery starts from a current mirror. Without an undo, it would abandon the ledgers 7, 8 and 9, because their
//!    ids are below 1000 and the catalog lacks them.
//! 5. The undo copies `orders` with the ledgers 5 and 7 from the mirror of revision 150, and finds `refunds` in the
//!    label of ledger 9. It notes both logs in [`Undo::logs`], so that the plan links the ledgers 8 and 9 to them.
//! 6. `orders` loses its gap if the bookies, their disks and their replicas are unchanged. `refunds` gets a gap,
//!    because no mirror knows it.
//!
//! Had a writer taken `orders` over after step 3, with ledger 1000, the log would keep the ledgers 5 and 1000. The
//! ledgers 7 and 8 would go to `lost+found`.
//!
//! # What returns
//! An undo returns all records that it finds. A log loses its gap only if nothing has changed that could hide others.
//!
//! The newer segments of a log that was taken over or created again go to `lost+found`. Blocks and deny by default
//! return. Other ACLs keep the backup's values, and the report lists those that were different. No later recovery
//! undoes more, so every bookie should take part in the first one.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::access::ClientAccess;
use inkfast_catalog::history::History;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::{Key, Kind};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::rebuild::label;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use prost::Message;

use super::facts::{ClusterInventory, Facts, is_older};
use super::sources::Sources;

/// What an undo has done to the catalog. It is empty if the last restore has asked the bookies.
#[derive(Debug, Default)]
pub(super) struct Undo<'a> {
    /// The logs that get back their segments from before the restore, by their ids.
    pub(super) logs: BTreeMap<LedgerId, UndoneLog>,
    /// Whether a mirror was set aside, and records can return: to a log, or to an unclosed ledger from before the
    /// restore.
    pub(super) can_return_records: bool,
    /// Whether the cluster still has exactly the bookies that the mirrors know.
    pub(super) has_same_bookies: bool,
    /// The responding bookies whose journals are not the ones that a mirror records, for example after a disk
    /// replacement.
    pub(super) bookies_with_changed_disks: BTreeSet<BookieId>,
    /// The mirrors, and the catalog before the undo. Each may know where a replica has moved.
    pub(super) catalogs: Vec<&'a Snapshot>,
    /// The clients whose ACL differs from that in the newest of the mirrors.
    pub(super) changed_acls: BTreeSet<String>,
}

/// A log that gets back its segments from before the restore.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UndoneLog {
    pub(super) returning: ReturningSegments,
    /// Whether the log comes from a mirror that was set aside. If not, it always keeps a gap.
    pub(super) is_mirrored: bool,
}

/// Which of the segments that only the bookies know return to a log. The others are abandoned.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ReturningSegments {
    #[default]
    All,
    /// This ledger and newer ones return. Older ones were out of the log even before the restore that is undone.
    Since(LedgerId),
}

impl UndoneLog {
    /// Returns whether a segment that only the bookies know stays out of this log.
    pub(super) fn abandons(&self, segment: LedgerId) -> bool {
        match self.returning {
            ReturningSegments::All => false,
            ReturningSegments::Since(oldest_returning) => is_older(segment, oldest_returning),
        }
    }
}

/// What an undo does with a log of a mirror that was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogAction {
    /// The log does not return, for example because it was taken over or deleted since the restore.
    Skip,
    /// The catalog has this log from the backup. It gets the mirror's segments, and keeps the backup's settings.
    CopySegments,
    /// The catalog lacks this log, so its settings return too.
    CopySegmentsAndSettings,
}

impl<'a> Undo<'a> {
    /// Adds to `snapshot`, the catalog being recovered, what restores from a backup alone have left out.
    ///
    /// Suppose that the metastore was lost at revision 155 and restored from a backup of revision 100, and that a
    /// bookie has set aside a mirror of revision 150. The logs as of revision 150 are copied from that mirror. The
    /// segments of the revisions 151 to 155 exist only on the bookies: the result names the logs that may get them.
    pub(super) fn apply(
        snapshot: &mut Snapshot,
        sources: &Sources<'a>,
        facts: &Facts,
        inventory: &ClusterInventory,
    ) -> Self {
        let mut undo = Self::default();
        let history = snapshot.history();
        let mirrors = &sources.mirrors_before_restores;
        let Some(backup_revision) = history.backup_revision else {
            assert!(mirrors.is_empty(), "mirrors were chosen although there is no restore to undo");
            return undo;
        };

        for mirror in mirrors {
            undo.bring_back_logs(snapshot, mirror, inventory);
            bring_back_plain_ledgers(snapshot, mirror, inventory);
            bring_back_restrictions(snapshot, mirror);
        }

        // There is at most one mirror per restore, newest first. Each restore may have lost logs that were created just
        // after its mirror, so the search for lost logs starts at the oldest mirror.
        let known_revision = match mirrors.last() {
            Some(oldest_mirror) => oldest_mirror.revision,
            None => backup_revision,
        };
        undo.note_logs_of_backup(snapshot, &history);
        undo.note_logs_created_after(known_revision, snapshot, &history, inventory);

        if mirrors.is_empty() {
            return undo;
        }
        let bookies = all_bookies(snapshot, mirrors, inventory);
        undo.can_return_records =
            !undo.logs.is_empty() || has_unclosed_old_ledger(snapshot, &history);
        undo.note_changes_since_mirrors(mirrors, &bookies, snapshot, facts);
        undo.catalogs = mirrors.clone();
        undo.catalogs.push(sources.catalog);

        undo.readmit_decommissioned(&bookies, snapshot, sources, inventory);
        for mirror in mirrors {
            bring_back_bookies(snapshot, mirror);
        }

        assert_eq!(snapshot.history(), history, "the undo has changed the catalog's history");
        undo
    }

    /// Notes whether the bookies, their disks and the ACLs differ from those in `mirrors`, which are newest first.
    fn note_changes_since_mirrors(
        &mut self,
        mirrors: &[&Snapshot],
        bookies: &BTreeSet<BookieId>,
        snapshot: &Snapshot,
        facts: &Facts,
    ) {
        let Some(newest_mirror) = mirrors.first() else { return };
        self.has_same_bookies = mirrors.iter().all(|mirror| known_bookies(mirror) == *bookies);
        self.bookies_with_changed_disks = bookies_with_changed_disks(mirrors, facts);
        self.changed_acls = clients_with_changed_acl(newest_mirror, snapshot);
    }

    /// Copies the logs of a mirror to the snapshot, except those that were taken over or deleted since the restore.
    fn bring_back_logs(
        &mut self,
        snapshot: &mut Snapshot,
        mirror: &Snapshot,
        inventory: &ClusterInventory,
    ) {
        let mut logs_needing_settings = BTreeSet::new();
        for (key, value) in mirror.of_kind(Kind::Log) {
            let Ok(log) = LogMetadata::decode(value) else { continue };
            let action = action_for_log(&key, &log, snapshot, inventory);
            if action == LogAction::Skip {
                continue;
            }

            copy_key(snapshot, mirror, key);
            bring_back_segments(snapshot, mirror, &log, inventory);
            if action == LogAction::CopySegmentsAndSettings {
                logs_needing_settings.insert(log.id);
            }

            // The bookies may know segments that the mirror lacks. A later step adds those that `returning` permits.
            let returning = unmirrored_segments_that_return(mirror);
            self.logs.insert(log.id, UndoneLog { returning, is_mirrored: true });
        }

        bring_back_settings(snapshot, mirror, &logs_needing_settings);
    }

    /// Adds to `self.logs` the *provisional* logs: those that were restored from a backup alone and not taken over
    /// since. Suppose that such a log ends with ledger 5, and only the bookies know its segments 3 and 7. Ledger 3 is
    /// abandoned, because it is older than the log's last segment. Ledger 7 may return.
    fn note_logs_of_backup(&mut self, snapshot: &Snapshot, history: &History) {
        for (_, value) in snapshot.of_kind(Kind::Log) {
            let Ok(log) = LogMetadata::decode(value) else { continue };
            if history.is_provisional(&log) {
                let undone = UndoneLog {
                    returning: ReturningSegments::Since(log.last().ledger),
                    is_mirrored: false,
                };
                // A log that was copied from a mirror already has an entry, which takes precedence.
                self.logs.entry(log.id).or_insert(undone);
            }
        }
    }

    /// Adds to `self.logs` the logs that a restore has lost because they were created after `known_revision`, the
    /// revision of a mirror or of the backup. Skips a log whose name is in use in `snapshot`.
    ///
    /// Suppose that `known_revision` is 150, and the restored metastore issues ids from 1000. A bookie stores ledger 9,
    /// whose label says: "first segment of the log `refunds` with id 9, appended at revision 152". The log is too new
    /// for the mirror (152 > 150) and older than the restore (9 < 1000), so it was lost. All its segments may return.
    fn note_logs_created_after(
        &mut self,
        known_revision: u64,
        snapshot: &Snapshot,
        history: &History,
        inventory: &ClusterInventory,
    ) {
        for (&ledger, holdings) in &inventory.ledgers {
            let Some(label) = label(holdings) else { continue };
            let Some((name, link)) = label.link(ledger) else { continue };

            let is_first_segment = link.previous.is_none();
            let is_newer_than_known = link.revision > known_revision;
            let was_lost = is_newer_than_known && precedes_restore(link.log, history);
            let is_name_free = snapshot.get(&Key::Log(name.to_owned())).is_none();
            if is_first_segment && was_lost && is_name_free {
                let undone = self.logs.entry(link.log).or_default();
                undone.returning = ReturningSegments::All;
            }
        }
    }

    /// Readmits each bookie that was decommissioned since the restore, if the undo can return records or the bookie has
    /// responded. The decommission has moved only the ledgers that the restored catalog knew, so the bookie may have
    /// the only replica of a ledger that the undo brings back.
    fn readmit_decommissioned(
        &mut self,
        bookies: &BTreeSet<BookieId>,
        snapshot: &mut Snapshot,
        sources: &Sources<'_>,
        inventory: &ClusterInventory,
    ) {
        for &bookie in bookies {
            let was_decommissioned_since =
                snapshot.is_decommissioned(bookie) && sources.may_have_run_before_restore(bookie);
            let is_needed = self.can_return_records || inventory.has_bookie(bookie);

            if was_decommissioned_since && is_needed {
                self.has_same_bookies = false;
                snapshot.keys.remove(&Key::Decommissioned(bookie).to_string());
                // The catalog must keep a key of the bookie, or we would not notice when it does not respond. An empty
                // cookie is enough.
                snapshot.keys.entry(Key::Cookie(bookie).into()).or_default();
            }
        }
    }
}

/// Returns which segments may return to their logs although `mirror` lacks them.
///
/// Suppose that the mirrored metastore itself began with an even earlier restore, and issued ids from 1000. A segment
/// below 1000 that the mirror lacks was already out of its log, and does not return.
fn unmirrored_segments_that_return(mirror: &Snapshot) -> ReturningSegments {
    match mirror.first_ledger_since_restore() {
        Some(first_ledger) => ReturningSegments::Since(first_ledger),
        None => ReturningSegments::All,
    }
}

/// Decides whether a log of a mirror returns, by comparing it with the current log of the same name in the snapshot.
/// `key` is the log's key in both catalogs.
fn action_for_log(
    key: &Key,
    mirrored: &LogMetadata,
    snapshot: &Snapshot,
    inventory: &ClusterInventory,
) -> LogAction {
    if mirrored.deleting {
        return LogAction::Skip;
    }

    let Some(value) = snapshot.get(key) else {
        // If a segment was deleted, we take the log for deleted. Otherwise it is only too new for the backup.
        let was_deleted =
            mirrored.segments.iter().any(|segment| is_deleted(segment.ledger, snapshot, inventory));
        return if was_deleted { LogAction::Skip } else { LogAction::CopySegmentsAndSettings };
    };
    let Ok(current) = LogMetadata::decode(value) else { return LogAction::Skip };
    action_for_existing_log(&current, mirrored)
}

/// Decides whether a log of a mirror replaces the `current` log of the same name.
fn action_for_existing_log(current: &LogMetadata, mirrored: &LogMetadata) -> LogAction {
    // A restore marks each unsealed log as `restored`, and the next takeover removes that mark. A log without the mark
    // thus either was sealed and has lost no record, or has had a new writer since the restore.
    let is_sealed_or_taken_over = current.restored.is_none();
    let is_mirror_older = is_older(mirrored.last().ledger, current.last().ledger);
    if is_sealed_or_taken_over || is_mirror_older || current.deleting {
        return LogAction::Skip;
    }

    if current.id == mirrored.id {
        LogAction::CopySegments
    } else {
        // The backup's log was deleted before the restore, and the mirror's log was created with the same name.
        LogAction::CopySegmentsAndSettings
    }
}

/// Copies the ledgers of a mirror's log, except those that were deleted.
fn bring_back_segments(
    snapshot: &mut Snapshot,
    mirror: &Snapshot,
    log: &LogMetadata,
    inventory: &ClusterInventory,
) {
    for segment in &log.segments {
        if !is_deleted(segment.ledger, snapshot, inventory) {
            copy_key(snapshot, mirror, Key::Ledger(segment.ledger));
        }
    }
}

/// Copies the keys of a mirror that belong to one of these logs, such as its options and cursors.
fn bring_back_settings(snapshot: &mut Snapshot, mirror: &Snapshot, logs: &BTreeSet<LedgerId>) {
    for text in mirror.keys.keys() {
        let Some(key) = Key::parse(text) else { continue };
        if let Some(log) = key.log_id()
            && logs.contains(&log)
        {
            copy_key(snapshot, mirror, key);
        }
    }
}

/// Copies the ledgers of a mirror that belong to no log, if the snapshot lacks them and they were not deleted.
fn bring_back_plain_ledgers(
    snapshot: &mut Snapshot,
    mirror: &Snapshot,
    inventory: &ClusterInventory,
) {
    for (key, value) in mirror.of_kind(Kind::Ledger) {
        let Key::Ledger(ledger) = key else { continue };
        if snapshot.get(&key).is_some() || is_deleted(ledger, snapshot, inventory) {
            continue;
        }

        let is_plain = LedgerMetadata::decode(value).is_ok_and(|metadata| metadata.log.is_none());
        if is_plain {
            copy_key(snapshot, mirror, key);
        }
    }
}

/// Gives each client without an ACL the restrictions that it had in a mirror, so that the returning records are as
/// protected as before. Its old grants do not return, because they may have been revoked since.
fn bring_back_restrictions(snapshot: &mut Snapshot, mirror: &Snapshot) {
    for (client, old_acl) in mirror.acls() {
        let key = Key::Access(client);
        let was_restricted = old_acl.is_blocked || old_acl.needs_grants;
        if was_restricted && snapshot.get(&key).is_none() {
            let without_grants = ClientAccess { grants: Vec::new(), ..old_acl };
            snapshot.keys.insert(key.into(), without_grants.encode_to_vec().into());
        }
    }
}

/// Copies the bookies of a mirror for which the snapshot has no cookie, unless they are decommissioned.
fn bring_back_bookies(snapshot: &mut Snapshot, mirror: &Snapshot) {
    for bookie in known_bookies(mirror) {
        if snapshot.is_decommissioned(bookie) || mirror.is_decommissioned(bookie) {
            continue;
        }

        // An empty cookie is only the placeholder that `readmit_decommissioned` inserts.
        let has_cookie =
            snapshot.get(&Key::Cookie(bookie)).is_some_and(|cookie| !cookie.is_empty());
        if !has_cookie {
            copy_key(snapshot, mirror, Key::Cookie(bookie));
            copy_key(snapshot, mirror, Key::LastRegistration(bookie));
        }
    }
}

/// Copies a key from a mirror to the snapshot, if the mirror has it.
fn copy_key(snapshot: &mut Snapshot, mirror: &Snapshot, key: Key) {
    if let Some(value) = mirror.get(&key) {
        snapshot.keys.insert(key.into(), value.clone());
    }
}

/// Returns whether the snapshot or any bookie records the deletion of a ledger.
fn is_deleted(ledger: LedgerId, snapshot: &Snapshot, inventory: &ClusterInventory) -> bool {
    snapshot.get(&Key::Deleted(ledger)).is_some() || inventory.has_tombstone(ledger)
}

/// Returns whether the id of a ledger or log was issued before the last restore.
fn precedes_restore(id: LedgerId, history: &History) -> bool {
    let first_id_since_restore = history.point().first_ledger;
    id.get() < first_id_since_restore
}

/// Returns whether the snapshot has a ledger from before the last restore that is not closed.
fn has_unclosed_old_ledger(snapshot: &Snapshot, history: &History) -> bool {
    for (_, value) in snapshot.of_kind(Kind::Ledger) {
        let Ok(metadata) = LedgerMetadata::decode(value) else { continue };
        let is_closed = metadata.entry_count().is_some();
        if !is_closed && precedes_restore(metadata.ledger, history) {
            return true;
        }
    }
    false
}

/// Returns the responding bookies that were in service in one of the mirrors, and no longer have the same disks.
/// A new disk was refilled only with the ledgers that the restored catalog knew, so it may lack returning records.
fn bookies_with_changed_disks(mirrors: &[&Snapshot], facts: &Facts) -> BTreeSet<BookieId> {
    let mut changed = BTreeSet::new();
    for mirror in mirrors {
        for bookie in known_bookies(mirror) {
            let Some(response) = facts.responses.get(&bookie) else { continue };
            let was_in_service = !mirror.is_decommissioned(bookie);
            if was_in_service && !response.has_same_disks(mirror) {
                changed.insert(bookie);
            }
        }
    }
    changed
}

/// Returns the clients whose ACL differs between two catalogs, or exists in only one of them.
fn clients_with_changed_acl(old: &Snapshot, new: &Snapshot) -> BTreeSet<String> {
    let old_acls = old.acls();
    let new_acls = new.acls();

    let mut changed = BTreeSet::new();
    for client in old_acls.keys().chain(new_acls.keys()) {
        if old_acls.get(client) != new_acls.get(client) {
            changed.insert(client.clone());
        }
    }
    changed
}

/// Returns every bookie that the snapshot or a mirror knows, or that has listed its ledgers.
fn all_bookies(
    snapshot: &Snapshot,
    mirrors: &[&Snapshot],
    inventory: &ClusterInventory,
) -> BTreeSet<BookieId> {
    let mut bookies = known_bookies(snapshot);
    for mirror in mirrors {
        bookies.extend(known_bookies(mirror));
    }
    bookies.extend(inventory.bookies());
    bookies
}

/// Returns the bookies that a catalog has or had. Cookies alone are not enough: in releases up to 0.1.3, a bookie that
/// was missing from a restored backup has no cookie.
pub(super) fn known_bookies(snapshot: &Snapshot) -> BTreeSet<BookieId> {
    let mut bookies = BTreeSet::new();
    for kind in [Kind::Cookie, Kind::LastRegistration, Kind::Decommissioned] {
        bookies.extend(snapshot.of_kind(kind).filter_map(|(key, _)| key.bookie()));
    }
    bookies
}
