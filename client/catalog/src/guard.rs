//! Authorization of writes to the catalog's keys.
//!
//! The metastore consults the [`CatalogGuard`] before it changes a key. Admins may change everything and are
//! not checked. Clients and bookies may commit only the transactions that the [`Catalog`](super::Catalog)
//! builds.

use std::collections::BTreeSet;

use inkfast_metastore::guard::{Guard, ReadKey, Verdict};
use inkfast_metastore::state::StateError;
use inkfast_metastore::{Condition, KeyValue, Transaction, Write};
use inkfast_protocol::log::{LogMetadata, check_name};
use inkfast_protocol::{BookieId, LedgerMetadata};
use inkfast_wire::{PeerName, Role};
use prost::Message;
use uuid::Uuid;

pub use super::access::blocked;
use super::access::{AccessRules, Right, Subject};
use super::{
    Cookie, LEDGER_IDS, LEDGERS, LOG_NAME_END, LOGS, Registration, cookie_key, ledger_key, log_key,
    retention,
};
use crate::proto::{AnnouncedLeader, DirectoryState, LogRetention, MissingEntries};
use ledgers::LedgerChanges;
use policies::CURSORS;

mod ledgers;
mod policies;

/// How a role may write the keys of a kind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    /// Not at all.
    No,
    /// Together with the [change of a ledger](LedgerChanges) that the key belongs to.
    Ledger,
    /// Likewise, and bookies also change the keys of their own replicas.
    LedgerOrOwn,
    /// Likewise, and bookies also delete the keys when all of them have deleted the entries.
    LedgerOrDelete,
    /// Creates, changes and deletes logs.
    Log,
    /// Removes segments of logs.
    Trim,
    /// With the permission to write the log, in a transaction with a condition on it.
    Leader,
    /// With the permission to read or delete the log.
    Cursor,
    /// With the permission to delete the log. Bookies only remove the policies of deleted logs.
    Policy,
    /// Creates the keys, with the name of its certificate.
    Cookie,
    /// Those of the bookies whose cookies have the name of its certificate.
    Own,
}

/// Which roles write the keys with a prefix.
struct Rule {
    prefix: &'static str,
    client: Access,
    bookie: Access,
    /// Whether a value can be read. A single one that cannot would make a whole list unreadable.
    is_valid: fn(&[u8]) -> bool,
}

const fn rule(
    prefix: &'static str,
    client: Access,
    bookie: Access,
    is_valid: fn(&[u8]) -> bool,
) -> Rule {
    Rule { prefix, client, bookie, is_valid }
}

/// All other keys are written by admins only. The [catalog](super) says what the keys are.
#[rustfmt::skip]
const RULES: [Rule; 14] = [
    //   keys              clients         bookies                 values
    rule(LEDGERS,          Access::Ledger, Access::Ledger,         is_ledger),
    rule("namespaces/",    Access::Ledger, Access::Ledger,         <[u8]>::is_empty),
    rule("requests/",      Access::Ledger, Access::Ledger,         is_number),
    rule("holdings/",      Access::Ledger, Access::LedgerOrOwn,    is_message::<MissingEntries>),
    rule("deleted/",       Access::Ledger, Access::LedgerOrDelete, is_ledger),
    rule(LOGS,             Access::Log,    Access::Trim,           is_log),
    rule(LEADERS,          Access::Leader, Access::No,             is_message::<AnnouncedLeader>),
    rule(CURSORS,          Access::Cursor, Access::No,             is_number),
    rule(POLICIES,         Access::Policy, Access::Policy,         is_message::<LogRetention>),
    rule("bookies/",       Access::No,     Access::Cookie,         is_message::<Cookie>),
    rule("registrations/", Access::No,     Access::Own,            is_message::<Registration>),
    rule("places/",        Access::No,     Access::Own,            is_message::<Registration>),
    rule("directories/",   Access::No,     Access::Own,            is_message::<DirectoryState>),
    rule("collected/",     Access::No,     Access::Own,            is_number),
];

const LEADERS: &str = "leaders/";
const POLICIES: &str = retention::PREFIX;

