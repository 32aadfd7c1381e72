//! Authorization, based on the caller's certificate.
//!
//! | role | may |
//! |---|---|
//! | all | scan and watch, read the keys that the [`Guard`] allows, and use their own leases |
//! | `client`, `bookie` | change the keys that the [`Guard`] allows |
//! | `metastore` | join the cluster, and change its own address |
//! | `admin` | change everything, and back it up |
//!
//! Each change by an admin, each change that the guard finds notable, and each refusal is an event with the
//! target `inkfast_audit`. `is_certain=false` marks a change whose outcome the leader did not learn.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use inkfast_metastore::guard::{Guard, Verdict};
use inkfast_metastore::limits::{OPERATION_BYTES, PAGE_BYTES_MAX};
use inkfast_metastore::messages::Request;
use inkfast_metastore::state::{self, Answer, Operation, Rows, StateError};
use inkfast_metastore::validation::check_operation;
use inkfast_metastore::{Condition, Error, LeaseId, Scan, Transaction, Version, Write};
use inkfast_metastore::{FOREIGN_LEASE, KeyValue, Page};
use inkfast_wire::{AUDIT, Peer, PeerName, Role, Stream};
use tokio::time::sleep;
use uuid::Uuid;

use super::MetastoreService;
use crate::raft::types::Outcome;

/// How many keys of a transaction the audit log names.
const KEYS_MAX: usize = 4;
/// How often it is checked whether a connected process was blocked.
const BLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The process that has sent a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    name: PeerName,
    instance: Uuid,
    address: Option<SocketAddr>,
}

/// The audit event of a change. It is logged when it is dropped, so also if the connection ends first.
pub(super) struct AuditEvent<'a> {
    caller: &'a Caller,
    what: Option<String>,
    is_certain: bool,
}

/// What is to be done with a change.
enum Judgement {
    /// The change is proposed with the guard's additions. The text, if there is one, goes to the audit log.
    Allowed(Option<String>),
    /// It was applied before, would fail, or has to wait.
    Responded(Outcome),
    /// A condition on this key does not hold.
    Conflict(String),
    Refused(String),
}

/// The result of a read of a key.
enum Read {
    Found(Option<KeyValue>),
    Refused(String),
}

impl Caller {
    /// Returns the owner of the leases that the caller may use; none for an admin, who may use all.
    pub(super) fn lease_owner(&self) -> Option<String> {
        (self.name.role != Role::Admin).then(|| self.name.to_string())
    }

    pub(crate) fn new(peer: &Peer, stream: &Stream) -> Self {
        Self { name: peer.name.clone(), instance: peer.instance, address: stream.peer_address() }
    }

    /// Returns a caller with a certificate of this role.
    #[cfg(test)]
    pub(crate) fn with_role(role: Role) -> Self {
        let name = PeerName { cluster: "test".into(), role, name: role.to_string() };
        Self { name, instance: Uuid::from_u128(1), address: None }
    }

    /// Fails unless the caller may send a request. Returns what the audit log says of it, or `None` if the request
    /// is not audited here.
    pub(super) fn check(&self, request: &Request) -> Result<Option<String>, Error> {
        let (what, named_member) = match request {
            Request::AddMember { address, id } => (format!("add the member at {address}"), *id),
            Request::MoveMember { address, id } => (format!("move a member to {address}"), *id),
            Request::RemoveMember(id) => (format!("remove member {id}"), None),
            Request::TransferLeader(id) => (format!("make member {id} the leader"), None),
            // Any member may take a backup, because it already stores everything that a backup contains.
            Request::Backup if self.name.role == Role::Metastore => return Ok(None),
            Request::Backup => ("back up the metastore".to_owned(), None),
            // Every role may send these. Gets, changes and keep-alives are authorized when they are handled.
            Request::Get { .. }
            | Request::Scan { .. }
            | Request::KeepAlive(_)
            | Request::Watch { .. }
            | Request::More
            | Request::Change { .. }
            | Request::Status => return Ok(None),
        };

        // A member may add or move itself. `named_member` is `None` for the requests that only an admin may send.
        let is_about_itself =
            self.name.role == Role::Metastore && named_member == Some(self.instance);
        if self.name.role == Role::Admin || is_about_itself {
            return Ok(Some(what));
        }

        let PeerName { name, role, .. } = &self.name;
        Err(self.refuse(&format!(
            "only the role admin may {what}, and the certificate '{name}' has the role {role}"
        )))
    }

    /// Begins the audit event of a change. Call it before the change is proposed.
    pub(super) const fn audit(&self, what: Option<String>) -> AuditEvent<'_> {
        AuditEvent { caller: self, what, is_certain: false }
    }

    /// Notes a refusal in the audit log, and returns its error.
    fn refuse(&self, why: &str) -> Error {
        let Self { name: PeerName { name, role, .. }, address, .. } = self;
        tracing::warn!(target: AUDIT, name, %role, address = address.map(tracing::field::display), "refused: {why}");
        Error::denied(why)
    }
}

