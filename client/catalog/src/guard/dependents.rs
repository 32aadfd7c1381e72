//! The keys that depend on a log: its retention policy, cursors, close times, roll request, settings and origin.
//!
//! These keys contain the id of the log, and permissions are granted for its name.

use inkfast_metastore::Write;
use inkfast_metastore::state::StateError;
use inkfast_protocol::{LedgerId, LedgerMetadata};

use super::{Change, Objection, value};
use crate::Key;
use crate::access::Right;
use crate::proto::CursorOwner;
use crate::retention::log_of;

impl Change<'_> {
    /// Checks a write of a key whose value names its log. Fails if the caller is a client with none of `rights` for the
    /// log in the new value, or for a live log in the old value. Otherwise returns true for a deletion, and for a new
    /// value that names the live log with the key's id.
    ///
    /// A log is *live* if it exists and is not being deleted.
    pub(super) fn check_dependent(
        &self,
        key: &Key,
        write: &Write,
        rights: &[Right],
    ) -> Result<bool, Objection> {
        let Some(id) = key.log_id() else { return Ok(false) };
        // The write takes the old value away from its log, which needs the permission for that log.
        if let Some(name) = self.named_by(key)?
            && self.is_live(&name, id)?
        {
            self.check_rights(rights, &name)?;
        }

        let Some(value) = value(write) else { return Ok(true) };
        let Some(name) = log_of(key, value) else { return Ok(false) };
        self.check_rights(rights, &name)?;
        Ok(self.is_live(&name, id)?)
    }

    /// Returns whether a key is written for a log that the transaction creates.
    pub(super) fn is_of_new_log(&self, key: &Key, write: &Write) -> Result<bool, StateError> {
        let Some(name) = value(write).and_then(|value| log_of(key, value)) else {
            return Ok(false);
        };
        Ok(self.log(&name)?.is_none()
            && self.resulting_log(&name)?.is_some_and(|log| Some(log.id) == key.log_id()))
    }

    /// Returns whether a write deletes a key that is absent, or whose log was deleted or is being deleted.
    pub(super) fn is_cleanup(&self, key: &Key, write: &Write) -> Result<bool, StateError> {
        if value(write).is_some() {
            return Ok(false);
        }
        let Some(id) = key.log_id() else { return Ok(false) };
        if self.entry(key)?.is_none() {
            return Ok(true);
        }

        // Find the name of the key's log. Every value contains it, except for a cursor that no client owns.
        if let Some(name) = self.named_by(key)? {
            return Ok(!self.is_live(&name, id)?);
        }
        // Any other value that names no log is corrupt, and may be deleted.
        if !matches!(key, Key::Cursor(..)) {
            return Ok(true);
        }

        // The key is a cursor without an owner. `name_of` finds only logs that still exist, but the close times may
        // also name a deleted one.
        let mut name = self.name_of(key)?;
        if name.is_none() {
            name = self.named_by(&Key::CloseTimes(id))?;
        }
        match name {
            Some(name) => Ok(!self.is_live(&name, id)?),
            // Nothing proves that the log is gone.
            None => Ok(false),
        }
    }

    /// Returns the name of a key's log. Returns `None` if the log was deleted, and for a cursor without an owner
    /// until bookies have recorded close times for its log.
    pub(super) fn name_of(&self, key: &Key) -> Result<Option<String>, StateError> {
        let Some(id) = key.log_id() else { return Ok(None) };
        // Look for the name in stored values first, and only then in the caller's transaction, which is less trusted.
        for source in [key, &Key::Retention(id), &Key::CloseTimes(id)] {
            let candidate = self.named_by(source)?;
            if let Some(name) = self.find_name_by_id(candidate.as_slice(), id)? {
                return Ok(Some(name));
            }
        }

        // There is no index from ids to names, so the rest are guesses, each checked against the id. A log's id is that
        // of its first ledger, which names the log until it is trimmed.
        let mut candidates = Vec::new();
        if let Some(first_ledger) = self.stored::<LedgerMetadata>(&Key::Ledger(id))?
            && let Some(name) = first_ledger.log
        {
            candidates.push(name);
        }
        for condition in &self.conditions {
            if let Key::Log(name) = condition {
                candidates.push(name.clone());
            }
        }
        if let Some(rules) = &self.rules {
            let granted = rules.log_patterns(&self.caller.name, &[Right::Read, Right::Delete]);
            candidates.extend(granted.into_iter().map(str::to_owned));
        }
        self.find_name_by_id(&candidates, id)
    }

    /// Returns the one of `names` whose log has this id.
    fn find_name_by_id(
        &self,
        names: &[String],
        id: LedgerId,
    ) -> Result<Option<String>, StateError> {
        for name in names {
            if self.log(name)?.is_some_and(|log| log.id == id) {
                return Ok(Some(name.clone()));
            }
        }
        Ok(None)
    }

    /// Returns the name of the log in the stored value of a key, or in the owner of a cursor.
    pub(super) fn named_by(&self, key: &Key) -> Result<Option<String>, StateError> {
        Ok(match key {
            Key::Cursor(log, name) | Key::CursorOwner(log, name) => {
                self.stored::<CursorOwner>(&Key::CursorOwner(*log, name.clone()))?.map(|it| it.log)
            }
            _ => self.entry(key)?.and_then(|found| log_of(key, &found.value)),
        })
    }
}
