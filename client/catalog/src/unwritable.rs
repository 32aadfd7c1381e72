//! Bookies that are down or read-only, but may still be in the ensemble of a new ledger: a ledger can start
//! without some of its bookies.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use inkfast_metastore::{Transaction, Version};
use inkfast_protocol::BookieId;

use crate::roster::{Roster, RosterEntry};
use crate::store::at;
use crate::{CatalogError, Key};

/// A bookie that is down or read-only, and is expected to become writable again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnwritableBookie {
    /// The bookie.
    pub bookie: BookieId,
    /// Whether it runs, and is only read-only. It can be fenced then.
    pub is_running: bool,
    /// The version of its cookie, which is written only once.
    pub cookie: Version,
}

impl Roster {
    /// Returns the bookies that are down or read-only and expected back. The running ones are first, then those that
    /// were formatted last: the others are more likely to be permanently lost.
    ///
    /// A bookie is not expected back if an operator has withdrawn it, or if a running bookie has its address or its
    /// name now.
    pub fn unwritable(&self) -> Vec<UnwritableBookie> {
        let running = self.bookies.values().filter(|entry| entry.is_running);
        let running_names: Vec<_> = running.map(|entry| entry.cookie.name.as_str()).collect();
        let distinct_names: BTreeSet<_> = running_names.iter().copied().collect();
        // If running bookies share a certificate, its name does not identify a successor.
        let are_names_unique = distinct_names.len() == running_names.len();
        let has_successor = |name: &str| are_names_unique && distinct_names.contains(name);

        let mut expected_back = Vec::new();
        for (bookie, entry) in &self.bookies {
            let is_temporary = if entry.is_running {
                entry.registration.read_only.is_some()
            } else {
                !entry.is_replaced && !has_successor(&entry.cookie.name)
            };
            if is_temporary && !entry.is_withdrawn() {
                expected_back.push((bookie, entry));
            }
        }
        expected_back
            .sort_by_key(|(_, entry)| Reverse((entry.is_running, entry.cookie.formatted_at_ms)));

        let describe = |(bookie, entry): (&BookieId, &RosterEntry)| UnwritableBookie {
            bookie: *bookie,
            is_running: entry.is_running,
            cookie: Version::new(entry.cookie_version),
        };
        expected_back.into_iter().map(describe).collect()
    }
}

/// Requires that the bookies still exist and are not drained. Otherwise a ledger could name a bookie that
/// was removed meanwhile, and no repair would replace it.
///
/// These must be the last conditions: a [conflict](explain) on one of them then means that all others hold.
pub(crate) fn require(
    mut transaction: Transaction,
    unwritable: &[UnwritableBookie],
) -> Transaction {
    for UnwritableBookie { bookie, cookie: cookie_version, .. } in unwritable {
        let exists = at(Key::Cookie(*bookie), Some(*cookie_version));
        let is_not_drained = at(Key::Drain(*bookie), None);
        transaction.conditions.extend([exists, is_not_drained]);
    }
    transaction
}

/// Replaces a conflict that is due to [`require`] by its own error.
pub(crate) fn explain(error: CatalogError) -> CatalogError {
    match error.conflict() {
        Some(Key::Cookie(bookie) | Key::Drain(bookie)) => CatalogError::BookieLeaving(bookie),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;
    use uuid::Uuid;

    use super::*;
    use crate::test_ledger::open_ledger;
    use crate::{Catalog, Cookie, Registration};

    const fn id(number: u128) -> BookieId {
        BookieId(Uuid::from_u128(number))
    }

    async fn catalog_with(names: &[&str]) -> Catalog {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        for (number, name) in (0..).zip(names) {
            let formatted_at_ms = u64::try_from(number).unwrap();
            let cookie = Cookie { name: (*name).to_owned(), formatted_at_ms };
            catalog.add_cookie(id(number), &cookie).await.unwrap();
        }
        catalog
    }

    async fn expected(
        catalog: &Catalog,
        running: &[(BookieId, Registration)],
    ) -> Vec<UnwritableBookie> {
        let start = |bookie, entry: &mut RosterEntry| {
            if let Some((_, registration)) = running.iter().find(|(id, _)| *id == bookie) {
                entry.is_running = true;
                entry.registration = registration.clone();
            }
        };
        catalog.roster().await.unwrap().with(start).unwritable()
    }

    async fn unwritable(catalog: &Catalog, running: &[(BookieId, Registration)]) -> Vec<BookieId> {
        expected(catalog, running).await.iter().map(|it| it.bookie).collect()
    }

    fn running(bookies: impl IntoIterator<Item = u128>) -> Vec<(BookieId, Registration)> {
        bookies.into_iter().map(|number| (id(number), Registration::default())).collect()
    }

    #[tokio::test]
    async fn only_bookies_that_may_return_are_away() {
        let catalog = catalog_with(&["a", "b", "c", "d", "e", "a"]).await;
        let mut running = running([0, 1]);
        // The last bookie has the name of the first one, which runs.
        assert_eq!(unwritable(&catalog, &running).await, [id(4), id(3), id(2)]);
        running[1].1.read_only = Some("its disk is full".to_owned());
        assert_eq!(unwritable(&catalog, &running).await, [id(1), id(4), id(3), id(2)]);
        catalog.set_drained(id(4), true).await.unwrap();
        catalog.set_read_only(id(1), true).await.unwrap();
        assert_eq!(unwritable(&catalog, &running).await, [id(3), id(2)]);
    }

    #[tokio::test]
    async fn the_name_of_a_shared_certificate_excludes_no_bookie() {
        let catalog = catalog_with(&["bookie", "bookie", "bookie"]).await;
        assert_eq!(unwritable(&catalog, &running([0, 1])).await, [id(2)]);
    }

    #[tokio::test]
    async fn no_ledger_is_created_on_a_bookie_that_is_drained_or_removed() {
        let catalog = catalog_with(&["a", "b", "c"]).await;
        let unwritable = expected(&catalog, &running([0, 1])).await;
        let create = async || {
            let metadata = open_ledger(catalog.next_ledger_id().await.unwrap());
            catalog.create_without(&unwritable, &metadata).await
        };
        assert!(matches!(create().await, Ok(Some(_))));
        catalog.set_drained(id(2), true).await.unwrap();
        assert!(matches!(create().await, Err(CatalogError::BookieLeaving(_))));
        catalog.remove_bookie(id(2)).await.unwrap();
        assert!(matches!(create().await, Err(CatalogError::BookieLeaving(_))));
    }
}
