//! Authorization: enforces the ACLs on ledgers.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::access::{AccessRules, Right, Subject};
use inkfast_catalog::guard::blocked;
use inkfast_catalog::subscription::Subscription;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_protocol::{LedgerId, Refusal};
use inkfast_wire::{AUDIT, PeerName, Role, denied};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;

use super::bad_request;

/// How long a client waits for the metastore at its first request for a ledger.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// How many lookups are in flight, and how many ledgers each reads. When a process takes over thousands of logs, their
/// ledgers have adjacent ids, so few lookups serve all of them.
const LOOKUPS_MAX: usize = 8;
const LOOKUP_LEDGERS: usize = 128;
/// The number of ledgers that are remembered with what they belong to.
const SUBJECTS_MAX: usize = 250_000;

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
    /// What the ledgers belong to that clients have used.
    subjects: Mutex<HashMap<LedgerId, Arc<Subject>>>,
    lookups: Semaphore,
}

impl LedgerAccess {
    /// Loads the ACLs, waiting for the metastore if necessary. Also returns a task that keeps them
    /// current.
    pub(crate) async fn load(catalog: Catalog) -> (Self, impl Future<Output = ()> + Send) {
        let mut subscription = catalog.subscribe_to_access();
        let current = watch::Sender::new(next_rules(&mut subscription).await);
        let lookups = Semaphore::new(LOOKUPS_MAX);
        let rules = Arc::new(Rules { catalog, current, subjects: Mutex::default(), lookups });
        let access = Self { rules: Some(Arc::clone(&rules)), client: None, member: None };
        (access, async move {
            loop {
                rules.set(next_rules(&mut subscription).await);
            }
        })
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
        if let (Some(rules), Some(_)) = (&self.rules, &self.client)
            && !is_known.await
            && let Err(refusal) = rules.subject(ledger).await
            // New ledgers can be written while the metastore is unavailable.
            && !refusal.is_temporary()
        {
            return Err(refusal);
        }
        Ok(())
    }

    /// Returns the catalog that the rules come from.
    pub(super) fn catalog(&self) -> Option<&Catalog> {
        self.rules.as_ref().map(|rules| &rules.catalog)
    }

    /// Reports changes of the rules from now on.
    pub(super) fn changes(&self) -> RuleChanges {
        let rules = self.rules.as_ref().filter(|_| self.client.is_some());
        RuleChanges(rules.map(|rules| rules.current.subscribe()))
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
        let (rules, client) = (self.rules.as_ref()?, self.client.as_deref()?);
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
    async fn check(
        self: &Arc<Self>,
        client: &str,
        rights: &[Right],
        ledger: LedgerId,
    ) -> Result<(), Refusal> {
        let subject = self.subject(ledger).await?;
        let checked = self.current.borrow().check_any(client, rights, &subject);
        checked.map_err(|why| {
            tracing::warn!(target: AUDIT, name = client, role = %Role::Client, "refused: {why}");
            bad_request(denied(&why))
        })
    }

    /// Returns what a ledger belongs to.
    async fn subject(self: &Arc<Self>, ledger: LedgerId) -> Result<Arc<Subject>, Refusal> {
        if let Some(subject) = self.known_subject(ledger) {
            return Ok(subject);
        }
        let (rules, (mut sender, receiver)) = (Arc::clone(self), oneshot::channel());
        // In a task of its own, so that a late response still serves the client's next attempt.
        tokio::spawn(async move {
            let _turn = tokio::select! {
                turn = rules.lookups.acquire() => turn,
                () = sender.closed() => return,
            };
            // The request may have timed out.
            let _ = sender.send(rules.look_up(ledger).await);
        });
        match timeout(LOOKUP_TIMEOUT, receiver).await {
            Ok(Ok(Ok(subject))) => Ok(subject),
            Ok(Ok(Err(CatalogError::LedgerDeleted(_)))) => Err(Refusal::Deleted),
            Ok(Ok(Err(CatalogError::LedgerNotFound(_)))) => {
                Err(bad_request(format!("ledger {ledger} does not exist")))
            }
            Ok(Ok(Err(error))) => Err(Refusal::Unknown(error.to_string())),
            _ => Err(Refusal::Unknown(
                "cannot check permissions: the metastore timed out".to_owned(),
            )),
        }
    }

    fn known_subject(&self, ledger: LedgerId) -> Option<Arc<Subject>> {
        self.subjects.lock().get(&ledger).cloned()
    }

    /// Reads what a ledger and the following ones belong to, unless an earlier lookup has.
    async fn look_up(&self, ledger: LedgerId) -> Result<Arc<Subject>, CatalogError> {
        if let Some(subject) = self.known_subject(ledger) {
            return Ok(subject);
        }
        let found = self.catalog.ledgers_from(ledger, LOOKUP_LEDGERS).await?;
        let mut subjects = self.subjects.lock();
        if subjects.len() >= SUBJECTS_MAX {
            subjects.clear();
        }
        subjects.extend(found.iter().map(|found| (found.ledger, Arc::new(Subject::of(found)))));
        subjects.get(&ledger).cloned().ok_or(CatalogError::LedgerNotFound(ledger))
    }

    fn set(&self, rules: AccessRules) {
        self.current.send_if_modified(|current| {
            let is_changed = *current != rules;
            *current = rules;
            is_changed
        });
    }
}
