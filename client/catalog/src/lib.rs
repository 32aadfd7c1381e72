//! The catalog: the metadata of logs, ledgers and bookies, as typed keys in the metastore.
//!
//! | key | value |
//! |---|---|
//! | `ledgers/<id>` | the ledger's metadata |
//! | `namespaces/<namespace>/<id>` | empty: lists the ledgers of a namespace |
//! | `holdings/<bookie>/<id>` | lists the ledgers that a bookie holds entries of: empty, or [what is missing](incomplete::MissingEntries) |
//! | `logs/<name>:` | the metadata of a log, whose ledgers are created and deleted with it |
//! | `leaders/<name>:` | the announcement of a log's writer, under its lease |
//! | `cursors/<log id>/<name>` | the position of a consumer of a log |
//! | `retention/<log id>` | the retention policy of a log |
//! | `requests/<request>` | the id of the ledger that this request created |
//! | `deleted/<id>` | the metadata of a deleted ledger, whose entries the bookies may delete |
//! | `collected/<bookie>` | up to which version of deletion records the bookie has deleted the entries |
//! | `bookies/<bookie>` | the [`Cookie`] of each known bookie, running or not |
//! | `directories/<bookie>/<log>` | the newest known [state](directories::DirectoryState) of a bookie's data directory |
//! | `registrations/<bookie>` | the [`Registration`] of a running bookie, under its lease |
//! | `places/<bookie>` | the last [`Registration`] of a bookie, kept after the bookie exits |
//! | `drains/<bookie>` | empty: lists the bookies whose ledgers are moved to others |
//! | `read-only/<bookie>` | empty: lists the bookies that an operator has made read-only |
//! | `access/<name>` | the [ACL](access::ClientAccess) of the clients with this name |
//! | `settings/repair` | the delay before the ledgers of a lost bookie are re-replicated |
//! | `restored/first-ledger` | the first id of a ledger created after the metastore was restored from a backup; bookies refuse the writers of all lower ones |
//!
//! Ids have 16 digits, so that keys sort as numbers do. All keys of a ledger change in one
//! transaction. The [`CatalogGuard`] says which roles may write which keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use inkfast_metastore::{
    Condition, Error as StoreError, KeyValue, LeaseId, Metastore, Scan, Transaction, Version,
};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, MetadataVersion};
use inkfast_wire::Backoff;
use prost::Message;
use uuid::Uuid;

pub use crate::proto::{Cookie, Registration};
pub use error::CatalogError;
pub use guard::CatalogGuard;

use away::AwayBookie;
use group_commit::GroupCommit;

pub mod access;
pub mod away;
mod cursors;
pub mod deletions;
pub mod directories;
mod error;
mod group_commit;
pub mod guard;
pub mod incomplete;
pub mod leaders;
pub mod logs;
pub mod processes;
#[rustfmt::skip]
mod proto;
pub mod rebuilt;
pub mod repair;
pub mod replication_status;
pub mod restored;
pub mod retention;
pub mod subscription;
#[cfg(test)]
mod test_ledger;
pub mod watch;

/// The backoff for requests to an unavailable metastore. Failover waits for these, so it stays short.
pub const METASTORE_BACKOFF: Backoff = Backoff::from_millis(100, 200);
/// The sequence of the ledgers' ids.
const LEDGER_IDS: &str = "ledgers";
const LEDGERS: &str = "ledgers/";
const LOGS: &str = "logs/";
/// Ends the name of a log in a key. Otherwise the key of one log would be a prefix of another's.
const LOG_NAME_END: &str = ":";
const REGISTRATIONS: &str = "registrations/";
const DELETED: &str = "deleted/";
/// How often a deletion begins again because the metadata changed under it.
const DELETE_TRIES_MAX: usize = 16;

/// Keeps ledgers and bookies in the metastore.
#[derive(Clone)]
pub struct Catalog {
    store: Arc<dyn Metastore>,
    group_commit: GroupCommit,
}

