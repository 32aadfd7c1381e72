//! Determines the sizes of many open ledgers, with a few requests to each bookie.

use std::collections::{BTreeMap, HashMap};

use futures::future::join_all;
use inkfast_protocol::messages::{ENDS_MAX, GetEnds, LedgerEnd};
use inkfast_protocol::writer::ByPlace;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Places};

use crate::bookies::Connections;

/// The number of confirmed entries and their total size, by ledger.
pub(crate) type Sizes = HashMap<LedgerId, (u64, u64)>;

/// Returns the sizes of those ledgers that are not closed and are idle: enough bookies have responded, and none has
/// an entry that is not known to be confirmed.
pub(crate) async fn idle_sizes<'a>(
    connections: &Connections,
    ledgers: impl Iterator<Item = &'a LedgerMetadata>,
) -> Sizes {
    let mut open: Vec<_> = ledgers.filter(|ledger| ledger.entry_count().is_none()).collect();
    // The order of the bookies' indexes, and mostly of their journals.
    open.sort_by_cached_key(|ledger| ledger.ledger);
    let mut by_bookie = BTreeMap::<_, Vec<_>>::new();
    for ledger in &open {
        for bookie in &ledger.last_fragment().ensemble {
            by_bookie.entry(*bookie).or_default().push(ledger.ledger.get());
        }
    }
    let asked: Vec<_> =
        by_bookie.iter().map(|(bookie, ledgers)| ends_on(connections, *bookie, ledgers)).collect();
    let mut responses: Vec<_> = by_bookie.keys().zip(join_all(asked).await).collect();
    responses.iter_mut().for_each(|(_, ends)| ends.sort_unstable_by_key(|end| end.ledger));
    let size = |ledger: &LedgerMetadata| {
        let (fragment, id) = (ledger.last_fragment(), ledger.ledger.get());
        let end_on = |bookie: &BookieId| {
            let (_, ends) = &responses[responses.binary_search_by_key(&bookie, |it| it.0).ok()?];
            ends.get(ends.binary_search_by_key(&id, |end| end.ledger).ok()?)
        };
        let ends: ByPlace<_> = fragment.ensemble.iter().map(end_on).collect();
        let longest = ends.iter().flatten().max_by_key(|end| (end.stored, end.length))?;
        let is_idle = longest.stored >= fragment.first.get()
            && ends.iter().flatten().any(|end| end.confirmed == longest.stored);
        let places: Places = (0..ends.len()).filter(|place| ends[*place].is_some()).collect();
        let is_covered = ledger.replication.is_fenced_by(places);
        (is_idle && is_covered).then_some((ledger.ledger, (longest.stored, longest.length?)))
    };
    open.into_iter().filter_map(size).collect()
}

/// Returns what a bookie knows of some ledgers. A bookie of an earlier release tells nothing.
async fn ends_on(connections: &Connections, bookie: BookieId, ledgers: &[u64]) -> Vec<LedgerEnd> {
    let mut ends = Vec::new();
    for ledgers in ledgers.chunks(ENDS_MAX) {
        let Ok(found) = connections.ends(bookie, &GetEnds { ledgers: ledgers.to_vec() }).await
        else {
            break;
        };
        ends.extend(found.ends);
    }
    ends
}
