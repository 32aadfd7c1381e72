//! No request changes what its sender had no permission to change.

use inkfast_catalog::Key;
use inkfast_protocol::LedgerId;
use inkfast_wire::Role;

use super::{History, Revision};

/// What a client is granted for a log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rights {
    pub(crate) read: bool,
    pub(crate) write: bool,
    pub(crate) delete: bool,
}

impl Rights {
    pub(crate) const fn any(self) -> bool {
        self.read || self.write || self.delete
    }
}

impl History {
    pub(crate) fn rights(&self, client: &str, log: &str) -> Rights {
        self.rights.get(&(client.to_owned(), log.to_owned())).copied().unwrap_or_default()
    }

    /// Checks each key that a client has changed. The removal of records has [its own rules](super::deletions).
    pub(super) fn check_permissions(&self, revision: &Revision<'_>) -> Result<(), String> {
        let is_client = revision.sender.role == Role::Client;
        match revision.changed.iter().find(|key| is_client && !self.may_change(revision, key)) {
            Some(key) => Err(format!("changed {key} without permission: {:?}", revision.changed)),
            None => Ok(()),
        }
    }

    fn may_change(&self, revision: &Revision<'_>, key: &Key) -> bool {
        let Revision { sender, before, after, changed } = revision;
        match key {
            Key::Log(name) => self.may_change_log(revision, name),
            Key::Leader(name) => self.rights(&sender.name, name).write,
            Key::Ledger(id) => self.may_change_ledger(revision, *id),
            Key::Replica(_, id) | Key::Namespace(_, id) | Key::Deleted(id) => {
                changed.contains(&Key::Ledger(*id))
            }
            // Also in the revision that creates the log.
            Key::Options(id) | Key::Properties(id) => {
                let has_id = |name: &&str| after.live_log(name).is_some_and(|log| log.id == *id);
                match after.names().find(has_id) {
                    Some(name) => self.rights(&sender.name, name).write,
                    None => after.value(key).is_none(),
                }
            }
            Key::Retention(id)
            | Key::Cursor(id, _)
            | Key::CursorOwner(id, _)
            | Key::CloseTimes(id)
            | Key::Roll(id) => {
                let has_id = |name: &&str| before.live_log(name).is_some_and(|log| log.id == *id);
                // The keys of a deleted log mean nothing.
                let Some(name) = before.names().find(has_id) else { return true };
                let rights = self.rights(&sender.name, name);
                match key {
                    Key::Retention(_) => rights.delete || before.value(key) == after.value(key),
                    Key::Cursor(..) => {
                        let is_own = self.owners.get(key).is_none_or(|owner| *owner == sender.name);
                        rights.delete || (rights.any() && is_own)
                    }
                    Key::CursorOwner(_, cursor) => {
                        changed.contains(&Key::Cursor(*id, cursor.clone()))
                    }
                    Key::Roll(_) => rights.write || rights.delete,
                    _ => false,
                }
            }
            _ => false,
        }
    }

    fn may_change_log(
        &self,
        Revision { sender, before, after, .. }: &Revision<'_>,
        name: &str,
    ) -> bool {
        let rights = self.rights(&sender.name, name);
        let (old, new) = (before.log(name).map(|it| it.value), after.log(name).map(|it| it.value));
        let known: Vec<_> = old.iter().flat_map(|log| &log.segments).map(|it| it.ledger).collect();
        let ledgers = new.iter().flat_map(|log| &log.segments).map(|it| it.ledger);
        let added: Vec<_> = ledgers.filter(|ledger| !known.contains(ledger)).collect();
        if !added.is_empty() {
            // The trims of this log would delete an adopted ledger.
            return rights.write && added.iter().all(|ledger| before.ledger(*ledger).is_none());
        }
        // A takeover finishes a deletion.
        rights.delete || (rights.write && old.is_some_and(|old| old.deleting))
    }

    fn may_change_ledger(
        &self,
        Revision { sender, before, after, .. }: &Revision<'_>,
        id: LedgerId,
    ) -> bool {
        let (old, new) = (before.ledger(id), after.ledger(id));
        let Some(name) = old.as_ref().or(new.as_ref()).and_then(|it| it.value.log.as_ref()) else {
            return false;
        };
        let rights = self.rights(&sender.name, name);
        match (&old, &new) {
            (None, _) => rights.write,
            (Some(old), Some(new)) if before.size(id).is_some() => {
                rights.delete || old.value == new.value
            }
            (Some(_), _) => rights.write || rights.delete,
        }
    }
}
