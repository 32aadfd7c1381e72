//! Changes of ledgers, and of the keys that belong to them.
//!
//! An *objection* is the reason why a transaction is not allowed, or could not be judged.

use std::collections::BTreeMap;

use inkfast_metastore::Write;
use inkfast_protocol::metadata::FORMAT_VERSION;
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState, lost};

use super::logs::LogChange;
use super::{Change, Objection, not_allowed, value};
use crate::Key;
use crate::access::{Right, Subject};
use crate::deleted_ids::{DeletedIds, block_of};

/// The keys that the changes of ledgers write.
#[derive(Default)]
pub(super) struct LedgerChanges(BTreeMap<Key, KeyChange>);

/// How a change of a ledger writes a key that belongs to the ledger.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyChange {
    Put,
    Delete,
    /// The bookie already has a replica, which may be missing entries now.
    MayPut,
}

impl LedgerChanges {
    /// Reads the ledgers that a transaction changes. Fails if the caller may not change them so.
    pub(super) fn read(change: &Change<'_>) -> Result<Self, Objection> {
        let mut ledger_changes = Self::default();
        for (key, write) in &change.writes {
            let Key::Ledger(id) = *key else { continue };
            // `before` is none for a creation, and `after` for a deletion.
            let before = change.replaced(key)?.map(|entry| decode(id, &entry.value)).transpose()?;
            let after = value(write).map(|value| decode(id, value)).transpose()?;
            if let Some((action, allowed_roles)) = check(change, before.as_ref(), after.as_ref())? {
                let action = format!("{action} ('{key}')");
                return Err(Objection::Refused(not_allowed(change.caller, &action, allowed_roles)));
            }
            ledger_changes.add(before.as_ref(), after.as_ref());
        }
        Ok(ledger_changes)
    }

    /// Returns whether a write belongs to one of the changes.
    pub(super) fn includes(&self, key: &Key, write: &Write) -> bool {
        match self.0.get(key) {
            Some(KeyChange::Put | KeyChange::MayPut) => value(write).is_some(),
            Some(KeyChange::Delete) => value(write).is_none(),
            None => false,
        }
    }

    /// Fails if the transaction omits a key that must change with a ledger. Without that key, repairs would not find
    /// the ledger, or bookies would keep its entries forever.
    pub(super) fn check_complete(&self, change: &Change<'_>) -> Result<(), Objection> {
        let mut required = self.0.iter().filter(|(_, expected)| **expected != KeyChange::MayPut);
        match required.find(|(key, _)| !change.writes.contains_key(key)) {
            Some((key, _)) => {
                Err(Objection::Refused(format!("a change of a ledger must include '{key}'")))
            }
            None => Ok(()),
        }
    }

    /// Notes the keys that the change of one ledger writes. `before` is none for a creation, and `after` for a
    /// deletion.
    fn add(&mut self, before: Option<&LedgerMetadata>, after: Option<&LedgerMetadata>) {
        let Some(metadata) = after.or(before) else { return };
        let id = metadata.ledger;
        let is_deleted = after.is_none();
        let change = if is_deleted { KeyChange::Delete } else { KeyChange::Put };
        self.0.insert(Key::Ledger(id), change);

        let old_bookies = before.map(LedgerMetadata::bookies).unwrap_or_default();
        let new_bookies = after.map(LedgerMetadata::bookies).unwrap_or_default();
        for bookie in old_bookies.union(&new_bookies) {
            let replica_change = if !old_bookies.contains(bookie) {
                KeyChange::Put
            } else if !new_bookies.contains(bookie) {
                KeyChange::Delete
            } else {
                KeyChange::MayPut
            };
            self.0.insert(Key::Replica(*bookie, id), replica_change);
        }

        // The keys that find a ledger by its namespace or its request id are only created and deleted with it.
        if before.is_none() || is_deleted {
            self.0.insert(Key::namespace_of(metadata), change);
            if let Some(request) = metadata.request {
                self.0.insert(Key::Request(request), change);
            }
        }
        if is_deleted {
            // The deletion record tells the bookies to delete the entries.
            self.0.insert(Key::Deleted(id), KeyChange::Put);
        }
    }
}

fn decode(id: LedgerId, value: &[u8]) -> Result<LedgerMetadata, Objection> {
    let refused = |why: String| Objection::Refused(format!("'{}': {why}", Key::Ledger(id)));
    match LedgerMetadata::decode(value) {
        Ok(metadata) if metadata.ledger == id => Ok(metadata),
        Ok(_) => Err(refused("the value is the metadata of another ledger".to_owned())),
        Err(error) => Err(refused(error.to_string())),
    }
}

