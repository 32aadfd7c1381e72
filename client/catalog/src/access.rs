//! Authorization: the ACLs of clients.
//!
//! The key `access/<name>` holds the permissions of clients with this name in their certificates, and
//! `access/*` those of all clients. Everything is allowed until an admin requires grants.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use inkfast_metastore::{KeyValue, Version};
use inkfast_protocol::LedgerMetadata;
use inkfast_protocol::log::check_name;
use inkfast_text::shell::CommandLine;
use prost::Message;

pub use crate::proto::{ClientAccess, Grant};
use crate::store::{at, provided, unless_conflict};
use crate::subscription::Subscription;
use crate::{Catalog, CatalogError, Key, Kind};

/// Stands for all clients, in place of a name.
pub const ALL_CLIENTS: &str = "*";

/// What a client does with a log, or with a ledger that belongs to no log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Reads and follows it.
    Read,
    /// Creates it, takes it over and appends. Includes reading.
    Write,
    /// Trims and deletes it, sets its retention policy, and changes the cursors of other clients.
    Delete,
}

/// What rights are granted for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The log of this name.
    Log(String),
    /// All ledgers of this namespace that belong to no log.
    Namespace(String),
}

/// What clients may do.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AccessRules {
    clients: BTreeMap<String, ClientAccess>,
}

impl Right {
    /// All permissions.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Delete];
}

impl Subject {
    /// Fails if no log or namespace can have the name.
    pub fn check_name(&self) -> Result<(), String> {
        match self {
            Self::Log(name) => check_name(name),
            Self::Namespace(name) => LedgerMetadata::check_namespace(name),
        }
    }

    /// Returns what a ledger belongs to.
    pub fn of(ledger: &LedgerMetadata) -> Self {
        match &ledger.log {
            Some(log) => Self::Log(log.clone()),
            None => Self::Namespace(ledger.namespace.clone()),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(name) => write!(formatter, "log '{name}'"),
            Self::Namespace(name) => write!(formatter, "ledgers of namespace '{name}'"),
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Delete => "delete",
        })
    }
}

impl fmt::Display for Grant {
    /// Formats the grant as in `read, delete log orders-*`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rights: Vec<_> = self.rights().map(|right| right.to_string()).collect();
        let kind = if self.is_namespace { "ledgers of namespace" } else { "log" };
        write!(formatter, "{} {kind} {}", rights.join(", "), self.pattern)
    }
}

impl Grant {
    /// Returns the permissions that the grant names.
    pub fn rights(&self) -> impl Iterator<Item = Right> + use<> {
        let all =
            [(self.read, Right::Read), (self.write, Right::Write), (self.delete, Right::Delete)];
        all.into_iter().filter_map(|(is_granted, right)| is_granted.then_some(right))
    }

    /// Returns the permissions that are lost if another grant replaces this one.
    pub fn lost_with(&self, replacement: &Self) -> impl Iterator<Item = Right> {
        Right::ALL.into_iter().filter(|right| self.has(*right) && !replacement.has(*right))
    }

    /// Fails if the pattern can match no log or namespace.
    pub fn check_pattern(&self) -> Result<(), String> {
        if self.pattern == "*" {
            return Ok(());
        }
        let name = self.pattern.strip_suffix('*').unwrap_or(&self.pattern);
        if self.is_namespace { LedgerMetadata::check_namespace(name) } else { check_name(name) }
    }

    const fn has(&self, right: Right) -> bool {
        match right {
            // A writer reads the end of a log that it takes over.
            Right::Read => self.read || self.write,
            Right::Write => self.write,
            Right::Delete => self.delete,
        }
    }

    /// Returns whether the grant gives a permission for a subject. A pattern that ends with `*` matches by prefix.
    fn allows(&self, right: Right, subject: &Subject) -> bool {
        let (name, is_namespace) = match subject {
            Subject::Log(name) => (name, false),
            Subject::Namespace(name) => (name, true),
        };
        let name_matches = match self.pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => *name == self.pattern,
        };
        self.has(right) && name_matches && is_namespace == self.is_namespace
    }
}

impl AccessRules {
    /// Reads the rules that apply to one client: its own ACL, and that of all clients.
    pub(crate) fn for_client<E>(
        client: &str,
        read_key: impl Fn(&str) -> Result<Option<KeyValue>, E>,
    ) -> Result<Self, E> {
        let mut rules = Self::default();
        for name in [ALL_CLIENTS, client] {
            if let Some(acl) = read_key(&Key::Access(name.to_owned()).to_string())? {
                rules.set(name, &acl.value);
            }
        }
        Ok(rules)
    }