/// Lets clients and bookies make the transactions of the catalog, and no others.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatalogGuard;

/// Why a transaction is not allowed, or was not judged.
enum Objection {
    Refused(String),
    Unreadable(StateError),
}

impl Guard for CatalogGuard {
    fn judge(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        if let Some(why) = self.block(caller, read)? {
            return Ok(Verdict::Refused(why));
        }
        let conditions = transaction.conditions.iter().map(Condition::key).collect();
        let change = Change { caller, transaction, conditions, read };
        match change.check() {
            Ok(notes) if notes.is_empty() => Ok(Verdict::Allowed),
            Ok(notes) => Ok(Verdict::Notable(notes.join("; "))),
            Err(Objection::Refused(why)) => Ok(Verdict::Refused(why)),
            Err(Objection::Unreadable(error)) => Err(error),
        }
    }

    fn judge_read(
        &self,
        caller: &PeerName,
        found: &KeyValue,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        if caller.role != Role::Client {
            return Ok(Verdict::Allowed);
        }
        if let Some(why) = self.block(caller, read)? {
            return Ok(Verdict::Refused(why));
        }
        let subject = match log_name(&found.key) {
            Some(log) => Subject::Log(log.to_owned()),
            None if found.key.starts_with(LEDGERS) => match LedgerMetadata::decode(&found.value) {
                Ok(ledger) => Subject::of(&ledger),
                Err(_) => return Ok(Verdict::Allowed),
            },
            None => return Ok(Verdict::Allowed),
        };
        let rules = AccessRules::for_client(&caller.name, read)?;
        let any = [Right::Read, Right::Write, Right::Delete];
        let checked = rules.check_any(&caller.name, &any, &subject);
        Ok(checked.map_or_else(Verdict::Refused, |()| Verdict::Allowed))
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
        Verdict::Refused(not_allowed(
            caller,
            &format!("allocate from the sequence '{name}'"),
            "admin",
        ))
    }
}

/// A transaction that is being judged. All of its conditions hold.
struct Change<'a> {
    caller: &'a PeerName,
    transaction: &'a Transaction,
    /// The keys of the conditions.
    conditions: BTreeSet<&'a str>,
    read: &'a ReadKey<'a>,
}