impl AuditEvent<'_> {
    /// Logs the change, unless it has certainly failed.
    pub(super) fn finish<T>(mut self, outcome: &Result<T, Error>) {
        match outcome {
            Ok(_) => self.is_certain = true,
            Err(Error::TimedOut { .. }) => {}
            Err(_) => self.what = None,
        }
    }
}

impl Drop for AuditEvent<'_> {
    fn drop(&mut self) {
        let Some(what) = &self.what else { return };
        let Caller { name: PeerName { name, role, .. }, address, .. } = self.caller;
        let is_certain = self.is_certain;
        tracing::info!(target: AUDIT, name, %role, address = address.map(tracing::field::display), is_certain, "{what}");
    }
}

impl MetastoreService {
    /// Makes a change if the caller may make it. `request` identifies it, as for [`change`](Self::change).
    pub(super) async fn change_for(
        &self,
        caller: &Caller,
        request: Uuid,
        operation: Operation,
    ) -> Outcome {
        self.check_leading()?;
        let _slot = self.changes.enter().await?;
        tracing::debug!(%request, caller = %caller.name, "change requested");

        // Anyone may get a lease. It belongs to the caller, whichever owner the request names.
        if let Operation::GrantLease { ttl } | Operation::GrantOwnedLease { ttl, .. } = operation {
            let owner = caller.name.to_string();
            return self.change(request, Operation::GrantOwnedLease { ttl, owner }).await;
        }

        if !self.consensus.has_applied_earlier_terms() {
            // This member has not applied all earlier entries yet, for example after a restart. It must catch up before
            // it authorizes a change, or it could miss a block or a revocation.
            self.consensus.confirm().await?;
        }
        let (mut operation, mut judgement) = self.judge(caller, request, operation).await?;
        if !matches!(judgement, Judgement::Allowed(_)) {
            // Our state may be stale if another leader has been elected. So before we reject the change, we confirm
            // that we still lead, and judge it again.
            self.consensus.confirm().await?;
            (operation, judgement) = self.judge(caller, request, operation).await?;
        }

        match judgement {
            Judgement::Allowed(audit_note) => {
                // The guard may have added conditions and writes, so the limits are checked again.
                check_operation(&operation)?;
                if let Operation::NextSequence { name, count } = &operation
                    && self.guard.is_some_and(|guard| guard.announces_commits(name))
                {
                    self.promise_space(caller.name.role, *count)?;
                }
                let audit = caller.audit(audit_note);
                let outcome = self.change(request, operation).await;
                audit.finish(&outcome);
                outcome
            }
            Judgement::Responded(outcome) => outcome,
            // The conflict goes through the Raft log too, so that its response is remembered. A late duplicate of the
            // request could otherwise succeed.
            Judgement::Conflict(key) => self.change(request, certain_conflict(key)).await,
            Judgement::Refused(why) => Err(caller.refuse(&why)),
        }
    }

    /// Reads a key if the caller may read it.
    pub(super) async fn get_for(&self, caller: &Caller, key: String) -> Outcome {
        let guard = self.guard;
        let name = caller.name.clone();
        let _slot = self.reads.enter().await?;
        let read = self.store.read(move |rows| read_key(rows, guard, &name, &key));
        match read.await? {
            Read::Refused(why) => Err(caller.refuse(&why)),
            Read::Found(entry) => Ok(Answer::Value(entry)),
        }
    }

    /// Reads keys into a page. The page ends, with `more` set, before a key which the caller may not read now, or which
    /// does not fit. Keys that do not exist are left out.
    pub(super) async fn get_each_for(&self, caller: &Caller, keys: Vec<String>) -> Outcome {
        // Confirming the leadership ensures that the read sees every committed change.
        self.consensus.confirm().await?;

        let guard = self.guard;
        let name = caller.name.clone();
        let _slot = self.reads.enter().await?;
        let read = self.store.read(move |rows| {
            let mut page =
                Page { entries: Vec::new(), more: false, revision: state::revision(rows)? };
            let mut bytes = 0;
            for key in keys {
                let Read::Found(found) = read_key(rows, guard, &name, &key)? else {
                    page.more = true;
                    break;
                };
                let Some(found) = found else { continue };
                bytes += found.key.len() + found.value.len() + OPERATION_BYTES;
                if bytes > PAGE_BYTES_MAX {
                    page.more = true;
                    break;
                }
                page.entries.push(found);
            }
            Ok(page)
        });
        Ok(Answer::Page(read.await?))
    }

