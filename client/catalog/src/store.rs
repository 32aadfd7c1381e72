//! Typed reads and commits, on which the rest of the catalog is built.

use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use inkfast_metastore::{Condition, KeyValue, Page, Scan, Transaction, Version};
use inkfast_protocol::log::VersionedLog;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, LedgerId, MetadataVersion};

use crate::value::Value;
use crate::{Catalog, CatalogError, Key};

/// A stream that reads the metastore a page at a time. Keys that are written meanwhile may be missed.
pub type ScanStream<T> = BoxStream<'static, Result<T, CatalogError>>;

impl Catalog {
    /// Returns the value of a key; none if it does not exist.
    pub(crate) async fn get<V: Value>(&self, key: Key) -> Result<Option<V>, CatalogError> {
        Ok(self.get_versioned(key).await?.map(|(_, value)| value))
    }

    /// Returns the version and the value of a key; none if it does not exist.
    pub(crate) async fn get_versioned<V: Value>(
        &self,
        key: Key,
    ) -> Result<Option<(Version, V)>, CatalogError> {
        let Some(found) = self.store.get(&key.to_string()).await? else { return Ok(None) };
        Ok(Some((found.version, V::of(&found)?)))
    }

    /// Returns a key that is no prefix of another, and the revision to watch it from. The version of the key would
    /// not do: the metastore can watch only from recent revisions.
    pub(crate) async fn get_at(
        &self,
        key: Key,
    ) -> Result<(Option<KeyValue>, Version), CatalogError> {
        let mut page = self.store.scan(Scan { limit: 1, ..Scan::new(key) }).await?;
        Ok((page.entries.pop(), page.revision))
    }

    /// Returns the page of the keys with a prefix that follows a key. An empty page is the end.
    pub(crate) async fn page(
        &self,
        prefix: impl Into<String>,
        after: Option<Key>,
    ) -> Result<Page, CatalogError> {
        Ok(self.store.scan(Scan { after: after.map(Into::into), ..Scan::new(prefix) }).await?)
    }

    /// Returns all pages of the keys with a prefix: at least one.
    pub(crate) fn pages(&self, prefix: impl Into<String>) -> ScanStream<Page> {
        // The stream's state holds the scan for the next page, or `None` after the last page.
        let read_page = move |(catalog, scan): (Self, Option<Scan>)| async move {
            let Some(scan) = scan else { return Ok(None) };
            let page = catalog.store.scan(scan.clone()).await?;
            let next = next_scan(scan, &page);
            Ok(Some((page, (catalog, next))))
        };
        stream::try_unfold((self.clone(), Some(Scan::new(prefix))), read_page).boxed()
    }

    /// Returns all keys with a prefix, in byte order.
    pub(crate) fn entries(&self, prefix: impl Into<String>) -> ScanStream<KeyValue> {
        self.pages(prefix).map_ok(|page| stream::iter(page.entries).map(Ok)).try_flatten().boxed()
    }

    /// Visits all keys with a prefix. Returns the revision of the first page: a watch from there misses no change that
    /// was made during the scan.
    pub(crate) async fn for_each_under(
        &self,
        prefix: &str,
        visit: &mut (dyn FnMut(&KeyValue) -> Result<(), CatalogError> + Send),
    ) -> Result<Version, CatalogError> {
        let mut pages = self.pages(prefix);
        let mut first_revision = None;
        while let Some(page) = pages.try_next().await? {
            first_revision.get_or_insert(page.revision);
            for stored in &page.entries {
                visit(stored)?;
            }
        }
        Ok(first_revision.expect("a scan has a page"))
    }

    /// Returns all keys with a prefix, and the revision to watch them from. Use it only where they are few.
    pub(crate) async fn all_under(
        &self,
        prefix: &str,
    ) -> Result<(Vec<KeyValue>, Version), CatalogError> {
        let mut keys = Vec::new();
        let mut push = |stored: &KeyValue| {
            keys.push(stored.clone());
            Ok(())
        };
        let revision = self.for_each_under(prefix, &mut push).await?;
        Ok((keys, revision))
    }

