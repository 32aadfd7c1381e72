//! Retention policies and cursors: the keys that decide which records bookies delete later.
//!
//! These keys contain the id of a log, and permissions are granted for its name.

use inkfast_metastore::{Condition, Write};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, LedgerMetadata};
use inkfast_wire::Role;
use prost::Message;

use super::{Change, Objection, log_name};
use crate::access::{AccessRules, Right, Subject};
use crate::retention::{self, LogRetention};
use crate::{ledger_key, log_key};

pub(super) const CURSORS: &str = "cursors/";
/// Consumers move their cursors, and the deletion of a log removes them.
const CURSOR_RIGHTS: [Right; 2] = [Right::Read, Right::Delete];

impl Change<'_> {
    /// Returns whether the caller may write a retention policy like this, and the text for the audit log.
    ///
    /// A policy affects the log that its value names, if that log has the id in its key. The caller needs the
    /// permission to delete the log of the old policy and that of the new one. A policy whose log was deleted
    /// affects nothing, and bookies remove it too.
    pub(super) fn check_retention(
        &self,
        write: &Write,
    ) -> Result<(bool, Option<String>), Objection> {
        let is_client = self.caller.role == Role::Client;
        let Some(id) = retention::log_of(write.key()) else { return Ok((false, None)) };
        let old = match self.policy(id)? {
            Some(policy) if self.log(&policy.log, id)?.is_some_and(|log| !log.deleting) => {
                self.check_rights(&[Right::Delete], &Subject::Log(policy.log.clone()))?;
                Some(policy.log)
            }
            _ => None,
        };
        let Write::Put { value, .. } = write else {
            let note = old.map(|log| format!("remove the retention policy of log {log}"));
            return Ok((is_client || note.is_none(), note));
        };
        let Ok(policy) = LogRetention::decode(&value[..]) else { return Ok((false, None)) };
        self.check_rights(&[Right::Delete], &Subject::Log(policy.log.clone()))?;
        Ok((is_client && self.log(&policy.log, id)?.is_some(), Some(describe(&policy))))
    }

    /// Returns whether the key is that of a cursor. Fails if the client may not use the cursors of its log.
    pub(super) fn check_cursor(&self, write: &Write) -> Result<bool, Objection> {
        let id = write.key().strip_prefix(CURSORS).and_then(|rest| rest.split_once('/'));
        let Some(id) = id.and_then(|(id, _)| id.parse().ok()).and_then(LedgerId::new) else {
            return Ok(false);
        };
        let client = &self.caller.name;
        let rules = AccessRules::for_client(client, self.read)?;
        if !rules.needs_grants() {
            return Ok(true);
        }
        let patterns = rules.log_patterns(client, &CURSOR_RIGHTS);
        if let Some(name) = self.name_of(id, &patterns)? {
            return self.check_rights(&CURSOR_RIGHTS, &Subject::Log(name)).map(|()| true);
        }
        // The log has no policy, and its name is unknown: only a pattern can match it.
        let is_noop = matches!(write, Write::Delete { .. }) && (self.read)(write.key())?.is_none();
        if is_noop || patterns.iter().any(|pattern| pattern.ends_with('*')) {
            return Ok(true);
        }
        Err(Objection::Refused(format!(
            "the client '{client}' may not read the log of the cursor '{}': an admin can allow it with \
             `inkfast access grant {client} LOG --read`",
            write.key()
        )))
    }

    /// Looks for the name of a log in its retention policy, its first ledger, the conditions of the
    /// transaction, and the `granted` names.
    fn name_of(&self, id: LedgerId, granted: &[&str]) -> Result<Option<String>, Objection> {
        let policy = self.policy(id)?.map(|policy| policy.log);
        let first = (self.read)(&ledger_key(id))?;
        let first = first.and_then(|found| LedgerMetadata::decode(&found.value).ok()?.log);
        let conditions = self.transaction.conditions.iter().map(Condition::key);
        let stored = [policy.as_deref(), first.as_deref()].into_iter().flatten();
        for name in stored.chain(conditions.filter_map(log_name)).chain(granted.iter().copied()) {
            if self.log(name, id)?.is_some() {
                return Ok(Some(name.to_owned()));
            }
        }
        Ok(None)
    }

    fn policy(&self, id: LedgerId) -> Result<Option<LogRetention>, Objection> {
        let found = (self.read)(&retention::key(id))?;
        Ok(found.and_then(|found| LogRetention::decode(found.value).ok()))
    }

    /// Returns the log with this name if it has this id.
    fn log(&self, name: &str, id: LedgerId) -> Result<Option<LogMetadata>, Objection> {
        let found = (self.read)(&log_key(name))?;
        let log = found.and_then(|found| LogMetadata::decode(&found.value).ok());
        Ok(log.filter(|log| log.id == id))
    }
}

fn describe(LogRetention { log, age_ms, bytes, ignores_cursors }: &LogRetention) -> String {
    let limits = [
        age_ms.map(|age_ms| format!("age {age_ms} ms")),
        bytes.map(|bytes| format!("{bytes} bytes")),
        ignores_cursors.then(|| "ignoring cursors".to_owned()),
    ];
    let limits: Vec<_> = limits.into_iter().flatten().collect();
    format!("set the retention policy of log {log} ({})", limits.join(", "))
}