    /// Returns what is set for each client, by the names in their certificates, and for [`ALL_CLIENTS`].
    pub const fn clients(&self) -> &BTreeMap<String, ClientAccess> {
        &self.clients
    }

    /// Returns whether clients may do only what is granted.
    pub fn needs_grants(&self) -> bool {
        self.clients.get(ALL_CLIENTS).is_some_and(|all| all.needs_grants)
    }

    /// Returns whether all servers refuse a client.
    pub fn is_blocked(&self, client: &str) -> bool {
        self.clients.get(client).is_some_and(|client| client.is_blocked)
    }

    /// Fails if a client is blocked. The error says how an admin can change that.
    pub fn check_unblocked(&self, client: &str) -> Result<(), String> {
        if self.is_blocked(client) { Err(blocked(client)) } else { Ok(()) }
    }

    /// Returns whether something is granted to a client, also while grants are not needed.
    pub fn has_grants(&self, client: &str) -> bool {
        self.grants(client).next().is_some()
    }

    /// Fails if a client may not do something. The error says how an admin can change that.
    pub fn check(&self, client: &str, right: Right, subject: &Subject) -> Result<(), String> {
        self.check_any(client, &[right], subject)
    }

    /// Fails if a client is blocked, or needs a grant and has none of these rights. The error advises a grant of the
    /// first right.
    pub fn check_any(
        &self,
        client: &str,
        rights: &[Right],
        subject: &Subject,
    ) -> Result<(), String> {
        self.check_unblocked(client)?;
        let has = |right| self.grants(client).any(|grant| grant.allows(right, subject));
        if !self.needs_grants() || rights.iter().any(|right| has(*right)) {
            return Ok(());
        }

        let right = rights[0];
        let command = self.grant_command(client, &[right], subject);
        // The client chooses the name. If it asks for the log `*`, the advised grant is one for all logs.
        let (Subject::Log(name) | Subject::Namespace(name)) = subject;
        let caveat = if name.ends_with('*') {
            ", but the final * makes that a grant for all names with this prefix"
        } else {
            ""
        };
        Err(format!(
            "the client '{client}' may not {right} {subject}: an admin can allow it with `{command}`{caveat}"
        ))
    }

    /// Returns the command that adds permissions. A grant replaces the one with the same pattern, so the command
    /// repeats the permissions of that one.
    pub fn grant_command(&self, client: &str, added: &[Right], subject: &Subject) -> String {
        let (name, is_namespace) = match subject {
            Subject::Log(name) => (name, false),
            Subject::Namespace(name) => (name, true),
        };
        let client_grants = self.clients.get(client).into_iter().flat_map(|access| &access.grants);
        let replaced = client_grants
            .filter(|grant| grant.pattern == *name && grant.is_namespace == is_namespace);
        let rights: BTreeSet<_> =
            replaced.flat_map(Grant::rights).chain(added.iter().copied()).collect();

        let mut command = CommandLine::new("access grant").arg(client).pattern(name);
        if is_namespace {
            command = command.flag("--namespace");
        }
        for right in rights {
            command = command.flag(&format!("--{right}"));
        }
        command.to_string()
    }

    /// Returns the names and patterns of the logs for which a client is granted one of these rights.
    pub fn log_patterns(&self, client: &str, rights: &[Right]) -> Vec<&str> {
        let matches =
            |grant: &&Grant| !grant.is_namespace && rights.iter().any(|it| grant.has(*it));
        self.grants(client).filter(matches).map(|grant| grant.pattern.as_str()).collect()
    }

    fn grants(&self, client: &str) -> impl Iterator<Item = &Grant> {
        let of = |name| self.clients.get(name).into_iter().flat_map(|it| &it.grants);
        of(client).chain(of(ALL_CLIENTS))
    }

    /// Sets the permissions of one client. A corrupt value grants nothing.
    fn set(&mut self, name: &str, value: &[u8]) {
        let access = ClientAccess::decode(value).unwrap_or_else(|error| {
            tracing::error!(client = name, %error, "corrupt ACL, granting no permissions");
            ClientAccess { needs_grants: true, ..ClientAccess::default() }
        });
        self.clients.insert(name.to_owned(), access);
    }
}

impl Catalog {
    /// Returns what clients may do.
    pub async fn access_rules(&self) -> Result<AccessRules, CatalogError> {
        Ok(self.access_rules_at().await?.0)
    }

    /// Returns whether access is denied by default. Needs no leader, so the result may be slightly out of date.
    pub async fn denies_by_default(&self) -> Result<bool, CatalogError> {
        let mut rules = AccessRules::default();
        let key = Key::Access(ALL_CLIENTS.to_owned()).to_string();
        if let Some(found) = self.store.get_stale(&key).await? {
            rules.set(ALL_CLIENTS, &found.value);
        }
        Ok(rules.needs_grants())
    }