impl Registration {
    fn to_stored(&self) -> Vec<u8> {
        Self { is_read_only: self.read_only.is_some(), ..self.clone() }.encode_to_vec()
    }

    fn from_stored(found: &KeyValue) -> Result<Self, CatalogError> {
        let stored = Self::decode(found.value.clone()).map_err(|it| damaged(&found.key, &it))?;
        let Self { is_read_only, read_only, .. } = stored;
        let reason = || "no reason given".to_owned();
        let read_only = read_only.or_else(|| is_read_only.then(reason));
        Ok(Self { is_read_only: false, read_only, ..stored })
    }
}

impl Catalog {
    /// Makes a catalog of a metastore.
    pub fn new(store: Arc<dyn Metastore>) -> Self {
        let group_commit = GroupCommit::new(Arc::clone(&store));
        Self { store, group_commit }
    }

    /// Returns an id that was never given to a ledger.
    pub async fn next_ledger_id(&self) -> Result<LedgerId, CatalogError> {
        let block = self.store.next_sequence(LEDGER_IDS, 1).await?;
        LedgerId::new(block.start).ok_or_else(|| {
            CatalogError::Invalid("the cluster has run out of ledger ids".to_owned())
        })
    }

    /// Creates a ledger. Returns none, and creates nothing, if its request id has created one
    /// before.
    pub async fn create(
        &self,
        metadata: &LedgerMetadata,
    ) -> Result<Option<MetadataVersion>, CatalogError> {
        self.create_without(&[], metadata).await
    }

    /// Creates a ledger as [`create`](Self::create) does, although some of its bookies are down or read-only.
    ///
    /// Fails with [`CatalogError::BookieLeaving`] if one of these is being drained or was removed.
    pub async fn create_without(
        &self,
        away: &[AwayBookie],
        metadata: &LedgerMetadata,
    ) -> Result<Option<MetadataVersion>, CatalogError> {
        let transaction = away::require(with_new_ledger(Transaction::new(), metadata)?, away);
        match self.store.commit(transaction).await {
            Ok(version) => Ok(Some(metadata_version(version))),
            Err(error) => match (away::violation(&error), error) {
                (Some(violation), _) => Err(violation),
                (None, StoreError::Conflict { key, .. }) if !key.starts_with(LEDGERS) => Ok(None),
                (None, error) => Err(error.into()),
            },
        }
    }

    /// Returns the ledger that a request id has created.
    pub async fn created_by(&self, request: Uuid) -> Result<Option<LedgerId>, CatalogError> {
        self.id_at(&request_key(request)).await
    }

    /// Returns the ledger id that is stored under a key.
    async fn id_at(&self, key: &str) -> Result<Option<LedgerId>, CatalogError> {
        let Some(found) = self.store.get(key).await? else { return Ok(None) };
        let id = found.value.as_ref().try_into().ok().map(u64::from_le_bytes);
        id.and_then(LedgerId::new)
            .map(Some)
            .ok_or_else(|| CatalogError::Invalid(format!("metastore key {} is corrupt", found.key)))
    }

    /// Returns a ledger's metadata.
    pub async fn ledger(&self, id: LedgerId) -> Result<VersionedLedger, CatalogError> {
        match self.store.get(&ledger_key(id)).await? {
            Some(found) => decode(&found),
            None => Err(self.missing(id).await?),
        }
    }

    /// Returns the error for a ledger without metadata: it was deleted, or never existed.
    async fn missing(&self, id: LedgerId) -> Result<CatalogError, CatalogError> {
        let was_there = self.store.get(&deleted_key(id)).await?.is_some();
        Ok(if was_there {
            CatalogError::LedgerDeleted(id)
        } else {
            CatalogError::LedgerNotFound(id)
        })
    }

