//! Bookies that are down or read-only, but may still be in the ensemble of a new ledger: a ledger can start
//! without some of its bookies.

use std::collections::BTreeSet;

use inkfast_metastore::{Transaction, Version};
use inkfast_protocol::BookieId;

use crate::bookies::of_bookie;
use crate::store::at;
use crate::{Catalog, CatalogError, Cookie, Key, Kind, Registration};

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

impl Catalog {
    /// Returns the bookies that are down or read-only and expected back. The running ones are first, then those that
    /// were formatted last: the others are more likely to be permanently lost.
    ///
    /// Bookies do not come back that are drained, that an operator has made read-only, or whose name a
    /// running bookie has now. `running` are the registrations of all running bookies.
    pub async fn unwritable_bookies(
        &self,
        running: &[(BookieId, Registration)],
    ) -> Result<Vec<UnwritableBookie>, CatalogError> {
        let cookies = self.cookies().await?;
        let mut leaving = self.drained_bookies().await?;
        leaving.extend(self.read_only_bookies().await?);
        let registration =
            |bookie| running.iter().find(|(id, _)| *id == bookie).map(|(_, found)| found);
        let names = cookies.iter().filter(|(bookie, ..)| registration(*bookie).is_some());
        let names: Vec<_> = names.map(|(.., cookie)| cookie.name.as_str()).collect();
        let distinct: BTreeSet<_> = names.iter().copied().collect();
        // Bookies may also share one certificate. Then its name says nothing about a single one.
        let is_succeeded = |name: &str| distinct.len() == names.len() && distinct.contains(name);
        let mut unwritable = Vec::new();
        for (bookie, version, cookie) in &cookies {
            let is_unwritable = match registration(*bookie) {
                Some(found) => found.read_only.is_some(),
                None => !is_succeeded(&cookie.name),
            };
            if is_unwritable && !leaving.contains(bookie) {
                let is_running = registration(*bookie).is_some();
                let found = UnwritableBookie { bookie: *bookie, is_running, cookie: *version };
                unwritable.push((!is_running, u64::MAX - cookie.formatted_at_ms, found));
            }
        }
        unwritable.sort_by_key(|(is_stopped, age, _)| (*is_stopped, *age));
        Ok(unwritable.into_iter().map(|(.., found)| found).collect())
    }

    /// Returns the cookies of all bookies, with their versions.
    async fn cookies(&self) -> Result<Vec<(BookieId, Version, Cookie)>, CatalogError> {
        let (all, _) = self.all_under(Kind::Cookie.prefix()).await?;
        let cookie =
            |found| of_bookie(found).map(|(bookie, cookie)| (bookie, found.version, cookie));
        all.iter().map(cookie).collect()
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
    for UnwritableBookie { bookie, cookie, .. } in unwritable {
        let exists = at(Key::Cookie(*bookie), Some(*cookie));
        transaction.conditions.extend([exists, at(Key::Drain(*bookie), None)]);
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

    async fn unwritable(catalog: &Catalog, running: &[(BookieId, Registration)]) -> Vec<BookieId> {
        let unwritable = catalog.unwritable_bookies(running).await.unwrap();
        unwritable.iter().map(|unwritable| unwritable.bookie).collect()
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
        let unwritable = catalog.unwritable_bookies(&running([0, 1])).await.unwrap();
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
