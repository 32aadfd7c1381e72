//! Authorization: enforces the ACLs on ledgers.
//!
//! A bookie asks the metastore which log a ledger belongs to, and remembers the result. So while the metastore is
//! unavailable and access is denied by default, it refuses clients the ledgers that it has not looked up since its
//! start.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::Catalog;
use inkfast_catalog::access::{AccessRules, Right};
use inkfast_catalog::guard::blocked;
use inkfast_catalog::subscription::Subscription;
use inkfast_protocol::{LedgerId, Refusal};
use inkfast_wire::{AUDIT, PeerName, Role, denied};
use tokio::sync::watch;
use tokio::time::timeout;

use super::bad_request;

use subjects::Subjects;

mod subjects;

/// How long a new ledger waits for the check that it exists, if no ACL applies.
const OPTIONAL_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The access of one client to the ledgers of this bookie. Other bookies and admins may use all of them, and
/// metastore members may read all of them.
#[derive(Clone, Default)]
pub(crate) struct LedgerAccess {
    rules: Option<Arc<Rules>>,
    /// The name of the client.
    client: Option<String>,
    /// The name of the peer if it is a metastore member.
    member: Option<String>,
}

/// Reports changes of the rules.
pub(super) struct RuleChanges(Option<watch::Receiver<AccessRules>>);

struct Rules {
    catalog: Catalog,
    current: watch::Sender<AccessRules>,
    subjects: Arc<Subjects>,
}

impl LedgerAccess {
    /// Loads the ACLs, waiting for the metastore if necessary. Also returns a task that keeps them
    /// current.
    pub(crate) async fn load(catalog: Catalog) -> (Self, impl Future<Output = ()> + Send) {
        let mut subscription = catalog.subscribe_to_access();
        let current = watch::Sender::new(next_rules(&mut subscription).await);
        let subjects = Arc::new(Subjects::new(catalog.clone()));
        let rules = Arc::new(Rules { catalog, current, subjects });
        // This value belongs to no peer yet. `of` derives the access of each peer from it.
        let access = Self { rules: Some(Arc::clone(&rules)), client: None, member: None };

        let keep_current = async move {
            loop {
                rules.set(next_rules(&mut subscription).await);
            }
        };
        (access, keep_current)
    }

    /// Returns the access of the process with this name.
    pub(super) fn of(&self, peer: &PeerName) -> Self {
        let name = |role| (peer.role == role).then(|| peer.name.clone());
        Self {
            rules: self.rules.clone(),
            client: name(Role::Client),
            member: name(Role::Metastore),
        }
    }

    /// Fails if the client has none of these permissions for a ledger.
    pub(super) async fn check(&self, ledger: LedgerId, rights: &[Right]) -> Result<(), Refusal> {
        match self.restricted() {
            Some((rules, client)) => rules.check(client, rights, ledger).await,
            None => Ok(()),
        }
    }

    /// Like [`check`](Self::check), for a request that stores something. `is_known` says whether this bookie has
    /// records of the ledger; otherwise also fails if there is no such ledger.
    pub(super) async fn check_change(
        &self,
        ledger: LedgerId,
        rights: &[Right],
        is_known: impl Future<Output = bool>,
    ) -> Result<(), Refusal> {
        if let Some(name) = &self.member {
            let why =
                format!("the role metastore may only read, and cannot change ledger {ledger}");
            tracing::warn!(target: AUDIT, name, role = %Role::Metastore, "refused: {why}");
            return Err(bad_request(denied(&why)));
        }
        if let Some((rules, client)) = self.restricted() {
            return rules.check(client, rights, ledger).await;
        }

        // No ACL applies. We only keep clients from storing a ledger that does not exist.
        let Some(rules) = &self.rules else { return Ok(()) };
        // A peer that is not a client is a bookie or an admin here, and may use all ledgers.
        if self.client.is_none() || is_known.await {
            return Ok(());
        }

        // We look up the ledger's log or namespace only to learn whether the ledger exists.
        match timeout(OPTIONAL_LOOKUP_TIMEOUT, rules.subjects.of(ledger)).await {
            Ok(Err(refusal)) if !refusal.is_temporary() => Err(refusal),
            // The ledger exists, or the metastore is unavailable, which must not stop the writers of new ledgers.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the catalog that the rules come from.
    pub(super) fn catalog(&self) -> Option<&Catalog> {
        self.rules.as_ref().map(|rules| &rules.catalog)
    }

    /// Reports changes of the rules from now on.
    pub(super) fn changes(&self) -> RuleChanges {
        match &self.rules {
            Some(rules) if self.client.is_some() => RuleChanges(Some(rules.current.subscribe())),
            _ => RuleChanges(None),
        }
    }

    /// Waits until the client is blocked, and returns why. Ready at once if it is blocked already, so that none
    /// of its requests is served.
    pub(super) async fn blocked(&self) -> String {
        if let (Some(rules), Some(client)) = (&self.rules, &self.client)
            && rules.current.subscribe().wait_for(|rules| rules.is_blocked(client)).await.is_ok()
        {
            return denied(&blocked(client));
        }
        pending().await
    }

    /// Returns the rules and the name of the client if it is blocked, or may do only what is granted.
    fn restricted(&self) -> Option<(&Arc<Rules>, &str)> {
        let rules = self.rules.as_ref()?;
        let client = self.client.as_deref()?;
        let current = rules.current.borrow();
        (current.needs_grants() || current.is_blocked(client)).then_some((rules, client))
    }
}

async fn next_rules(subscription: &mut Subscription<AccessRules>) -> AccessRules {
    loop {
        match subscription.next().await {
            Ok(rules) => return rules,
            Err(error) => tracing::warn!(%error, "cannot read the ACLs, retrying"),
        }
    }
}

impl RuleChanges {
    /// Waits until the rules change.
    pub(super) async fn next(&mut self) {
        if let Some(rules) = &mut self.0
            && rules.changed().await.is_ok()
        {
            return;
        }
        pending().await
    }
}

impl Rules {
    async fn check(&self, client: &str, rights: &[Right], ledger: LedgerId) -> Result<(), Refusal> {
        let subject = self.subjects.of(ledger).await?;
        let checked = self.current.borrow().check_any(client, rights, &subject);
        checked.map_err(|why| {
            tracing::warn!(target: AUDIT, name = client, role = %Role::Client, "refused: {why}");
            bad_request(denied(&why))
        })
    }

    /// Publishes rules that have changed. Only one task calls this.
    fn set(&self, rules: AccessRules) {
        if *self.current.borrow() != rules {
            self.current.send_replace(rules);
        }
    }
}
