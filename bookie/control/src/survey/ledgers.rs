//! What a survey keeps of each ledger, and how fast the ledgers grow.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast::{BookieId, LedgerId, LedgerMetadata, LedgerState, Replication};

use crate::ends::Size;
use crate::health::Health;

/// The ledgers of a survey.
pub type Ledgers = BTreeMap<LedgerId, Ledger>;

/// What a survey keeps of a ledger.
pub struct Ledger {
    /// The log that the ledger is a segment of.
    pub log: Option<Box<str>>,
    /// The name in its writer's certificate.
    pub owner: Box<str>,
    /// Its state.
    pub state: LedgerState,
    /// None if the ledger is not closed, and none of its bookies has reported it.
    pub size: Option<Size>,
    /// None without a size in this survey and the previous one.
    pub rate: Option<Rate>,
    /// The payload bytes that an earlier survey has found.
    pub(super) earlier_bytes: u64,
    replication: Replication,
    /// The payload bytes before the last fragment.
    length_before: u64,
    replicas: Box<[Replica]>,
}

/// Writes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rate {
    /// Records per second.
    pub records: f64,
    /// Payload bytes per second.
    pub bytes: f64,
}

struct Replica {
    bookie: BookieId,
    /// The payload bytes of the fragments that name the bookie, and have an end.
    ended_bytes: u64,
    /// Whether the bookie is in the fragment that is being written.
    is_current: bool,
}

impl Ledger {
    /// Keeps what the metadata says about a ledger. The survey adds the rate, and the size of an open ledger, later.
    pub(super) fn new(metadata: &LedgerMetadata) -> Self {
        let size = match metadata.state {
            LedgerState::Closed { length, .. } => metadata.entry_count().map(|entries| Size {
                entries,
                bytes: length,
                confirmed: entries,
            }),
            LedgerState::Open | LedgerState::InRecovery => None,
        };

        let last_fragment = metadata.last_fragment();
        let replica = |bookie| {
            let fragments_on_bookie =
                metadata.fragments.iter().filter(|fragment| fragment.ensemble.contains(&bookie));
            let ended_bytes = fragments_on_bookie
                .map(|fragment| metadata.payload_bytes(fragment))
                .fold(0, u64::saturating_add);
            Replica {
                bookie,
                ended_bytes,
                // A ledger has no size here exactly if it is not closed, so its last fragment may still grow.
                is_current: size.is_none() && last_fragment.ensemble.contains(&bookie),
            }
        };
        Self {
            log: metadata.log.as_deref().map(Box::from),
            owner: metadata.owner.as_str().into(),
            state: metadata.state,
            size,
            rate: None,
            earlier_bytes: 0,
            replication: metadata.replication,
            length_before: last_fragment.length_before,
            replicas: metadata.bookies().into_iter().map(replica).collect(),
        }
    }

    /// Returns the bookies of all fragments.
    pub fn bookies(&self) -> impl Iterator<Item = BookieId> {
        self.replicas.iter().map(|replica| replica.bookie)
    }

    /// Returns the bookies of the fragment that is being written.
    fn current_bookies(&self) -> impl Iterator<Item = BookieId> {
        self.replicas.iter().filter(|replica| replica.is_current).map(|replica| replica.bookie)
    }

    /// Returns the payload bytes, or a lower bound while no bookie reports them. So an outage does not look like
    /// the progress of a repair.
    pub fn bytes_min(&self) -> u64 {
        self.size.map_or(self.earlier_bytes, |size| size.bytes)
    }

    /// Returns about how many payload bytes a complete replica on a bookie has.
    pub fn bytes_on(&self, bookie: BookieId) -> u64 {
        let Some(replica) = self.replicas.iter().find(|it| it.bookie == bookie) else { return 0 };
        let current = if replica.is_current { self.bytes_min() } else { 0 };
        let bytes = current.saturating_sub(self.length_before).saturating_add(replica.ended_bytes);
        // Writers choose these lengths. The limit keeps sums from overflowing.
        bytes.min(1 << 44) * self.replication.write_quorum() as u64
            / self.replication.ensemble() as u64
    }
}

impl Rate {
    /// Returns the sum, unless a part is unknown.
    pub(super) fn sum(mut rates: impl Iterator<Item = Option<Self>>) -> Option<Self> {
        rates.try_fold(Self::default(), |sum, rate| {
            Some(Self { records: sum.records + rate?.records, bytes: sum.bytes + rate?.bytes })
        })
    }

    fn between(before: Size, now: Size, elapsed: Duration) -> Self {
        let per_second = |from, to: u64| to.saturating_sub(from) as f64 / elapsed.as_secs_f64();
        Self {
            records: per_second(before.confirmed, now.confirmed),
            bytes: per_second(before.bytes, now.bytes),
        }
    }
}

/// Sets the rate of each ledger, and returns that of all.
pub(super) fn set_rates(
    ledgers: &mut Ledgers,
    previous: &Ledgers,
    elapsed: Duration,
    health: &Health,
) -> Option<Rate> {
    for (id, ledger) in ledgers.iter_mut() {
        let size_before = match previous.get(id) {
            Some(earlier) => earlier.size,
            // The ledger is new, so it has grown from nothing.
            None => Some(Size::default()),
        };
        ledger.rate = size_before
            .zip(ledger.size)
            .map(|(size_before, size_now)| Rate::between(size_before, size_now, elapsed));
    }

    // One unknown rate makes the sum unknown, unless the bookies of that ledger are all down: then nobody writes to it.
    let is_up = |bookie| health.bookies.get(bookie).is_some_and(|bookie| !bookie.is_down());
    let is_summed = |ledger: &&Ledger| ledger.rate.is_some() || ledger.current_bookies().any(is_up);
    Rate::sum(ledgers.values().filter(is_summed).map(|ledger| ledger.rate))
}

#[cfg(test)]
mod tests {
    use inkfast::EntryId;
    use inkfast_protocol::WriterId;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_replica_has_its_share_of_the_fragments_that_name_its_bookie() {
        let [replaced, kept, other, spare] = [1, 2, 3, 4].map(|id| BookieId(Uuid::from_u128(id)));
        let (id, striped) = (LedgerId::new(1).unwrap(), Replication::new(3, 2, 2).unwrap());
        let mut metadata =
            LedgerMetadata::new(id, WriterId(Uuid::nil()), striped, vec![replaced, kept, other]);
        metadata.change_ensemble(EntryId::new(10), 300, vec![spare, kept, other]);
        let bytes = |ledger: &Ledger| [replaced, kept, spare].map(|bookie| ledger.bytes_on(bookie));

        let mut open = Ledger::new(&metadata);
        assert_eq!(bytes(&open), [200, 200, 0]);
        open.earlier_bytes = 600;
        assert_eq!(bytes(&open), [200, 400, 200], "no bookie reports the size");
        open.size = Some(Size { entries: 30, bytes: 900, confirmed: 29 });
        assert_eq!(bytes(&open), [200, 600, 400]);
        metadata.state = LedgerState::Closed { last: Some(EntryId::new(29)), length: 900 };
        assert_eq!(bytes(&Ledger::new(&metadata)), [200, 600, 400]);
    }
}
