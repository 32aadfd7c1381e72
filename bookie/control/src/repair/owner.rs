//! Divides the ledgers among the running bookies, without a coordinator.

use std::collections::BTreeSet;

use inkfast_protocol::{BookieId, LedgerId};
use siphasher::sip::SipHasher13;

/// Returns the bookie that repairs a ledger. This is rendezvous hashing: few ledgers change their
/// owner when a bookie starts or stops.
pub(crate) fn owner(ledger: LedgerId, running: &BTreeSet<BookieId>) -> Option<BookieId> {
    running.iter().copied().max_by_key(|bookie| weight(*bookie, ledger))
}

/// Hashes a bookie and a ledger.
///
/// Never change this function: two bookies that disagree on it can each leave a ledger to the other.
fn weight(bookie: BookieId, ledger: LedgerId) -> u64 {
    SipHasher13::new().hash(&[&bookie.0.as_bytes()[..], &ledger.get().to_le_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use uuid::Uuid;

    use super::*;

    const RANDOM_ID: u128 = 0x3f2b_8c1e_7a54_4d09_b6e3_91c4_05fa_d872;

    fn bookie(id: u128) -> BookieId {
        BookieId(Uuid::from_u128(id))
    }

    fn ledger(id: u64) -> LedgerId {
        LedgerId::new(id).unwrap()
    }

    #[test]
    fn owners_are_the_same_as_in_earlier_releases() {
        assert_eq!(weight(bookie(1), ledger(0)), 0x877a_336b_36bd_d010);
        assert_eq!(weight(bookie(RANDOM_ID), ledger(42)), 0x308c_ea37_61c6_224e);
        let running = [1, 2, 3].map(bookie).into();
        let owners = [0, 1, 2, 3, 4, 5, 6, 7].map(|id| owner(ledger(id), &running).unwrap());
        assert_eq!(owners, [3, 3, 1, 3, 1, 1, 3, 2].map(bookie));
    }

    #[test]
    fn ledgers_are_distributed_evenly() {
        const SHARE: u64 = 2000;
        // Bookie ids that differ in their low half, in their high half, and in both.
        for step in [1, 1 << 64, RANDOM_ID] {
            for (count, stride) in [(2, 1), (3, 1), (5, 1024), (12, 3)] {
                let running = (1..=count).map(|n| bookie(step.wrapping_mul(n.into()))).collect();
                let mut owned = BTreeMap::<_, u64>::new();
                for id in 0..count * SHARE {
                    *owned.entry(owner(ledger(id * stride), &running)).or_default() += 1;
                }
                let is_even = owned.values().all(|owned| owned.abs_diff(SHARE) < SHARE / 10);
                assert!(is_even, "{count} bookies: {owned:?}");
            }
        }
    }
}
