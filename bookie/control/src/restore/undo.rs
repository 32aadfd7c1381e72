//! Undoes a restore from a backup alone, with a mirror that a bookie has set aside.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::access::ClientAccess;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::{Key, Kind};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use prost::Message;

use super::InForce;

/// Gives a snapshot the logs and ledgers of an earlier mirror, except those that were taken over or deleted since.
/// Returns the ids of these logs, each with the mirror's first ledger id: its links count from there on.
pub(super) fn undo(
    snapshot: &mut Snapshot,
    earlier: &Snapshot,
    is_deleted: impl Fn(&Snapshot, LedgerId) -> bool,
) -> BTreeMap<LedgerId, Option<LedgerId>> {
    let (mut undone, mut unknown, mut keys) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
    for (key, value) in earlier.of_kind(Kind::Log) {
        let Some(log) = LogMetadata::decode(value).ok().filter(|it| !it.deleting) else { continue };
        let ledgers = || log.segments.iter().map(|segment| segment.ledger);
        let now = snapshot.keys.get(&key.to_string()).map(|it| LogMetadata::decode(it));
        let is_untouched = match &now {
            Some(Ok(now)) => {
                now.restored && !now.deleting && now.last().ledger <= log.last().ledger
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
    for key in keys.into_iter().map(String::from) {
        snapshot.keys.extend(earlier.keys.get(&key).map(|value| (key, value.clone())));
    }
    // The records that return must not be more exposed than they were. But a grant may have been revoked since.
    for (client, acl) in InForce::of(earlier).access {
        if acl.is_blocked || acl.needs_grants {
            let restriction = ClientAccess { grants: Vec::new(), ..acl }.encode_to_vec();
            snapshot.keys.entry(Key::Access(client).into()).or_insert_with(|| restriction.into());
        }
    }
    undone
}

/// Gives a snapshot the bookies of an earlier mirror, which may have ledgers that the restored backup did not know.
/// Those that the backup lacks or that were decommissioned since return, and those that were registered count as such.
/// Returns whether one has returned.
pub(super) fn readmit(snapshot: &mut Snapshot, earlier: &Snapshot) -> bool {
    let both = snapshot.registered.as_ref().zip(earlier.registered.as_ref());
    snapshot.registered = both.map(|(now, before)| now | before);
    let known = earlier.of_kind(Kind::Cookie).filter_map(|(key, _)| key.bookie());
    let is_unknown = |it: BookieId| {
        snapshot.is_decommissioned(it) || !snapshot.keys.contains_key(&Key::Cookie(it).to_string())
    };
    let returning: Vec<_> =
        known.filter(|it| !earlier.is_decommissioned(*it) && is_unknown(*it)).collect();
    for bookie in &returning {
        snapshot.keys.remove(&Key::Decommissioned(*bookie).to_string());
        for key in [Key::Cookie(*bookie), Key::LastRegistration(*bookie)].map(String::from) {
            snapshot.keys.extend(earlier.keys.get(&key).map(|value| (key, value.clone())));
        }
    }
    !returning.is_empty()
}

/// Readmits the decommissioned bookies that have responded, even if no earlier mirror knows them. A bookie can store
/// records before it has written its first mirror.
pub(super) fn readmit_responding(
    snapshot: &mut Snapshot,
    earlier: &[Snapshot],
    retired: &BTreeSet<BookieId>,
) {
    for bookie in retired.iter().filter(|it| may_have_run(**it, earlier)) {
        snapshot.keys.remove(&Key::Decommissioned(*bookie).to_string());
    }
}

/// Returns whether a bookie may have run before one of the restores, each of which brings back the bookies that were
/// decommissioned after its backup.
pub(super) fn may_have_run(bookie: BookieId, earlier: &[Snapshot]) -> bool {
    !earlier.iter().all(|it| it.is_decommissioned(bookie))
}

/// Returns the logs that were restored from a backup alone, and not taken over since.
pub(super) fn restored_from_backup(
    snapshot: &Snapshot,
) -> impl Iterator<Item = (String, LogMetadata)> {
    let history = snapshot.history();
    snapshot.of_kind(Kind::Log).filter_map(move |(key, value)| match key {
        Key::Log(name) => LogMetadata::decode(value)
            .ok()
            .filter(|it| history.is_provisional(it))
            .map(|it| (name, it)),
        _ => None,
    })
}

/// Returns the clients whose ACL differs from that in the newest of the earlier mirrors.
pub(super) fn changed_acls(snapshot: &Snapshot, earlier: &[Snapshot]) -> BTreeSet<String> {
    let Some(before) = earlier.first().map(InForce::of) else { return BTreeSet::new() };
    let (before, now) = (before.access, InForce::of(snapshot).access);
    before.keys().chain(now.keys()).filter(|it| before.get(*it) != now.get(*it)).cloned().collect()
}
