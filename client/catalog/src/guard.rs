//! Authorization of the catalog's keys, in the leader of the metastore.
//!
//! The guard denies by default. It parses each key as a [`Key`], whose table says how clients and bookies may write
//! it. A write needs the permission for what it causes, also if a bookie carries that out later. Admins may change
//! everything.
//!
//! The guard sees only metadata. It cannot tell how many entries an open ledger has, so whoever may write a log is
//! trusted with the end of its open segment.
//!
//! The guard also checks the structure of a transaction. It refuses unknown keys, values that cannot be decoded, and a
//! log that adopts an existing ledger. Only an admin can delete a segment without its log, and a bookie can trim only a
//! log that has a retention policy.
//!
//! An *objection* is the reason why a transaction is not allowed, or could not be judged. An *era* is the part of the
//! catalog's history that one leader of the metastore begins.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use inkfast_metastore::guard::{Guard, ReadKey, Verdict};
use inkfast_metastore::state::StateError;
use inkfast_metastore::{Condition, KeyValue, Transaction, Write};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, LedgerMetadata};
use inkfast_text::shell::CommandLine;
use inkfast_wire::{PeerName, Role};

pub use crate::access::blocked;
use crate::access::{AccessRules, Right, Subject};
use crate::key::{Access, Readers};
use crate::ledgers::LEDGER_IDS;
use crate::repair::decommissioned;
use crate::value::Value;
use crate::{Cookie, Key, Registration};
pub use audit::{describe_acl, describe_limits};
use ledgers::LedgerChanges;

mod audit;
mod cursors;
mod dependents;
mod ledgers;
mod logs;
mod restoring;
mod rollback;

/// Lets clients and bookies make the transactions of the catalog, and no others.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatalogGuard;

/// Why a transaction is not allowed, or was not judged.
enum Objection {
    Refused(String),
    Unreadable(StateError),
}

impl Guard for CatalogGuard {
    /// Decides whether the caller may commit a transaction. An allowed one is notable if the audit log describes it.
    fn judge(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        let change = Change::new(caller, transaction, read)?;
        match change.check() {
            Ok(()) => Ok(change.describe()?.map_or(Verdict::Allowed, Verdict::Notable)),
            Err(Objection::Refused(why)) => Ok(Verdict::Refused(why)),
            Err(Objection::Unreadable(error)) => Err(error),
        }
    }