    /// Replaces a ledger's metadata if it still has `version`, the version that the caller's
    /// decision is based on. `known` is the newest metadata that the caller has read; a success
    /// updates it.
    ///
    /// Replacements at the same moment share transactions, so thousands of ledgers may change at
    /// once. An error means that this replacement can never succeed.
    ///
    /// The replicas on the `incomplete` bookies are marked in the same transaction.
    pub async fn replace_and_mark(
        &self,
        known: &mut VersionedLedger,
        version: MetadataVersion,
        metadata: LedgerMetadata,
        incomplete: &BTreeSet<BookieId>,
    ) -> Result<CasOutcome, CatalogError> {
        if known.version != version {
            return Ok(CasOutcome::Lost);
        }
        let id = metadata.ledger;
        let before = known.value.bookies();
        let after = metadata.bookies();
        let expected = Version::new(version.0);
        let mut transaction =
            Transaction::new().replace(ledger_key(id), expected, metadata.encode()?);
        transaction = incomplete::mark_incomplete(transaction, &metadata, incomplete);
        for bookie in after.difference(&before).filter(|added| !incomplete.contains(added)) {
            transaction = transaction.put(holding_key(*bookie, id), Vec::new());
        }
        for bookie in before.difference(&after) {
            transaction = transaction.delete(holding_key(*bookie, id));
        }
        let committed = self.group_commit.commit(transaction).await;
        let outcome = cas_outcome(committed, format_args!("ledger {id}"))?;
        if let CasOutcome::Won(version) = outcome {
            *known = VersionedLedger { version, value: metadata };
        }
        Ok(outcome)
    }

