//! Cursors: who may change them, and what the leader adds to the transactions that depend on them.
//!
//! A cursor that only an admin has written has no owner. Any client that may read the log can delete it, or move it and
//! so become its owner.
//!
//! An *objection* is the reason why a transaction is not allowed, or could not be judged.

use std::collections::BTreeMap;

use inkfast_metastore::state::StateError;
use inkfast_metastore::{Condition, TRANSACTION_OPERATIONS_MAX, Transaction, Write};
use inkfast_protocol::{LedgerId, LedgerMetadata};
use inkfast_wire::Role;
use prost::Message;

use super::logs::LogChange;
use super::{Change, Objection, value, written};
use crate::Key;
use crate::access::{AccessRules, Right};
use crate::proto::{CursorOwner, LogRetention};
use crate::retention::expiry::ClosedSegments;
use crate::store::at;

/// The positions between which a transaction moves the cursors of a log back. A new cursor comes from the highest one.
#[derive(Clone, Copy)]
struct Rewind {
    from: u64,
    to: u64,
}

impl Change<'_> {
    /// Checks that the client may move, create or delete a cursor. Fails if it lacks the permission for the cursor's
    /// log: to read or delete it, or to delete it if another client owns the cursor. If the log's name is unknown,
    /// returns whether the change is allowed nevertheless.
    pub(super) fn check_cursor(&self, key: &Key) -> Result<bool, Objection> {
        // While access is allowed by default, every client may change every cursor.
        let Some(rules) = self.rules.as_ref().filter(|rules| rules.needs_grants()) else {
            return Ok(true);
        };
        let client = &self.caller.name;
        let rights = [Right::Read, Right::Delete];
        let Some(log) = self.name_of(key)? else {
            // The name is unknown, so only a grant with a wildcard can cover it. Any such grant is accepted for an
            // existing cursor: a retention policy would have told the name, so none depends on this cursor.
            let has_wildcard =
                rules.log_patterns(client, &rights).iter().any(|pattern| pattern.ends_with('*'));
            return Ok(has_wildcard && self.entry(key)?.is_some());
        };
        self.check_rights(&rights, &log)?;
        match (self.other_owner(key)?, self.check_rights(&[Right::Delete], &log)) {
            (Some(owner), Err(Objection::Refused(why))) => Err(Objection::Refused(format!(
                "the cursor belongs to the client '{owner}', and {why}"
            ))),
            _ => Ok(true),
        }
    }

    /// Returns the owner of a cursor, unless it is the caller.
    pub(super) fn other_owner(&self, key: &Key) -> Result<Option<String>, StateError> {
        let is_other = |owner: &String| !self.is_client() || *owner != self.caller.name;
        Ok(self.owner(key)?.filter(is_other))
    }

    fn owner(&self, key: &Key) -> Result<Option<String>, StateError> {
        if self.entry(key)?.is_none() {
            return Ok(None);
        }
        let Key::Cursor(log, name) = key else { return Ok(None) };
        let owner = self.stored::<CursorOwner>(&Key::CursorOwner(*log, name.clone()))?;
        Ok(owner.map(|owner| owner.client))
    }

    /// Returns what the leader adds to the transaction: conditions on the keys that the verdict depends on, the owners
    /// of cursors, and a new version of each retention policy whose trims a rewound cursor may hold back.
    pub(super) fn complete(&self) -> Result<Transaction, StateError> {
        let mut added = Transaction::new();
        let mut rewinds = BTreeMap::<LedgerId, Rewind>::new();
        for (key, write) in &self.writes {
            if let Key::Log(name) = key
                && let Some(condition) = self.policy_in_force(name)?
            {
                added.conditions.push(condition);
            }
            let Some(id) = key.log_id() else { continue };
            if !self.conditions.contains(key) && self.needs_condition(key, write, &added)? {
                added.conditions.push(self.unchanged(key)?);
            }

            let Key::Cursor(..) = key else { continue };
            added = self.with_owner(added, key, write)?;
            // A new cursor counts as a rewind from the highest possible position.
            let from = self.stored::<u64>(key)?.unwrap_or(u64::MAX);
            if let Some(to) = written::<u64>(write).filter(|to| *to < from) {
                // The rewinds of one log are merged: 90 to 50 and 70 to 20 count as one from 90 to 20.
                let widest = rewinds.entry(id).or_insert(Rewind { from, to });
                widest.from = widest.from.max(from);
                widest.to = widest.to.min(to);
            }
        }

        // A policy that the transaction itself writes gets a new version anyway.
        rewinds.retain(|id, _| !self.writes.contains_key(&Key::Retention(*id)));
        for (id, rewind) in rewinds {
            let key = Key::Retention(id);
            added.conditions.push(self.unchanged(&key)?);
            // A rewind that cannot affect a trim needs only the conditions that keep it so.
            match (self.leaves_trims_valid(id, rewind)?, self.entry(&key)?) {
                (Some(conditions), _) => added.conditions.extend(conditions),
                // A new version of the policy fails every trim that was decided without these cursors.
                (None, Some(policy)) => added = added.put(key, policy.value),
                (None, None) => {}
            }
        }
        Ok(added)
    }

    /// If a rewind cannot change what a log's policy deletes, returns the conditions under which that stays true, which
    /// may be empty. Otherwise returns `None`, and the policy needs a new version. A new version after every rewind
    /// would let a consumer that often retries fail every trim.
    fn leaves_trims_valid(
        &self,
        id: LedgerId,
        Rewind { from, to }: Rewind,
    ) -> Result<Option<Vec<Condition>>, StateError> {
        let Some(policy) = self.stored::<LogRetention>(&Key::Retention(id))? else {
            return Ok(None);
        };
        if policy.ignores_cursors && policy.archived.is_none() {
            return Ok(Some(Vec::new()));
        }
        let Some(log) = self.log(&policy.log)?.filter(|log| log.id == id) else { return Ok(None) };
        let last = Key::Ledger(log.last().ledger);
        let Some(ledger) = self.stored::<LedgerMetadata>(&last)? else { return Ok(None) };
        let closed = ClosedSegments { log: &log, last_count: ledger.entry_count() };

        if closed.is_reentered(from, to) {
            return Ok(None);
        }
        if from <= log.last().first {
            return Ok(Some(Vec::new()));
        }
        // Another segment could end between the two positions before the transaction is applied.
        Ok(Some(vec![self.unchanged(&Key::Log(policy.log))?, self.unchanged(&last)?]))
    }

    fn unchanged(&self, key: &Key) -> Result<Condition, StateError> {
        Ok(at(key.clone(), self.entry(key)?.map(|found| found.version)))
    }

    /// Returns whether the leader must add a condition on a key, because the verdict depends on its current value.
    /// A client cannot be trusted to send it. For a cursor of a live log, it is added even if the
    /// transaction then fails as too large. For a cursor of an unknown log, it is added only if it fits.
    ///
    /// `added` is what the leader has added to the transaction so far.
    fn needs_condition(
        &self,
        key: &Key,
        write: &Write,
        added: &Transaction,
    ) -> Result<bool, StateError> {
        let is_absent = self.entry(key)?.is_none();
        let Key::Cursor(id, _) = key else {
            // The deletion of an absent key needs no permission, so the key must stay absent.
            let is_deletion = value(write).is_none();
            return Ok(is_absent && is_deletion);
        };

        Ok(match self.name_of(key)? {
            Some(log) => self.is_live(&log, *id)?,
            None => self.has_room(added),
        })
    }

    /// If a bookie trims this log, returns the condition that the log's policy is unchanged, unless the transaction has
    /// a condition on the policy already.
    fn policy_in_force(&self, name: &str) -> Result<Option<Condition>, StateError> {
        let is_trim_by_bookie = self.caller.role == Role::Bookie
            && matches!(self.log_change(name)?, Some(LogChange::Trim(_)));
        let Some(log) = self.log(name)? else { return Ok(None) };
        if !is_trim_by_bookie {
            return Ok(None);
        }

        let policy_key = Key::Retention(log.id);
        let condition = self.unchanged(&policy_key)?;
        if self.conditions.contains(&policy_key) { Ok(None) } else { Ok(Some(condition)) }
    }

    /// Adds the change of a cursor's owner to `added`. The owner is the first client that writes the cursor. While
    /// access is allowed by default, it is the latest one, so that the owners are current once grants are required.
    fn with_owner(
        &self,
        added: Transaction,
        key: &Key,
        write: &Write,
    ) -> Result<Transaction, StateError> {
        let Key::Cursor(log, name) = key else { return Ok(added) };
        let owner_key = Key::CursorOwner(*log, name.clone());
        let owner = self.owner(key)?;
        // The transaction sets or deletes the owner itself.
        if self.writes.contains_key(&owner_key) {
            return Ok(added);
        }

        let is_deletion = value(write).is_none();
        let allows_by_default =
            self.rules.as_ref().is_some_and(|rules| !AccessRules::needs_grants(rules));
        let client = self.caller.name.clone();
        let becomes_owner = match &owner {
            Some(owner) => allows_by_default && *owner != client,
            None => true,
        };
        if !is_deletion
            && self.is_client()
            && becomes_owner
            && let Some(log) = self.name_of(key)?
        {
            return Ok(added.put(owner_key, CursorOwner { log, client }.encode_to_vec()));
        }

        // The owner's key is deleted with its cursor, unless the transaction is full. If such a cursor is created
        // again, the leftover key is overwritten above when a client becomes the owner. Otherwise it is deleted here.
        let is_obsolete = is_deletion || owner.is_none();
        let lacks_room_to_delete = is_deletion && !self.has_room(&added);
        if is_obsolete && !lacks_room_to_delete && self.entry(&owner_key)?.is_some() {
            return Ok(added.delete(owner_key));
        }
        Ok(added)
    }

    /// Returns whether an operation can be added.
    fn has_room(&self, added: &Transaction) -> bool {
        let operations = self.conditions.len() + self.writes.len();
        operations + added.conditions.len() + added.writes.len() < TRANSACTION_OPERATIONS_MAX
    }
}