impl Change<'_> {
    /// Returns what the audit log says of the transaction: its deletions and retention policies.
    fn check(&self) -> Result<Vec<String>, Objection> {
        let mut ledgers = LedgerChanges::read(self)?;
        let mut deletions = ledgers.deletions();
        let mut notes = Vec::new();
        for write in &self.transaction.writes {
            let rule = RULES.iter().find(|rule| write.key().starts_with(rule.prefix));
            let access = rule.map_or(Access::No, |rule| rule.access(self.caller.role));
            let is_deletion = matches!(write, Write::Delete { .. });
            // The expiry of a lease deletes its keys, and the guard is not asked.
            let is_leased = matches!(write, Write::Put { lease: Some(_), .. });
            let is_allowed = match access {
                Access::No => false,
                Access::Own => self.check_own(write)?,
                Access::Leader => self.check_announcement(write)?,
                _ if is_leased => false,
                Access::Ledger => ledgers.includes(write),
                Access::LedgerOrDelete => ledgers.includes(write) || is_deletion,
                Access::LedgerOrOwn => {
                    ledgers.includes(write)
                        || (self.conditions.contains(write.key()) && self.check_own(write)?)
                }
                Access::Cookie => !is_deletion && self.check_own(write)?,
                Access::Cursor => self.check_cursor(write)?,
                Access::Policy => {
                    let (is_allowed, note) = self.check_retention(write)?;
                    notes.extend(note);
                    is_allowed
                }
                Access::Log | Access::Trim => {
                    let (is_allowed, deleted) = self.check_log(write, access)?;
                    deletions.extend(deleted);
                    is_allowed
                }
            };
            let is_valid = match (write, rule) {
                (Write::Put { value, .. }, Some(rule)) => (rule.is_valid)(value),
                _ => true,
            };
            if !is_allowed || !is_valid {
                return Err(self.refusal(write, rule));
            }
        }
        ledgers.check_complete()?;
        if !deletions.is_empty() {
            notes.push(format!("delete {}", deletions.join(", ")));
        }
        Ok(notes)
    }

    /// Returns whether an announcement depends on its log. Fails if the caller may not write that log.
    fn check_announcement(&self, write: &Write) -> Result<bool, Objection> {
        let Some(name) = name_in(write.key(), LEADERS) else { return Ok(false) };
        self.check_rights(&[Right::Write], &Subject::Log(name.to_owned()))?;
        Ok(self.conditions.contains(&log_key(name)[..]))
    }

    /// Returns whether the transaction also changes the log that a ledger belongs to.
    fn writes_log_of(&self, ledger: &LedgerMetadata) -> bool {
        let log = ledger.log.as_ref().map(|log| log_key(log));
        self.transaction.writes.iter().any(|write| Some(write.key()) == log.as_deref())
    }

    /// Returns the value that a write replaces: none if the key is absent. Fails if the transaction has no
    /// condition on the key, so that the value may be another one when it is applied.
    fn replaced(&self, write: &Write) -> Result<Option<Vec<u8>>, Objection> {
        if !self.conditions.contains(write.key()) {
            let why =
                format!("'{}' can be written only with a condition on its version", write.key());
            return Err(Objection::Refused(why));
        }
        Ok((self.read)(write.key())?.map(|found| found.value.to_vec()))
    }

    /// Fails unless a key of a bookie belongs to the caller. Bookies may share the name of a certificate.
    fn check_own(&self, write: &Write) -> Result<bool, Objection> {
        let id = write.key().split('/').nth(1).and_then(|id| Uuid::parse_str(id).ok());
        let Some(id) = id.map(BookieId) else { return Ok(false) };
        let own = &self.caller.name;
        let cookie = (self.read)(&cookie_key(id))?;
        let cookie = cookie.and_then(|found| Cookie::decode(found.value).ok());
        if let Some(Cookie { name, .. }) = cookie.filter(|cookie| cookie.name != *own) {
            return Err(Objection::Refused(format!(
                "bookie {id} has the certificate '{name}', but the caller has '{own}': if it was renamed, \
                 accept it with `inkfast bookie accept {id} {own}`"
            )));
        }
        let Write::Put { key, value, .. } = write else { return Ok(true) };
        // A new cookie, or a registration, says whose it is.
        let name = match key.split('/').next() {
            Some("bookies") => Cookie::decode(&value[..]).ok().map(|cookie| cookie.name),
            Some("registrations" | "places") => {
                Registration::decode(&value[..]).ok().and_then(|found| found.certificate)
            }
            _ => None,
        };
        Ok(name.is_none_or(|name| name == *own))
    }

    /// Returns whether the caller may write a log like this, and the log if that deletes it.
    fn check_log(
        &self,
        write: &Write,
        access: Access,
    ) -> Result<(bool, Option<String>), Objection> {
        let before = self.replaced(write)?.and_then(|value| LogMetadata::decode(&value).ok());
        let after = match write {
            Write::Put { value, .. } => LogMetadata::decode(value).ok(),
            Write::Delete { .. } => None,
        };
        let Some(name) = log_name(write.key()) else { return Ok((false, None)) };
        let right = match (&before, &after) {
            (_, None) => Right::Delete,
            (_, Some(after)) if after.deleting => Right::Delete,
            (Some(before), Some(after))
                if before.id != after.id || before.first() < after.first() =>
            {
                Right::Delete
            }
            _ => Right::Write,
        };
        self.check_rights(&[right], &Subject::Log(name.to_owned()))?;
        if let Some(after) = &after
            && !self.creates_new_segments(before.as_ref(), after)?
        {
            return Ok((false, None));
        }
        let writer = |log: &Option<LogMetadata>| log.as_ref().map(|log| (log.id, log.epoch));
        let is_trim = before.is_some() && writer(&before) == writer(&after);
        let existing = |log: Option<LogMetadata>| log.filter(|log| !log.deleting).map(|log| log.id);
        let is_deleted = existing(before).is_some_and(|id| existing(after) != Some(id));
        let is_allowed = access == Access::Log || (is_trim && !is_deleted);
        Ok((is_allowed, is_deleted.then(|| format!("log {name}"))))
    }

    /// Returns whether the transaction creates the ledgers that a log gains. Otherwise a log could adopt a
    /// foreign ledger, and its retention policy would delete that.
    fn creates_new_segments(
        &self,
        before: Option<&LogMetadata>,
        after: &LogMetadata,
    ) -> Result<bool, Objection> {
        let old = before.map_or(&[][..], |log| &log.segments);
        let ledgers = after.segments.iter().map(|segment| segment.ledger);
        for new in ledgers.filter(|id| old.binary_search_by_key(id, |it| it.ledger).is_err()) {
            let key = ledger_key(new);
            let is_put = |write: &Write| matches!(write, Write::Put { .. }) && write.key() == key;
            if !self.transaction.writes.iter().any(is_put) || (self.read)(&key)?.is_some() {
                return Ok(false);
            }
        }
        // Policies and cursors belong to the id of a log, which is that of its first ledger.
        Ok(before.is_some_and(|log| log.id == after.id) || after.id == after.segments[0].ledger)
    }

    /// Fails if a client has none of these rights.
    fn check_rights(&self, rights: &[Right], subject: &Subject) -> Result<(), Objection> {
        if self.caller.role != Role::Client {
            return Ok(());
        }
        let client = &self.caller.name;
        let rules = AccessRules::for_client(client, self.read)?;
        rules.check_any(client, rights, subject).map_err(Objection::Refused)
    }

    fn refusal(&self, write: &Write, rule: Option<&Rule>) -> Objection {
        let what = match write {
            Write::Put { key, .. } => format!("write '{key}'"),
            Write::Delete { key } => format!("delete '{key}'"),
        };
        let may = |role| rule.is_some_and(|rule| rule.access(role) != Access::No);
        Objection::Refused(match (may(Role::Client), may(Role::Bookie)) {
            _ if may(self.caller.role) => not_allowed(
                self.caller,
                &format!("{what} outside the catalog's standard transactions"),
                "admin",
            ),
            (true, _) => not_allowed(self.caller, &what, "client or admin"),
            (_, true) => not_allowed(self.caller, &what, "bookie or admin"),
            _ => not_allowed(self.caller, &what, "admin"),
        })
    }
}

