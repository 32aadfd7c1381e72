//! Determines the sizes of many open ledgers, with a few requests to each bookie.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use inkfast::internal::Connections;
use inkfast_protocol::messages::{ENDS_MAX, GetEnds, LedgerEnd};
use inkfast_protocol::writer::ByPlace;
use inkfast_protocol::{BookieId, LedgerMetadata, Places, Replication};
use parking_lot::Mutex;

/// The number of confirmed entries of a ledger, and their total size.
pub(crate) type Size = (u64, u64);

/// Asks bookies for the sizes of idle ledgers.
pub(crate) struct IdleSizes<'a> {
    connections: &'a Connections,
    /// The bookies that are not asked again: they are down, or of an earlier release.
    failed: Mutex<BTreeSet<BookieId>>,
}

impl<'a> IdleSizes<'a> {
    pub(crate) fn new(connections: &'a Connections) -> Self {
        Self { connections, failed: Mutex::default() }
    }

    /// Returns the size of each ledger that is not closed and is idle: enough bookies have responded, and none has an
    /// entry that is not known to be confirmed.
    pub(crate) async fn of(&self, ledgers: &[LedgerMetadata]) -> Vec<Option<Size>> {
        let mut sizes = vec![None; ledgers.len()];
        // The other bookies are asked only if the fewest do not settle it.
        for places in [fewest_places, all_places] {
            let open = ledgers.iter().zip(&mut sizes);
            let open =
                open.filter(|(ledger, size)| size.is_none() && ledger.entry_count().is_none());
            let (open, sizes): (Vec<_>, Vec<_>) = open.unzip();
            sizes.into_iter().zip(self.ask(&open, places).await).for_each(|(to, size)| *to = size);
        }
        sizes
    }

    async fn ask(
        &self,
        ledgers: &[&LedgerMetadata],
        places: fn(Replication) -> Places,
    ) -> Vec<Option<Size>> {
        let mut by_bookie = BTreeMap::<_, Vec<_>>::new();
        for ledger in ledgers {
            for place in places(ledger.replication).iter() {
                let bookie = ledger.last_fragment().ensemble[place];
                by_bookie.entry(bookie).or_default().push(ledger.ledger.get());
            }
        }
        let asked: Vec<_> = by_bookie.iter().map(|(bookie, ids)| self.ends(*bookie, ids)).collect();
        let responses: BTreeMap<_, _> = by_bookie.keys().zip(join_all(asked).await).collect();
        let size = |ledger: &&LedgerMetadata| {
            let (fragment, id) = (ledger.last_fragment(), ledger.ledger.get());
            let end_on = |bookie: &BookieId| {
                let ends = responses.get(bookie)?;
                ends.get(ends.binary_search_by_key(&id, |end| end.ledger).ok()?)
            };
            let ends: ByPlace<_> = fragment.ensemble.iter().map(end_on).collect();
            let longest = ends.iter().flatten().max_by_key(|end| (end.stored, end.length))?;
            let is_idle = longest.stored >= fragment.first.get()
                && ends.iter().flatten().any(|end| end.confirmed == longest.stored);
            let places: Places = (0..ends.len()).filter(|place| ends[*place].is_some()).collect();
            let is_covered = ledger.replication.is_fenced_by(places);
            (is_idle && is_covered).then_some((longest.stored, longest.length?))
        };
        ledgers.iter().map(size).collect()
    }

    /// Returns what a bookie knows of some ledgers, in the order of their ids.
    async fn ends(&self, bookie: BookieId, ledgers: &[u64]) -> Vec<LedgerEnd> {
        let mut ends = Vec::new();
        for ledgers in ledgers.chunks(ENDS_MAX) {
            if self.failed.lock().contains(&bookie) {
                break;
            }
            match self.connections.ends(bookie, &GetEnds { ledgers: ledgers.to_vec() }).await {
                Ok(found) => ends.extend(found.ends),
                Err(_) => drop(self.failed.lock().insert(bookie)),
            }
        }
        ends.sort_unstable_by_key(|end| end.ledger);
        ends
    }
}

fn all_places(replication: Replication) -> Places {
    (0..replication.ensemble()).collect()
}

/// Returns the first places of an ensemble that have a member of every ack quorum among them.
fn fewest_places(replication: Replication) -> Places {
    let mut first = (1..replication.ensemble()).map(|count| (0..count).collect());
    first
        .find(|places| replication.is_fenced_by(*places))
        .unwrap_or_else(|| all_places(replication))
}