    /// Commits a transaction, and returns the new version of its keys.
    pub(crate) async fn commit(&self, transaction: Transaction) -> Result<Version, CatalogError> {
        Ok(self.store.commit(transaction).await?)
    }
}

/// Returns the scan for the next page; none after the last.
pub(crate) fn next_scan(scan: Scan, page: &Page) -> Option<Scan> {
    if !page.more {
        return None;
    }
    let last = page.entries.last()?;
    Some(Scan { after: Some(last.key.clone()), ..scan })
}

/// Returns the condition that a key has this version, or does not exist.
pub(crate) fn at(key: Key, version: Option<Version>) -> Condition {
    match version {
        Some(version) => Condition::At { key: key.into(), version },
        None => Condition::Absent { key: key.into() },
    }
}

/// Returns the condition that a log is as it was read.
pub(crate) fn unchanged(name: &str, log: &VersionedLog) -> Condition {
    at(Key::Log(name.to_owned()), Some(store_version(log.version)))
}

/// Returns a transaction with these conditions, and no writes yet.
pub(crate) fn provided(conditions: impl IntoIterator<Item = Condition>) -> Transaction {
    Transaction { conditions: conditions.into_iter().collect(), writes: Vec::new() }
}

/// Returns none instead of a conflict.
pub(crate) fn unless_conflict<T>(
    outcome: Result<T, impl Into<CatalogError>>,
) -> Result<Option<T>, CatalogError> {
    match outcome.map_err(Into::into) {
        Err(CatalogError::Conflict { .. }) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Separates the failure of a premise, an extra condition that a caller has added to a transaction, from other results.
///
/// A conflict on the premise's key is the outer error, which `?` passes on. Every other result, even an error, is
/// returned unchanged inside `Ok`, for `cas_outcome` to classify.
pub(crate) fn unless_premise_failed(
    committed: Result<Version, CatalogError>,
    premise: Option<&Condition>,
) -> Result<Result<Version, CatalogError>, CatalogError> {
    match committed {
        Err(CatalogError::Conflict { key, found }) if premise.map(Condition::key) == Some(&key) => {
            Err(CatalogError::Conflict { key, found })
        }
        committed => Ok(committed),
    }
}

/// Classifies the result of a compare-and-set of the key `changed`. It has won if it was committed, and lost if a
/// condition has failed. If the outcome is unknown, it may have been committed. An error means that it cannot succeed.
pub(crate) fn cas_outcome(
    committed: Result<Version, CatalogError>,
    changed: &Key,
) -> Result<CasOutcome, CatalogError> {
    match committed {
        Ok(version) => Ok(CasOutcome::Won(metadata_version(version))),
        Err(CatalogError::Conflict { .. }) => Ok(CasOutcome::Lost),
        Err(error) if error.is_metastore_unavailable() || error.is_lease_lost() => {
            tracing::warn!(%changed, %error, "metadata change has an unknown outcome");
            Ok(CasOutcome::Unknown)
        }
        Err(error) => Err(error),
    }
}

/// Returns the ledger in a key.
pub(crate) fn ledger_in(key: &str) -> Result<LedgerId, CatalogError> {
    let ledger = Key::parse(key).and_then(|key| key.ledger());
    ledger.ok_or_else(|| CatalogError::corrupt(key, "expected the key of a ledger"))
}

/// Returns the bookie in a key.
pub(crate) fn bookie_in(key: &str) -> Result<BookieId, CatalogError> {
    let bookie = Key::parse(key).and_then(|key| key.bookie());
    bookie.ok_or_else(|| CatalogError::corrupt(key, "expected the key of a bookie"))
}

pub(crate) const fn metadata_version(version: Version) -> MetadataVersion {
    MetadataVersion(version.get())
}

pub(crate) const fn store_version(version: MetadataVersion) -> Version {
    Version::new(version.0)
}