    /// Reads a page of keys unless the caller is blocked.
    pub(super) async fn scan_for(&self, caller: &Caller, scan: Scan) -> Outcome {
        let guard = self.guard;
        let name = caller.name.clone();
        let _slot = self.reads.enter().await?;
        // The outer result is for errors of the store. The inner one has the page, or why the caller is blocked.
        let read = self.store.read(move |rows| {
            if let Some(why) = block_reason(rows, guard, &name)? {
                return Ok(Err(why));
            }
            let page = state::scan(rows, &scan)?;
            Ok(Ok(page))
        });
        match read.await? {
            Ok(page) => Ok(Answer::Page(page)),
            Err(why_blocked) => Err(caller.refuse(&why_blocked)),
        }
    }

    /// Fails if the guard blocks a process.
    pub(super) async fn check_unblocked(&self, name: &PeerName) -> Result<(), String> {
        // Admins and members are never blocked. Skipping the read lets members connect to each other even if a disk is
        // slow.
        if self.guard.is_none() || matches!(name.role, Role::Admin | Role::Metastore) {
            return Ok(());
        }

        let guard = self.guard;
        loop {
            let name = name.clone();
            match self.store.read(move |rows| block_reason(rows, guard, &name)).await {
                Ok(None) => return Ok(()),
                Ok(Some(why)) => return Err(why),
                // The state cannot be read while the member stops, which ends the connection.
                Err(_) => sleep(BLOCK_CHECK_INTERVAL).await,
            }
        }
    }

    /// Waits until the guard blocks a process, and returns why.
    pub(super) async fn blocked(&self, name: &PeerName) -> String {
        loop {
            sleep(BLOCK_CHECK_INTERVAL).await;
            if let Err(why) = self.check_unblocked(name).await {
                return why;
            }
        }
    }

    /// Fails if a lease belongs to another process. Returns whether this member knows the lease.
    pub(super) async fn check_lease(&self, caller: &Caller, lease: LeaseId) -> Result<bool, Error> {
        let name = caller.name.to_string();
        let _slot = self.reads.enter().await?;
        let may_use = self.store.read(move |rows| state::may_use_lease(rows, lease, &name)).await?;

        // `None` means that this member's state has no such lease.
        let Some(may_use) = may_use else { return Ok(false) };
        if !may_use && caller.name.role != Role::Admin {
            return Err(caller.refuse(&foreign_lease_message(lease)));
        }
        Ok(true)
    }

    /// Judges a change by the present state of this member. Also returns the change, with any conditions and writes
    /// that the guard has added.
    async fn judge(
        &self,
        caller: &Caller,
        request: Uuid,
        mut operation: Operation,
    ) -> Result<(Operation, Judgement), Error> {
        let guard = self.guard;
        let caller = caller.name.clone();
        let _slot = self.reads.enter().await?;
        let judged = self.store.read(move |rows| {
            // A retry of a request that was already applied gets the stored response.
            let judgement = match state::answer_to(rows, request)? {
                Some(answer) => Judgement::Responded(answer),
                None => judge(rows, guard, &caller, &operation)?,
            };

            if let Judgement::Allowed(_) = &judgement
                && let Some(guard) = guard
                && let Operation::Commit(transaction) = &mut operation
            {
                let read = &|key: &str| state::get(rows, key);
                // The guard may make even an allowed transaction wait. The client retries after `Unavailable`.
                if let Some(why) = guard.defer(&caller, transaction, read)? {
                    return Ok((operation, Judgement::Responded(Err(Error::unavailable(why)))));
                }
                let added = guard.complete(&caller, transaction, read)?;
                transaction.conditions.extend(added.conditions);
                transaction.writes.extend(added.writes);
            }
            Ok((operation, judgement))
        });
        Ok(judged.await?)
    }
}

/// Reads a key, if a process may see it now.
fn read_key(
    rows: &impl Rows,
    guard: Option<&dyn Guard>,
    caller: &PeerName,
    key: &str,
) -> Result<Read, StateError> {
    let stored = state::get(rows, key)?;
    // Without a guard, every read is allowed. So is the read of a key that does not exist.
    let Some(guard) = guard else { return Ok(Read::Found(stored)) };
    let Some(entry) = &stored else { return Ok(Read::Found(None)) };

    let get_key = &|key: &str| state::get(rows, key);
    if caller.role != Role::Admin
        && let Verdict::Refused(why) = guard.judge_read(caller, entry, get_key)?
    {
        return Ok(Read::Refused(why));
    }
    Ok(Read::Found(stored))
}

