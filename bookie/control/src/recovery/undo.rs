//! Undoes a restore from a backup alone, with the mirrors that the bookies have set aside.
//!
//! An undo returns all records that it finds. A log loses its gap only if nothing has changed that could hide others.
//!
//! The newer segments of a log that was taken over or created again go to `lost+found`. Blocks and deny by default
//! return. Other ACLs keep the backup's values, and the report lists those that were different. No later recovery
//! undoes more, so every bookie should take part in the first one.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::access::ClientAccess;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::{Key, Kind};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::rebuild::label;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use prost::Message;

use super::facts::{Facts, Listing, Response};
use super::sources::Sources;

/// What an undo has done to the catalog. It is empty if the last restore has asked the bookies.
#[derive(Debug, Default)]
pub(super) struct Undo<'a> {
    /// The logs that get back their segments from before the restore, each with the lowest ledger id that may return.
    pub(super) logs: BTreeMap<LedgerId, Option<LedgerId>>,
    /// The logs in `logs` that a mirror knows. The other ones always keep a gap.
    pub(super) mirrored: BTreeSet<LedgerId>,
    /// Whether the mirrors concern a log, or a ledger whose end is not known.
    pub(super) has_effect: bool,
    /// Whether the cluster still has exactly the bookies that the mirrors know.
    pub(super) has_same_bookies: bool,
    /// The responding bookies whose journals are not the ones that a mirror records, for example after a disk
    /// replacement.
    pub(super) emptied: BTreeSet<BookieId>,
    /// The mirrors, and the catalog before the undo. Each may know where a replica has moved.
    pub(super) catalogs: Vec<&'a Snapshot>,
    /// The clients whose ACL differs from that in the newest of the mirrors.
    pub(super) changed_acls: BTreeSet<String>,
}

impl<'a> Undo<'a> {
    pub(super) fn apply(
        snapshot: &mut Snapshot,
        sources: &Sources<'a>,
        facts: &Facts,
        listing: &Listing,
    ) -> Self {
        let (history, earlier) = (snapshot.history(), &sources.set_aside);
        let Some(backup_revision) = history.backup_revision else { return Self::default() };
        let mut undo = Self::default();
        earlier.iter().for_each(|mirror| undo.logs.extend(merge(snapshot, mirror, listing)));
        undo.mirrored = undo.logs.keys().copied().collect();
        let logs = snapshot.of_kind(Kind::Log).filter_map(|it| LogMetadata::decode(it.1).ok());
        for log in logs.filter(|it| history.is_provisional(it)) {
            undo.logs.entry(log.id).or_insert_with(|| Some(log.last().ledger));
        }
        let known_revision = earlier.last().map_or(backup_revision, |it| it.revision);
        let precedes = |ledger: LedgerId| ledger.get() < history.point().first_ledger;
        for (name, link) in listing.ledgers.iter().filter_map(|(id, it)| label(it)?.link(*id)) {
            let is_new = link.previous.is_none() && link.revision > known_revision;
            let is_taken = snapshot.keys.contains_key(&Key::Log(name.to_owned()).to_string());
            let returns = is_new && !is_taken && precedes(link.log);
            undo.logs.extend(returns.then_some((link.log, None)));
        }
        let Some(newest) = earlier.first() else { return undo };
        let is_open = |it: LedgerMetadata| it.entry_count().is_none() && precedes(it.ledger);
        let ledgers = || snapshot.of_kind(Kind::Ledger).flat_map(|it| LedgerMetadata::decode(it.1));
        undo.has_effect = !undo.logs.is_empty() || ledgers().any(is_open);
        let mut present = known_bookies(snapshot);
        present.extend(listing.is_complete.keys());
        present.extend(earlier.iter().flat_map(|it| known_bookies(it)));
        undo.has_same_bookies = earlier.iter().all(|it| known_bookies(it) == present);
        for mirror in earlier {
            let has_other_disks = |it: &Response| it.journals(mirror) != [Some(true)].into();
            let mut known = known_bookies(mirror);
            known.retain(|id| facts.responses.get(id).is_some_and(has_other_disks));
            undo.emptied.extend(known.into_iter().filter(|id| !mirror.is_decommissioned(*id)));
        }
        present.retain(|id| snapshot.is_decommissioned(*id) && may_have_run(*id, earlier));
        present.retain(|id| undo.has_effect || listing.is_complete.contains_key(id));
        for returning in present {
            undo.has_same_bookies = false;
            snapshot.keys.remove(&Key::Decommissioned(returning).to_string());
            // The catalog must keep a key of the bookie, or we would not notice when it does not respond. An empty
            // cookie is enough.
            snapshot.keys.entry(Key::Cookie(returning).into()).or_default();
        }
        earlier.iter().for_each(|mirror| add_bookies(snapshot, mirror));
        let (before, now) = (newest.acls(), snapshot.acls());
        let clients = before.keys().chain(now.keys());
        undo.changed_acls = clients.filter(|it| before.get(*it) != now.get(*it)).cloned().collect();
        undo.catalogs = earlier.iter().copied().chain([sources.catalog]).collect();
        undo
    }
}