/// Checks the change of one ledger. Fails if the caller lacks the permission. If its role is the obstacle, returns
/// the change and the roles that may make it.
///
/// Returns `None` if the change is allowed. `before` is none for a creation, and `after` for a deletion.
fn check(
    change: &Change<'_>,
    before: Option<&LedgerMetadata>,
    after: Option<&LedgerMetadata>,
) -> Result<Option<(&'static str, &'static str)>, Objection> {
    // Only an admin may accept a loss of entries, by a forced end or by a lost range.
    let forced_end =
        |ledger: Option<&LedgerMetadata>| ledger.and_then(|ledger| ledger.forced_end.clone());
    if after.is_some_and(|ledger| ledger.forced_end.is_some())
        && forced_end(after) != forced_end(before)
    {
        return Ok(Some(("force-close a ledger", "admin")));
    }
    let lost = |ledger: Option<&LedgerMetadata>| {
        ledger.and_then(|ledger| ledger.custom.get(lost::KEY).cloned())
    };
    if after.is_some() && lost(after) != lost(before) {
        return Ok(Some(("change the lost entries of a ledger", "admin")));
    }
    if after.is_some_and(|ledger| ledger.modifiable_from > FORMAT_VERSION) {
        // No client or bookie of this release could recover or delete the ledger.
        return Ok(Some(("store a ledger in a newer format than the metastore's", "admin")));
    }

    // A client needs any one of `rights` for the ledger's log or namespace.
    let (rights, ledger): (&[_], _) = match (before, after) {
        (None, None) => return Ok(None),
        (None, Some(after)) => {
            let log_change = match &after.log {
                Some(log) => change.log_change(log)?,
                None => None,
            };
            // The only ledger that a bookie may create is the empty one with which it ends a log's segment.
            if !change.is_client() && log_change != Some(LogChange::EndSegment) {
                return Ok(Some(("create ledgers", "client or admin")));
            }
            if let Some(what) = check_new(change, after)? {
                return Ok(Some((what, "admin")));
            }
            (&[Right::Write], after)
        }
        (Some(before), None) => match &before.log {
            // The permission is checked with the change of the log.
            Some(log) if change.removes_segment(log, before.ledger)? => return Ok(None),
            Some(_) => return Ok(Some(("delete a segment without its log", "admin"))),
            None if !change.is_client() => return Ok(Some(("delete ledgers", "client or admin"))),
            None => (&[Right::Delete], before),
        },
        (Some(before), Some(after)) => {
            let immutable_fields = |ledger: &LedgerMetadata| {
                (ledger.namespace.clone(), ledger.request, ledger.log.clone(), ledger.writer)
            };
            if immutable_fields(before) != immutable_fields(after)
                || !may_follow(before.state, after.state)
            {
                let what = "change a ledger's immutable fields or make an invalid state transition";
                return Ok(Some((what, "admin")));
            }
            match before.state {
                // Bookies delete the replicas that the metadata no longer names.
                LedgerState::Closed { .. } if before != after => (&[Right::Delete], after),
                // A log's writer is fenced before the log is deleted.
                _ => (&[Right::Write, Right::Delete], after),
            }
        }
    };
    change.check_subject(rights, &Subject::of(ledger))?;
    Ok(None)
}

/// If only an admin may create this ledger, returns the forbidden action for the error message.
fn check_new(change: &Change<'_>, new: &LedgerMetadata) -> Result<Option<&'static str>, Objection> {
    // Bookies may still have the entries, which the caller could then read.
    if was_deleted(change, new.ledger)? {
        return Ok(Some("create a deleted ledger again"));
    }
    // The same holds for a ledger that a restore has lost.
    let first_since_restore = change.stored::<LedgerId>(&Key::FirstLedger)?;
    if first_since_restore.is_some_and(|first| new.ledger < first) {
        return Ok(Some("create a ledger with an id from before the metastore's restore"));
    }
    if let Some(request) = new.request
        && change.replaced(&Key::Request(request))?.is_some()
    {
        return Ok(Some("create a ledger with the request id of another"));
    }

    // A ledger that names a log must become its last segment in the same transaction.
    let Some(log) = &new.log else { return Ok(None) };
    let is_linked = change.resulting_log(log)?.is_some_and(|log| log.last().ledger == new.ledger);
    if !is_linked {
        return Ok(Some("create a segment without its log"));
    }
    Ok(None)
}

/// Returns whether a ledger has a deletion record, or is among the deleted ids.
fn was_deleted(change: &Change<'_>, ledger: LedgerId) -> Result<bool, Objection> {
    let first = block_of(ledger);
    let mut deleted_ids = DeletedIds::default();
    if let Some(block) = change.stored(&Key::DeletedIds(first))? {
        deleted_ids.add_block(first, &block);
    }
    Ok(deleted_ids.contains(ledger) || change.entry(&Key::Deleted(ledger))?.is_some())
}

/// Returns whether a ledger may get this state.
fn may_follow(before: LedgerState, after: LedgerState) -> bool {
    match before {
        LedgerState::Open => true,
        LedgerState::InRecovery => after != LedgerState::Open,
        LedgerState::Closed { .. } => after == before,
    }
}