/// Returns why the guard blocks a process, if it does.
///
/// Admins are never blocked, and without a guard nobody is.
fn block_reason(
    rows: &impl Rows,
    guard: Option<&dyn Guard>,
    caller: &PeerName,
) -> Result<Option<String>, StateError> {
    let Some(guard) = guard else { return Ok(None) };
    if caller.role == Role::Admin {
        return Ok(None);
    }
    guard.block(caller, &|key| state::get(rows, key))
}

/// Decides whether the caller may make a change to this state. An admin's transaction is always allowed, and is only
/// described for the audit log.
///
/// `Allowed(None)` means that the change needs no audit event.
fn judge(
    rows: &impl Rows,
    guard: Option<&dyn Guard>,
    caller: &PeerName,
    operation: &Operation,
) -> Result<Judgement, StateError> {
    let verdict = match operation {
        Operation::Commit(transaction) if caller.role == Role::Admin => {
            if transaction.writes.is_empty() {
                return Ok(Judgement::Allowed(None));
            }
            let description = match guard {
                Some(guard) => guard.describe(caller, transaction, &|key| state::get(rows, key))?,
                None => None,
            };
            Verdict::Notable(description.unwrap_or_else(|| describe(transaction)))
        }
        Operation::Commit(transaction) => {
            let lease_of = |write: &Write| match write {
                Write::Put { lease, .. } => *lease,
                Write::Delete { .. } => None,
            };
            let leases: BTreeSet<_> = transaction.writes.iter().filter_map(lease_of).collect();
            let is_unrestricted = guard.is_none() && leases.is_empty();
            if transaction.writes.is_empty() || is_unrestricted {
                return Ok(Judgement::Allowed(None));
            }

            // The guard may assume that all conditions hold in the state that it reads.
            if let Some(Error::Conflict { key, .. }) =
                state::conflict(rows, &transaction.conditions)?
            {
                return Ok(Judgement::Conflict(key));
            }

            for lease in leases {
                if let Some(objection) = lease_objection(rows, caller, lease)? {
                    return Ok(objection);
                }
            }
            match guard {
                Some(guard) => guard.judge(caller, transaction, &|key| state::get(rows, key))?,
                None => Verdict::Allowed,
            }
        }
        Operation::EndLease(lease) => {
            if let Some(objection) = lease_objection(rows, caller, *lease)? {
                return Ok(objection);
            }
            let note = (caller.role == Role::Admin).then(|| format!("end lease {lease}"));
            return Ok(Judgement::Allowed(note));
        }
        Operation::NextSequence { name, .. } => match guard {
            Some(guard) if caller.role != Role::Admin => {
                match block_reason(rows, Some(guard), caller)? {
                    Some(why) => Verdict::Refused(why),
                    None => guard.judge_sequence(caller, name),
                }
            }
            _ => Verdict::Allowed,
        },
        Operation::GrantLease { .. } | Operation::GrantOwnedLease { .. } => Verdict::Allowed,
    };

    Ok(match verdict {
        Verdict::Allowed => Judgement::Allowed(None),
        Verdict::Notable(note) => Judgement::Allowed(Some(note)),
        Verdict::Refused(why) => Judgement::Refused(why),
    })
}

/// Returns the judgement of a change that uses a missing lease, or one that the caller may not use.
///
/// Returns `None` if the caller may use the lease.
fn lease_objection(
    rows: &impl Rows,
    caller: &PeerName,
    lease: LeaseId,
) -> Result<Option<Judgement>, StateError> {
    let Some(may_use) = state::may_use_lease(rows, lease, &caller.to_string())? else {
        return Ok(Some(Judgement::Responded(Err(Error::LeaseNotFound))));
    };
    if may_use || caller.role == Role::Admin {
        return Ok(None);
    }
    Ok(Some(Judgement::Refused(foreign_lease_message(lease))))
}

/// Returns a transaction that always fails with a conflict on `key`, and so reports the key's current state.
fn certain_conflict(key: String) -> Operation {
    let never = Condition::At { key: key.clone(), version: Version::new(0) };
    let conditions = vec![Condition::Absent { key }, never];
    Operation::Commit(Transaction { conditions, writes: Vec::new() })
}

/// Describes the writes of an admin for the audit log.
fn describe(Transaction { writes, .. }: &Transaction) -> String {
    let describe = |write: &Write| match write {
        Write::Put { key, .. } => format!("write '{key}'"),
        Write::Delete { key } => format!("delete '{key}'"),
    };
    let mut described: Vec<_> = writes.iter().take(KEYS_MAX).map(describe).collect();
    if writes.len() > KEYS_MAX {
        let more = writes.len() - KEYS_MAX;
        described.push(format!("and {more} more keys"));
    }
    described.join(", ")
}

fn foreign_lease_message(lease: LeaseId) -> String {
    format!("lease {lease} {FOREIGN_LEASE}")
}