    /// Subscribes to what clients may do.
    pub fn subscribe_to_access(&self) -> Subscription<AccessRules> {
        let read = |catalog: Self| async move { catalog.access_rules_at().await };
        self.subscribe(vec![Kind::Access.prefix().to_owned()], read, |_| None)
    }

    /// Changes the ACL of the clients with this name, and returns the new ACL.
    ///
    /// After a concurrent update, this reads the ACL again and calls `change` again.
    pub async fn change_access(
        &self,
        client: &str,
        change: impl Fn(&mut ClientAccess),
    ) -> Result<ClientAccess, CatalogError> {
        let key = || Key::Access(client.to_owned());
        loop {
            let (version, before) = self.get_versioned::<ClientAccess>(key()).await?.unzip();
            let mut access = before.unwrap_or_default();
            change(&mut access);

            let transaction = provided([at(key(), version)]);
            let value = access.encode_to_vec();
            // The default ACL encodes to no bytes, and is not stored.
            let transaction = if value.is_empty() {
                transaction.delete(key())
            } else {
                transaction.put(key(), value)
            };
            if unless_conflict(self.commit(transaction).await)?.is_some() {
                return Ok(access);
            }
        }
    }

    /// Returns the ACLs of all clients, and the revision to watch them from.
    async fn access_rules_at(&self) -> Result<(AccessRules, Version), CatalogError> {
        let (acls, revision) = self.all_under(Kind::Access.prefix()).await?;
        let mut rules = AccessRules::default();
        for KeyValue { key, value, .. } in &acls {
            if let Some(Key::Access(client)) = Key::parse(key) {
                rules.set(&client, value);
            }
        }
        Ok((rules, revision))
    }
}

/// Returns the error message for a blocked client.
pub fn blocked(client: &str) -> String {
    format!(
        "the certificate '{client}' is blocked: an admin can unblock it with `{command}`",
        command = CommandLine::new("access unblock").arg(client)
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;

    use super::*;

    #[tokio::test]
    async fn clients_may_do_everything_until_grants_are_needed() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let mut watch = catalog.subscribe_to_access();
        let rules = watch.next().await.unwrap();
        let [orders, bills] = ["orders-1", "bills"].map(|name| Subject::Log(name.to_owned()));
        assert_eq!(rules.check("shop", Right::Write, &bills), Ok(()));

        let grant = Grant { pattern: "orders-*".to_owned(), write: true, ..Grant::default() };
        catalog.change_access("shop", |shop| shop.grants.push(grant.clone())).await.unwrap();
        catalog.change_access(ALL_CLIENTS, |all| all.needs_grants = true).await.unwrap();
        let rules = loop {
            let rules = watch.next().await.unwrap();
            if rules.needs_grants() {
                break rules;
            }
        };
        assert_eq!(rules, catalog.access_rules().await.unwrap());
        assert_eq!(rules.check("shop", Right::Write, &orders), Ok(()));
        for (client, right, subject) in [
            ("shop", Right::Write, &bills),
            ("shop", Right::Delete, &orders),
            ("shop", Right::Write, &Subject::Namespace("orders-1".to_owned())),
            ("other", Right::Write, &orders),
        ] {
            assert!(rules.check(client, right, subject).is_err(), "{client} {right} {subject}");
        }

        catalog.change_access("shop", |shop| shop.grants.clear()).await.unwrap();
        assert!(!catalog.access_rules().await.unwrap().has_grants("shop"));
    }

    #[test]
    fn the_advice_names_the_complete_grant() {
        let grant = Grant { pattern: "orders".to_owned(), write: true, ..Grant::default() };
        let shop = ClientAccess { grants: vec![grant], ..ClientAccess::default() };
        let all = ClientAccess { needs_grants: true, ..ClientAccess::default() };
        let rules = AccessRules { clients: [("shop".into(), shop), ("*".into(), all)].into() };
        for (log, arguments) in [
            ("orders", "shop 'orders' --write --delete"),
            ("it's", r#"shop "it's" --delete"#),
            ("-x", "--delete -- shop '-x'"),
        ] {
            let why = rules.check("shop", Right::Delete, &Subject::Log(log.into())).unwrap_err();
            assert!(why.ends_with(&format!("`inkfast access grant {arguments}`")), "{why}");
        }
        let why = rules.check("shop", Right::Read, &Subject::Log("*".into())).unwrap_err();
        assert!(why.ends_with("a grant for all names with this prefix"), "{why}");
    }
}