/// Gives a snapshot the logs and ledgers of an earlier mirror, except those that were taken over or deleted since.
/// Returns the ids of these logs, each with the mirror's first ledger id.
fn merge(
    snapshot: &mut Snapshot,
    earlier: &Snapshot,
    listing: &Listing,
) -> BTreeMap<LedgerId, Option<LedgerId>> {
    let is_deleted = |snapshot: &Snapshot, ledger| {
        let mut holdings = listing.ledgers.get(&ledger).into_iter().flatten();
        snapshot.keys.contains_key(&Key::Deleted(ledger).to_string())
            || holdings.any(|it| it.1.deleted)
    };
    let (mut undone, mut unknown, mut keys) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
    for (key, value) in earlier.of_kind(Kind::Log) {
        let Some(log) = LogMetadata::decode(value).ok().filter(|it| !it.deleting) else { continue };
        let ledgers = || log.segments.iter().map(|segment| segment.ledger);
        let now = snapshot.get(&key).map(|it| LogMetadata::decode(it));
        let is_untouched = match &now {
            Some(Ok(now)) => {
                now.restored.is_some() && !now.deleting && now.last().ledger <= log.last().ledger
            }
            Some(Err(_)) => false,
            None => !ledgers().any(|ledger| is_deleted(snapshot, ledger)),
        };
        if is_untouched {
            undone.insert(log.id, earlier.first_ledger_since_restore());
            unknown.extend(
                now.and_then(Result::ok).is_none_or(|now| now.id != log.id).then_some(log.id),
            );
            keys.extend(ledgers().map(Key::Ledger).chain([key]));
        }
    }
    for (text, value) in &earlier.keys {
        let is_lost = |key: &Key| match key {
            Key::Ledger(_) => {
                !snapshot.keys.contains_key(text)
                    && LedgerMetadata::decode(value).is_ok_and(|it| it.log.is_none())
            }
            key => key.log_id().is_some_and(|log| unknown.contains(&log)),
        };
        keys.extend(Key::parse(text).filter(is_lost));
    }
    keys.retain(|key| !matches!(key, Key::Ledger(id) if is_deleted(snapshot, *id)));
    copy(snapshot, earlier, keys);
    // The records that return must be as protected as before, so a client without an ACL gets its old restrictions
    // back. It does not get its old grants back, because they may have been revoked since.
    for (client, acl) in earlier.acls() {
        if acl.is_blocked || acl.needs_grants {
            let restriction = ClientAccess { grants: Vec::new(), ..acl }.encode_to_vec();
            snapshot.keys.entry(Key::Access(client).into()).or_insert_with(|| restriction.into());
        }
    }
    undone
}

/// Gives a snapshot the bookies of an earlier mirror that it lacks, unless either has decommissioned them.
fn add_bookies(snapshot: &mut Snapshot, earlier: &Snapshot) {
    for id in known_bookies(earlier) {
        let is_lacking = snapshot.get(&Key::Cookie(id)).is_none_or(|it| it.is_empty());
        if is_lacking && !snapshot.is_decommissioned(id) && !earlier.is_decommissioned(id) {
            copy(snapshot, earlier, [Key::Cookie(id), Key::LastRegistration(id)]);
        }
    }
}

fn copy(to: &mut Snapshot, from: &Snapshot, keys: impl IntoIterator<Item = Key>) {
    for key in keys.into_iter().map(String::from) {
        to.keys.extend(from.keys.get(&key).map(|value| (key, value.clone())));
    }
}

/// Returns whether a bookie may have run before one of the restores: at least one of the `earlier` mirrors does not
/// have it as decommissioned. A restore brings back the bookies that were decommissioned after its backup.
pub(super) fn may_have_run(bookie: BookieId, earlier: &[&Snapshot]) -> bool {
    !earlier.iter().all(|it| it.is_decommissioned(bookie))
}

/// Returns the bookies that a catalog has or had. Cookies alone are not enough: in releases up to 0.1.3, a bookie that
/// was missing from a restored backup has no cookie.
pub(super) fn known_bookies(snapshot: &Snapshot) -> BTreeSet<BookieId> {
    let kinds = [Kind::Cookie, Kind::LastRegistration, Kind::Decommissioned].into_iter();
    kinds.flat_map(|kind| snapshot.of_kind(kind)).filter_map(|it| it.0.bookie()).collect()
}
