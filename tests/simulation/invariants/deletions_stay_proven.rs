//! The metastore can prove every deletion, however old it is, and claims none that has not happened.

use inkfast::ledger::LedgerId;
use inkfast_catalog::Catalog;

/// Panics unless exactly the `deleted` ones among all ids up to the highest of them are recorded as deleted.
pub(crate) async fn check(catalog: &Catalog, deleted: &[LedgerId]) {
    let highest = deleted.iter().max().expect("nothing was deleted").get();
    let ids = Vec::from_iter((0..=highest + 10).filter_map(LedgerId::new));
    let found = catalog.deletions_among(&ids).await.unwrap();
    let mut proven = Vec::from_iter(found.iter().map(|deletion| deletion.ledger));
    proven.sort_unstable();
    assert_eq!(proven, deleted);
}
