//! Undoes a restore from a backup alone, with a mirror that a bookie has set aside.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::Bytes;
use inkfast_catalog::access::ClientAccess;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::{Key, Kind};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, LedgerMetadata};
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
    for key in keys {
        let moved = with_later_moves(&key, earlier, snapshot);
        let key = String::from(key);
        let value = moved.or_else(|| earlier.keys.get(&key).cloned());
        snapshot.keys.extend(value.map(|value| (key, value)));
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

/// Returns a ledger of the earlier mirror with the moves that certainly came after it: those to a newer bookie, and
/// those away from one that was decommissioned since. The bookies' entries do not tell their places in every fragment.
fn with_later_moves(key: &Key, earlier: &Snapshot, now: &Snapshot) -> Option<Bytes> {
    let Key::Ledger(_) = key else { return None };
    let read = |it: &Snapshot| LedgerMetadata::decode(it.keys.get(&key.to_string())?).ok();
    let (mut ledger, later) = (read(earlier)?, read(now)?);
    let ends = Vec::from_iter(ledger.fixed_fragments().map(|(_, last)| last));
    for (fragment, last) in ledger.fragments.iter_mut().zip(ends) {
        let same = later.fixed_fragments().find(|it| (it.0.first, it.1) == (fragment.first, last));
        let Some((later, _)) = same else { continue };
        for (place, target) in later.ensemble.iter().enumerate() {
            let is_newer = !earlier.keys.contains_key(&Key::Cookie(*target).to_string());
            let is_gone = now.is_decommissioned(*fragment.ensemble.get(place)?);
            if (is_newer || is_gone) && !fragment.ensemble.contains(target) {
                fragment.ensemble[place] = *target;
            }
        }
    }
    ledger.encode().ok()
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
