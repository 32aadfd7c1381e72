//! Validation of the ledger changes in a transaction, and of their dependent keys.

use std::collections::BTreeMap;

use inkfast_metastore::Write;
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState};
use inkfast_wire::Role;

use super::{Change, Objection, not_allowed};
use crate::access::{Right, Subject};
use crate::{
    LEDGERS, LOGS, deleted_key, holding_key, id_in, ledger_key, namespace_key, request_key,
};

/// The keys that the changes of ledgers write.
#[derive(Default)]
pub(super) struct LedgerChanges {
    keys: BTreeMap<String, KeyChange>,
    deleted: Vec<LedgerId>,
}

/// How a change of a ledger writes a key that belongs to the ledger.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyChange {
    Put,
    Delete,
    /// The bookie already has a replica, which may be missing entries now.
    MayPut,
}

impl LedgerChanges {
    /// Reads the ledgers that a transaction changes. Fails if the catalog does not change them so.
    pub(super) fn read(change: &Change<'_>) -> Result<Self, Objection> {
        let mut changes = Self::default();
        let writes = change.transaction.writes.iter();
        for write in writes.filter(|write| write.key().starts_with(LEDGERS)) {
            let replaced = change.replaced(write)?;
            let before = replaced.map(|value| decode(write, &value)).transpose()?;
            let after = match write {
                Write::Put { value, .. } => Some(decode(write, value)?),
                Write::Delete { .. } => None,
            };
            check(change, write, before.as_ref(), after.as_ref())?;
            let (rights, ledger) = match (&before, &after) {
                // The change of its log is checked separately.
                (Some(before), None) if change.writes_log_of(before) => (None, before),
                (Some(before), None) => (Some(&[Right::Delete][..]), before),
                // A log is recovered before it is deleted.
                (Some(_), Some(after)) => (Some(&[Right::Write, Right::Delete][..]), after),
                (None, Some(after)) => (Some(&[Right::Write][..]), after),
                (None, None) => continue,
            };
            if let Some(rights) = rights {
                change.check_rights(rights, &Subject::of(ledger))?;
            }
            changes.add(write, before.as_ref(), after.as_ref());
        }
        Ok(changes)
    }

    /// Returns the deleted ledgers, for the audit log.
    pub(super) fn deletions(&self) -> Vec<String> {
        self.deleted.iter().map(|ledger| format!("ledger {ledger}")).collect()
    }

    /// Returns whether a write belongs to one of the changes. Each write is to be asked for once.
    pub(super) fn includes(&mut self, write: &Write) -> bool {
        let is_put = matches!(write, Write::Put { .. });
        self.keys
            .remove(write.key())
            .is_some_and(|expected| is_put == (expected != KeyChange::Delete))
    }

    /// Fails if a key was not written that belongs to a changed ledger. Otherwise repairs would not find the
    /// ledger, or bookies would keep its entries forever.
    pub(super) fn check_complete(&self) -> Result<(), Objection> {
        match self.keys.iter().find(|(_, expected)| **expected != KeyChange::MayPut) {
            Some((key, _)) => {
                Err(Objection::Refused(format!("a change of a ledger must include '{key}'")))
            }
            None => Ok(()),
        }
    }

    fn add(
        &mut self,
        write: &Write,
        before: Option<&LedgerMetadata>,
        after: Option<&LedgerMetadata>,
    ) {
        let Some(metadata) = after.or(before) else { return };
        let id = metadata.ledger;
        let is_deleted = after.is_none();
        let change = if is_deleted { KeyChange::Delete } else { KeyChange::Put };
        self.keys.insert(write.key().to_owned(), change);
        let bookies =
            |of: Option<&LedgerMetadata>| of.map(LedgerMetadata::bookies).unwrap_or_default();
        let (named, names) = (bookies(before), bookies(after));
        for bookie in named.union(&names) {
            let change = match (named.contains(bookie), names.contains(bookie)) {
                (true, true) => KeyChange::MayPut,
                (true, false) => KeyChange::Delete,
                _ => KeyChange::Put,
            };
            self.keys.insert(holding_key(*bookie, id), change);
        }
        if before.is_none() || is_deleted {
            self.keys.insert(namespace_key(metadata), change);
            self.keys.extend(metadata.request.map(|request| (request_key(request), change)));
        }
        if is_deleted {
            self.keys.insert(deleted_key(id), KeyChange::Put);
            self.deleted.push(id);
        }
    }
}

fn decode(write: &Write, value: &[u8]) -> Result<LedgerMetadata, Objection> {
    let refused = |why: String| Objection::Refused(format!("'{}': {why}", write.key()));
    let metadata = LedgerMetadata::decode(value).map_err(|error| refused(error.to_string()))?;
    match id_in(write.key()) {
        Ok(id) if id == metadata.ledger && write.key() == ledger_key(id) => Ok(metadata),
        _ => Err(refused("the value is the metadata of another ledger".to_owned())),
    }
}

/// Checks the change of one ledger.
fn check(
    change: &Change<'_>,
    write: &Write,
    before: Option<&LedgerMetadata>,
    after: Option<&LedgerMetadata>,
) -> Result<(), Objection> {
    let caller = change.caller;
    let refused = |what: &str, allowed| {
        let what = format!("{what} ('{}')", write.key());
        Err(Objection::Refused(not_allowed(caller, &what, allowed)))
    };
    let forced_end = |ledger: Option<&LedgerMetadata>| ledger.and_then(|it| it.forced_end.clone());
    if after.is_some_and(|it| it.forced_end.is_some()) && forced_end(after) != forced_end(before) {
        return refused("force-close a ledger", "admin");
    }
    let is_client = caller.role == Role::Client;
    match (before, after) {
        (None, _) if !is_client => refused("create ledgers", "client or admin"),
        (None, _) => Ok(()),
        (Some(before), None) => match &before.log {
            // A log may have another name than its first segments say.
            Some(_)
                if !change.transaction.writes.iter().any(|write| write.key().starts_with(LOGS)) =>
            {
                refused("delete a segment without its log", "admin")
            }
            None if !is_client => refused("delete ledgers", "client or admin"),
            _ => Ok(()),
        },
        (Some(before), Some(after)) => {
            let fixed = |ledger: &LedgerMetadata| {
                (ledger.namespace.clone(), ledger.request, ledger.log.clone(), ledger.writer)
            };
            if fixed(before) != fixed(after) || !may_follow(before.state, after.state) {
                return refused(
                    "change a ledger's immutable fields or make an invalid state transition",
                    "admin",
                );
            }
            Ok(())
        }
    }
}

/// Returns whether a ledger may get this state.
fn may_follow(before: LedgerState, after: LedgerState) -> bool {
    match before {
        LedgerState::Open => true,
        LedgerState::InRecovery => after != LedgerState::Open,
        LedgerState::Closed { .. } => after == before,
    }
}
