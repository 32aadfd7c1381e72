//! Divides a short read among the replicas.

use std::ops::RangeInclusive;

use smallvec::SmallVec;

use crate::messages::ShortRead;
use crate::policy::Ranking;
use crate::{BookieId, EntryId, LedgerMetadata, Stripes};

/// Returns few requests that together return each of some entries once. Returns `None` if the entries are in several
/// fragments, or the ledger has lost any.
///
/// `turn` selects among equally good bookies of a ledger that is not striped. With a fixed one, concurrent reads share
/// their packets, and only one page cache needs the entries.
pub fn plan_short_read(
    metadata: &LedgerMetadata,
    entries: RangeInclusive<EntryId>,
    ranking: &Ranking,
    turn: u64,
) -> Option<SmallVec<(BookieId, ShortRead), 2>> {
    let (first, last) = entries.into_inner();
    let fragment = metadata.fragment_of(last);
    if first < fragment.first || !metadata.lost_entries().is_empty() {
        return None;
    }

    let replication = metadata.replication;
    let period = Stripes::of_place(replication, 0).period();
    let mut requests = SmallVec::new();
    let mut requested_mask = 0;
    for entry in (first.get()..=last.get()).take(usize::try_from(period).ok()?) {
        if requested_mask >> (entry % period) & 1 == 1 {
            continue;
        }
        // The later a place is in the write set, the more of the following entries it has.
        let write_set = replication.write_set(if period == 1 { turn } else { entry });
        let (_, place) = write_set.enumerate().min_by_key(|(index, place)| {
            (ranking.rank(fragment.ensemble[*place]), usize::MAX - index)
        })?;
        let mask = Stripes::of_place(replication, place).mask() & !requested_mask;
        requested_mask |= mask;
        let stripes = Stripes::new(period, mask)?;
        let request =
            ShortRead { ledger: metadata.into(), first: EntryId::new(entry), last, stripes };
        requests.push((fragment.ensemble[place], request));
    }
    Some(requests)
}