    /// Returns why a transaction has to wait: the metastore was rolled back, or a log is being restored. Returns `None`
    /// if it may proceed.
    fn defer(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Option<String>, StateError> {
        if let Some(why) = rollback::defer(transaction, read)? {
            return Ok(Some(why));
        }
        restoring::defer(caller, transaction, read)
    }

    fn describe(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Option<String>, StateError> {
        Change::new(caller, transaction, read)?.describe()
    }

    fn complete(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Transaction, StateError> {
        Change::new(caller, transaction, read)?.complete()
    }

    fn begin_era(&self, era: u64, read: &ReadKey<'_>) -> Result<Transaction, StateError> {
        crate::history::begin_era(era, read)
    }

    /// Decides whether the caller may see an entry that it has asked for. Only clients are restricted.
    fn judge_read(
        &self,
        caller: &PeerName,
        entry: &KeyValue,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        if caller.role != Role::Client {
            return Ok(Verdict::Allowed);
        }
        let rules = AccessRules::for_client(&caller.name, read)?;
        let Some(key) = Key::parse(&entry.key) else {
            let what = format!("read the unknown key '{}'", entry.key);
            return Ok(Verdict::Refused(not_allowed(caller, &what, "admin")));
        };

        // Only the metadata of logs and ledgers needs a grant.
        let subject = if key.kind().rule().readers == Readers::All {
            None
        } else if let Key::Log(name) = key {
            Some(Subject::Log(name))
        } else {
            // The key is a ledger's. If its value is corrupt, there is no log or namespace to check a grant for.
            LedgerMetadata::of(entry).ok().map(|ledger| Subject::of(&ledger))
        };

        // Any permission is enough, because the one to write includes reading.
        let checked = match subject {
            Some(subject) => rules.check_any(&caller.name, &[Right::Read, Right::Delete], &subject),
            None => rules.check_unblocked(&caller.name),
        };
        match checked {
            Ok(()) => Ok(Verdict::Allowed),
            Err(why) => Ok(Verdict::Refused(why)),
        }
    }

    fn block(&self, caller: &PeerName, read: &ReadKey<'_>) -> Result<Option<String>, StateError> {
        if caller.role != Role::Client {
            return Ok(None);
        }
        Ok(AccessRules::for_client(&caller.name, read)?.check_unblocked(&caller.name).err())
    }

    fn judge_sequence(&self, caller: &PeerName, name: &str) -> Verdict {
        if name == LEDGER_IDS && matches!(caller.role, Role::Client | Role::Bookie) {
            return Verdict::Allowed;
        }
        let what = format!("allocate from the sequence '{name}'");
        Verdict::Refused(not_allowed(caller, &what, "admin"))
    }

    fn announces_commits(&self, sequence: &str) -> bool {
        sequence == LEDGER_IDS
    }
}

/// A transaction that is being judged, and the state that it applies to.
struct Change<'a> {
    caller: &'a PeerName,
    /// The ACLs of the caller, if it is a client.
    rules: Option<AccessRules>,
    /// The writes of known keys.
    writes: BTreeMap<Key, &'a Write>,
    /// The first write of an unknown key.
    unknown: Option<&'a Write>,
    /// The keys of the conditions.
    conditions: BTreeSet<Key>,
    read: &'a ReadKey<'a>,
    /// A cache of the logs that were read, because their metadata can be large.
    logs: RefCell<BTreeMap<String, Option<Rc<LogMetadata>>>>,
}

impl<'a> Change<'a> {
    /// Parses the keys of a transaction, and loads the caller's ACLs if it is a client. Only the first write of an
    /// unknown key is kept, because one is enough for a refusal.
    fn new(
        caller: &'a PeerName,
        transaction: &'a Transaction,
        read: &'a ReadKey<'a>,
    ) -> Result<Self, StateError> {
        let rules = if caller.role == Role::Client {
            Some(AccessRules::for_client(&caller.name, read)?)
        } else {
            None
        };

        let mut writes = BTreeMap::new();
        let mut unknown = None;
        for write in &transaction.writes {
            if let Some(key) = Key::parse(write.key()) {
                writes.insert(key, write);
            } else if unknown.is_none() {
                unknown = Some(write);
            }
        }

        let conditions =
            transaction.conditions.iter().map(Condition::key).filter_map(Key::parse).collect();
        Ok(Self { caller, rules, writes, unknown, conditions, read, logs: RefCell::default() })
    }

    /// Fails unless the caller may make every write. Assumes that the transaction's conditions hold.
    fn check(&self) -> Result<(), Objection> {
        if let Some(rules) = &self.rules {
            rules.check_unblocked(&self.caller.name).map_err(Objection::Refused)?;
        }
        if let Some(write) = self.unknown {
            return Err(Objection::Refused(not_allowed(self.caller, &action(write), "admin")));
        }

        let ledgers = LedgerChanges::read(self)?;
        for (key, write) in &self.writes {
            // A new value must be decodable. A deletion has no value.
            let is_valid = value(write).is_none_or(key.kind().rule().is_valid);
            if !is_valid || !self.may_write(key, write, &ledgers)? {
                return Err(self.refusal(key, write));
            }
        }

        // Each write is allowed, but the transaction may still omit a key that must change with a ledger.
        ledgers.check_complete(self)
    }

    /// Returns whether this is a write that the catalog's own operations make. Fails if the caller lacks the
    /// permission.
    fn may_write(
        &self,
        key: &Key,
        write: &Write,
        ledgers: &LedgerChanges,
    ) -> Result<bool, Objection> {
        let is_deletion = value(write).is_none();
        // Most keys must not have a lease, because its expiry would delete them without a check by the guard.
        let is_leased = matches!(write, Write::Put { lease: Some(_), .. });

        // The key table gives the rule for this key and role. Only the rules before the `is_leased` arm allow a lease.
        Ok(match (access(key, self.caller.role), key) {
            (Access::OwnLeased, _) => self.check_own(key, write)?,
            (Access::Leader, Key::Leader(name)) => {
                self.check_rights(&[Right::Write], name)?;
                self.conditions.contains(&Key::Log(name.clone()))
            }
            _ if is_leased => false,
            (Access::Ledger, _) => ledgers.includes(key, write),
            (Access::LedgerOrDelete, _) => ledgers.includes(key, write) || is_deletion,
            (Access::LedgerOrOwn, _) => {
                ledgers.includes(key, write)
                    || (self.conditions.contains(key) && self.check_own(key, write)?)
            }
            (Access::Log, Key::Log(name)) => self.check_log(name)?,
            (Access::Cleanup, _) => self.is_cleanup(key, write)?,
            (Access::Cursor, _) => self.is_cleanup(key, write)? || self.check_cursor(key)?,
            (Access::Policy, _) => self.check_dependent(key, write, &[Right::Delete])?,
            (Access::Roll, _) => {
                self.check_dependent(key, write, &[Right::Write, Right::Delete])?
            }
            (Access::Setting, _) => {
                self.check_dependent(key, write, &[Right::Write])?
                    || self.is_of_new_log(key, write)?
            }
            // Only bookies have this rule, and they need no permissions.
            (Access::Observation, _) => self.check_dependent(key, write, &[])?,
            (Access::Conditional, _) => self.conditions.contains(key),
            (Access::Once, _) => !is_deletion && self.replaced(key)?.is_none(),
            (Access::Cookie, _) => !is_deletion && self.check_own(key, write)?,
            (Access::Own, _) => self.check_own(key, write)?,
            (Access::No | Access::Leader | Access::Log, _) => false,
        })
    }

    /// Checks a write of a bookie's key. Fails if that bookie was decommissioned, or has another certificate name than
    /// the caller. Returns false if the key is not a bookie's, or if the new value names another certificate. Bookies
    /// may share the name of a certificate.
    fn check_own(&self, key: &Key, write: &Write) -> Result<bool, Objection> {
        let Some(id) = key.bookie() else { return Ok(false) };
        if self.entry(&Key::Decommissioned(id))?.is_some() {
            return Err(Objection::Refused(decommissioned(id)));
        }

        let caller_name = &self.caller.name;
        // A cookie that a restore has created may have only a placeholder name, which any certificate matches.
        let cookie = self.stored::<Cookie>(&Key::Cookie(id))?.filter(Cookie::has_name);
        if let Some(Cookie { name, .. }) = cookie.filter(|cookie| cookie.name != *caller_name) {
            return Err(Objection::Refused(format!(
                "bookie {id} has the certificate '{name}', but the caller has '{caller_name}': if it was renamed, \
                 accept it with `{command}`",
                command = CommandLine::new("bookie accept").arg(id).arg(caller_name)
            )));
        }

        // A new cookie or a registration contains a certificate name, which must be the caller's.
        let name = match key {
            Key::Cookie(_) => written::<Cookie>(write).map(|cookie| cookie.name),
            Key::Registration(_) | Key::LastRegistration(_) => {
                written::<Registration>(write).and_then(|registration| registration.certificate)
            }
            _ => None,
        };
        Ok(name.is_none_or(|name| name == *caller_name))
    }

    /// Fails if the caller is a client that has none of these permissions for a log.
    fn check_rights(&self, rights: &[Right], log: &str) -> Result<(), Objection> {
        self.check_subject(rights, &Subject::Log(log.to_owned()))
    }

    fn check_subject(&self, rights: &[Right], subject: &Subject) -> Result<(), Objection> {
        let Some(rules) = &self.rules else { return Ok(()) };
        rules.check_any(&self.caller.name, rights, subject).map_err(Objection::Refused)
    }

    fn is_client(&self) -> bool {
        self.caller.role == Role::Client
    }

    fn entry(&self, key: &Key) -> Result<Option<KeyValue>, StateError> {
        (self.read)(&key.to_string())
    }

    /// Returns the value of a key before the transaction; none if it is absent or corrupt.
    fn stored<V: Value>(&self, key: &Key) -> Result<Option<V>, StateError> {
        Ok(self.entry(key)?.and_then(|found| V::of(&found).ok()))
    }

    /// Returns the value of a key after the transaction; none if it is absent or corrupt.
    fn resulting<V: Value>(&self, key: &Key) -> Result<Option<V>, StateError> {
        match self.writes.get(key) {
            Some(write) => Ok(written(write)),
            None => self.stored(key),
        }
    }

    /// Returns the entry that a write replaces. Fails if the transaction has no condition on the key, because the entry
    /// could then change before the transaction is applied.
    fn replaced(&self, key: &Key) -> Result<Option<KeyValue>, Objection> {
        if !self.conditions.contains(key) {
            let why = format!("'{key}' can be written only with a condition on its version");
            return Err(Objection::Refused(why));
        }
        Ok(self.entry(key)?)
    }

    /// Returns the log with this name before the transaction.
    fn log(&self, name: &str) -> Result<Option<Rc<LogMetadata>>, StateError> {
        if let Some(log) = self.logs.borrow().get(name) {
            return Ok(log.clone());
        }
        let log = self.stored(&Key::Log(name.to_owned()))?.map(Rc::new);
        self.logs.borrow_mut().insert(name.to_owned(), log.clone());
        Ok(log)
    }

    /// Returns whether the log with this name has this id, and is not being deleted. A log whose metadata cannot be
    /// decoded counts as live, because its id is unknown.
    fn is_live(&self, name: &str, id: LedgerId) -> Result<bool, StateError> {
        Ok(match self.log(name)? {
            Some(log) => log.id == id && !log.deleting,
            None => self.entry(&Key::Log(name.to_owned()))?.is_some(),
        })
    }

    /// Returns the objection to a write that is not allowed. It names the roles that may make the write.
    fn refusal(&self, key: &Key, write: &Write) -> Objection {
        let what = action(write);
        let has_access = |role| access(key, role) != Access::No;
        let why = if has_access(self.caller.role) {
            // The caller's role may write such keys, but not in this way.
            let what = format!("{what} outside the catalog's standard transactions");
            not_allowed(self.caller, &what, "admin")
        } else if has_access(Role::Client) {
            not_allowed(self.caller, &what, "client or admin")
        } else if has_access(Role::Bookie) {
            not_allowed(self.caller, &what, "bookie or admin")
        } else {
            not_allowed(self.caller, &what, "admin")
        };
        Objection::Refused(why)
    }
}

impl From<StateError> for Objection {
    fn from(error: StateError) -> Self {
        Self::Unreadable(error)
    }
}

const fn access(key: &Key, role: Role) -> Access {
    match role {
        Role::Client => key.kind().rule().client,
        Role::Bookie => key.kind().rule().bookie,
        Role::Metastore | Role::Admin => Access::No,
    }
}

/// Returns the bytes that a write stores; none for a deletion.
fn value(write: &Write) -> Option<&[u8]> {
    match write {
        Write::Put { value, .. } => Some(value),
        Write::Delete { .. } => None,
    }
}

/// Returns the value that a write stores; none for a deletion, or if it is corrupt.
fn written<V: Value>(write: &Write) -> Option<V> {
    V::decode_value(value(write)?).ok()
}

fn action(write: &Write) -> String {
    format!("{} '{}'", value(write).map_or("delete", |_| "write"), write.key())
}

/// Says which role may do something, and which one the caller has.
fn not_allowed(PeerName { name, role, .. }: &PeerName, what: &str, allowed: &str) -> String {
    format!("only the role {allowed} may {what}, but the certificate '{name}' has the role {role}")
}

#[cfg(test)]
mod tests;