    /// Deletes a ledger, and records that it was deleted.
    pub async fn delete(&self, id: LedgerId) -> Result<(), CatalogError> {
        for _ in 0..DELETE_TRIES_MAX {
            let VersionedLedger { version, value: metadata } = self.ledger(id).await?;
            if let Some(log) = &metadata.log {
                return Err(CatalogError::Invalid(format!(
                    "ledger {id} belongs to log {log}: trim or delete the log instead"
                )));
            }
            let transaction = without_ledger(Transaction::new(), version, &metadata)?;
            match self.store.commit(transaction).await {
                Ok(_) => return Ok(()),
                Err(StoreError::Conflict { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(CatalogError::Invalid(format!(
            "ledger {id} was not deleted: its metadata keeps changing; try again"
        )))
    }

    /// Returns a page of the ledgers after `after`, in the order of their ids: those of one
    /// namespace, or all. An empty page is the end.
    pub async fn ledgers(
        &self,
        namespace: Option<&str>,
        after: Option<LedgerId>,
    ) -> Result<Vec<LedgerMetadata>, CatalogError> {
        let prefix = namespace.map_or_else(|| LEDGERS.to_owned(), namespace_prefix);
        let after = after.map(|id| format!("{prefix}{:016}", id.get()));
        let mut ledgers = Vec::new();
        // A page of a namespace may be empty because its ledgers were deleted meanwhile.
        let mut scan = Scan { after, ..Scan::new(prefix.clone()) };
        while ledgers.is_empty() {
            let page = self.store.scan(scan.clone()).await?;
            for found in &page.entries {
                if namespace.is_none() {
                    ledgers.push(decode(found)?.value);
                    continue;
                }
                match self.ledger(id_in(&found.key)?).await {
                    Ok(found) => ledgers.push(found.value),
                    Err(CatalogError::LedgerNotFound(_) | CatalogError::LedgerDeleted(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            if !page.more {
                break;
            }
            scan.after = page.entries.last().map(|found| found.key.clone());
        }
        Ok(ledgers)
    }

    /// Stores the cookie of a bookie that was just formatted.
    pub async fn add_cookie(&self, bookie: BookieId, cookie: &Cookie) -> Result<(), CatalogError> {
        let transaction = Transaction::new().put(cookie_key(bookie), cookie.encode_to_vec());
        self.store.commit(transaction).await?;
        Ok(())
    }

    /// Returns the cookie of a bookie; none if no such bookie was ever formatted.
    pub async fn cookie(&self, bookie: BookieId) -> Result<Option<Cookie>, CatalogError> {
        let Some(found) = self.store.get(&cookie_key(bookie)).await? else { return Ok(None) };
        Cookie::decode(found.value).map(Some).map_err(|error| damaged(&found.key, &error))
    }

    /// Registers a running bookie. The registration ends with the lease.
    pub async fn register(
        &self,
        bookie: BookieId,
        registration: &Registration,
        lease: LeaseId,
    ) -> Result<(), CatalogError> {
        let key = registration_key(bookie);
        let transaction = Transaction::new().put_leased(key, registration.to_stored(), lease);
        self.store.commit(transaction).await?;
        Ok(())
    }

    /// Returns the registration of a bookie; none if it does not run.
    pub async fn registration(
        &self,
        bookie: BookieId,
    ) -> Result<Option<Registration>, CatalogError> {
        let Some(found) = self.store.get(&registration_key(bookie)).await? else {
            return Ok(None);
        };
        Registration::from_stored(&found).map(Some)
    }

    /// Returns the registrations of all running bookies. Of several at the same addresses only the latest
    /// one counts: the others are of bookies that have lost their directories.
    pub async fn registrations(&self) -> Result<Vec<(BookieId, Registration)>, CatalogError> {
        let (all, _) = self.registrations_at().await?;
        let by_address = all.into_iter().map(|(id, found)| (found.addresses.clone(), (id, found)));
        // A later one replaces an earlier one.
        Ok(by_address.collect::<BTreeMap<_, _>>().into_values().collect())
    }

    /// Returns all registrations, the latest last, and the revision to watch them from.
    async fn registrations_at(
        &self,
    ) -> Result<(Vec<(BookieId, Registration)>, Version), CatalogError> {
        let (mut found, revision) = self.all_under(REGISTRATIONS).await?;
        found.sort_by_key(|found| found.version);
        let parse = |found: &KeyValue| {
            Ok::<_, CatalogError>((bookie_in(&found.key)?, Registration::from_stored(found)?))
        };
        Ok((found.iter().map(parse).collect::<Result<_, _>>()?, revision))
    }

    /// Returns all keys with a prefix, and the revision to watch them from. Use it only where they are few.
    async fn all_under(&self, prefix: &str) -> Result<(Vec<KeyValue>, Version), CatalogError> {
        let mut all = Vec::new();
        let mut push = |found: &KeyValue| {
            all.push(found.clone());
            Ok(())
        };
        let revision = self.for_each_under(prefix, &mut push).await?;
        Ok((all, revision))
    }

    /// Visits all keys with a prefix, a page at a time. Returns the revision to watch them from.
    async fn for_each_under(
        &self,
        prefix: &str,
        visit: &mut (dyn FnMut(&KeyValue) -> Result<(), CatalogError> + Send),
    ) -> Result<Version, CatalogError> {
        let mut revision = None;
        let mut scan = Scan::new(prefix);
        loop {
            let page = self.store.scan(scan.clone()).await?;
            let revision = *revision.get_or_insert(page.revision);
            page.entries.iter().try_for_each(&mut *visit)?;
            if !page.more {
                return Ok(revision);
            }
            scan.after = page.entries.last().map(|found| found.key.clone());
        }
    }
}

/// Returns the outcome of a transaction that changes some metadata. An error means that it can never succeed.
fn cas_outcome(
    committed: Result<Version, StoreError>,
    changed: fmt::Arguments<'_>,
) -> Result<CasOutcome, CatalogError> {
    match committed.map_err(CatalogError::from) {
        Ok(version) => Ok(CasOutcome::Won(metadata_version(version))),
        Err(CatalogError::Metastore(StoreError::Conflict { .. })) => Ok(CasOutcome::Lost),
        Err(error) if error.is_metastore_unavailable() || error.is_lease_ended() => {
            tracing::warn!(%changed, %error, "metadata change has an unknown outcome");
            Ok(CasOutcome::Unknown)
        }
        Err(error) => Err(error),
    }
}

/// Adds the creation of a ledger to a transaction.
fn with_new_ledger(
    transaction: Transaction,
    metadata: &LedgerMetadata,
) -> Result<Transaction, CatalogError> {
    let id = metadata.ledger;
    let mut transaction = transaction
        .create(ledger_key(id), metadata.encode()?)
        .put(namespace_key(metadata), Vec::new());
    // A transaction that arrives late must not create a ledger again that was deleted meanwhile.
    transaction.conditions.push(Condition::Absent { key: deleted_key(id) });
    for bookie in metadata.bookies() {
        transaction = transaction.put(holding_key(bookie, id), Vec::new());
    }
    if let Some(request) = metadata.request {
        transaction = transaction.create(request_key(request), encode_id(id));
    }
    Ok(transaction)
}

/// Adds the deletion of a ledger to a transaction.
fn without_ledger(
    transaction: Transaction,
    version: MetadataVersion,
    metadata: &LedgerMetadata,
) -> Result<Transaction, CatalogError> {
    let id = metadata.ledger;
    let mut transaction = transaction
        .remove(ledger_key(id), Version::new(version.0))
        .delete(namespace_key(metadata))
        .put(deleted_key(id), metadata.encode()?);
    for bookie in metadata.bookies() {
        transaction = transaction.delete(holding_key(bookie, id));
    }
    if let Some(request) = metadata.request {
        transaction = transaction.delete(request_key(request));
    }
    Ok(transaction)
}

fn log_key(name: &str) -> String {
    format!("{LOGS}{name}{LOG_NAME_END}")
}

fn ledger_key(id: LedgerId) -> String {
    format!("{LEDGERS}{:016}", id.get())
}

fn namespace_prefix(namespace: &str) -> String {
    format!("namespaces/{namespace}/")
}

fn namespace_key(metadata: &LedgerMetadata) -> String {
    format!("{}{:016}", namespace_prefix(&metadata.namespace), metadata.ledger.get())
}

fn holdings_prefix(bookie: BookieId) -> String {
    format!("holdings/{bookie}/")
}

fn holding_key(bookie: BookieId, id: LedgerId) -> String {
    format!("{}{:016}", holdings_prefix(bookie), id.get())
}

fn request_key(request: Uuid) -> String {
    format!("requests/{request}")
}

fn deleted_key(id: LedgerId) -> String {
    format!("{DELETED}{:016}", id.get())
}

fn cookie_key(bookie: BookieId) -> String {
    format!("bookies/{bookie}")
}

fn registration_key(bookie: BookieId) -> String {
    format!("{REGISTRATIONS}{bookie}")
}

fn bookie_in(key: &str) -> Result<BookieId, CatalogError> {
    let id = key.rsplit('/').next().and_then(|id| Uuid::parse_str(id).ok());
    id.map(BookieId).ok_or_else(|| CatalogError::Invalid(format!("metastore key {key} is corrupt")))
}

fn id_in(key: &str) -> Result<LedgerId, CatalogError> {
    let id = key.rsplit('/').next().and_then(|id| id.parse().ok());
    id.ok_or_else(|| CatalogError::Invalid(format!("metastore key {key} is corrupt")))
}

fn encode_id(id: LedgerId) -> Vec<u8> {
    id.get().to_le_bytes().to_vec()
}

fn decode(found: &KeyValue) -> Result<VersionedLedger, CatalogError> {
    let value = LedgerMetadata::decode(&found.value)?;
    Ok(VersionedLedger { version: metadata_version(found.version), value })
}

const fn metadata_version(version: Version) -> MetadataVersion {
    MetadataVersion(version.get())
}

fn damaged(key: &str, error: &prost::DecodeError) -> CatalogError {
    CatalogError::Invalid(format!("metastore key {key} is corrupt: {error}"))
}

#[cfg(test)]
mod tests;