impl Rule {
    const fn access(&self, role: Role) -> Access {
        match role {
            Role::Client => self.client,
            Role::Bookie => self.bookie,
            Role::Metastore | Role::Admin => Access::No,
        }
    }
}

impl From<StateError> for Objection {
    fn from(error: StateError) -> Self {
        Self::Unreadable(error)
    }
}

/// Returns the name in the key of a log.
fn log_name(key: &str) -> Option<&str> {
    name_in(key, LOGS)
}

/// Returns the name of a log in a key with this prefix; none if no log can have the name.
fn name_in<'a>(key: &'a str, prefix: &str) -> Option<&'a str> {
    key.strip_prefix(prefix)?.strip_suffix(LOG_NAME_END).filter(|name| check_name(name).is_ok())
}

/// Says which role may do something, and which one the caller has.
fn not_allowed(PeerName { name, role, .. }: &PeerName, what: &str, allowed: &str) -> String {
    format!("only the role {allowed} may {what}, but the certificate '{name}' has the role {role}")
}

fn is_message<M: Message + Default>(value: &[u8]) -> bool {
    M::decode(value).is_ok()
}

fn is_ledger(value: &[u8]) -> bool {
    LedgerMetadata::decode(value).is_ok()
}

fn is_log(value: &[u8]) -> bool {
    LogMetadata::decode(value).is_ok()
}

const fn is_number(value: &[u8]) -> bool {
    value.len() == size_of::<u64>()
}

#[cfg(test)]
mod tests;
