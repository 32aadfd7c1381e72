//! The quorum rules. Each rule counts the bookies of the write sets explicitly instead of using a closed
//! formula.

use std::fmt;

use smallvec::SmallVec;

use crate::Stripes;

/// The maximum ensemble size.
pub const ENSEMBLE_MAX: usize = 64;

/// How a ledger's entries are replicated: ensemble size E, write quorum Qw and ack quorum Qa, with
/// 1 <= Qa <= Qw <= E <= [`ENSEMBLE_MAX`].
///
/// Entries are striped over the ensemble: the write sets of consecutive entries start at consecutive
/// bookies.
///
/// ```
/// use inkfast_protocol::Replication;
///
/// assert!(Replication::new(3, 2, 3).is_err());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replication {
    ensemble: usize,
    write_quorum: usize,
    ack_quorum: usize,
}

/// The numbers of a replication that a user has given, which may be none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationChange {
    ensemble: Option<usize>,
    write_quorum: Option<usize>,
    ack_quorum: Option<usize>,
}

impl ReplicationChange {
    /// Fails if no replication has the given numbers.
    pub fn new(
        ensemble: Option<usize>,
        write_quorum: Option<usize>,
        ack_quorum: Option<usize>,
    ) -> Result<Self, String> {
        let change = Self { ensemble, write_quorum, ack_quorum };
        let Replication { ensemble, write_quorum, ack_quorum } = change.apply(Replication::DEFAULT);
        Replication::new(ensemble, write_quorum, ack_quorum).map(|_| change)
    }

    /// Returns the change that gives all three numbers.
    pub const fn to(Replication { ensemble, write_quorum, ack_quorum }: Replication) -> Self {
        Self {
            ensemble: Some(ensemble),
            write_quorum: Some(write_quorum),
            ack_quorum: Some(ack_quorum),
        }
    }

    /// Returns a replication with the given numbers. The others change only as far as these require: an ensemble of 6
    /// turns 5/5/3 into 6/5/3, and one of 2 turns it into 2/2/2.
    pub fn apply(self, before: Replication) -> Replication {
        let write_quorum = self.write_quorum.unwrap_or_else(|| {
            let covers_ack_quorum = before.write_quorum.max(self.ack_quorum.unwrap_or(0));
            covers_ack_quorum.min(self.ensemble.unwrap_or(usize::MAX))
        });
        Replication {
            ensemble: self.ensemble.unwrap_or_else(|| before.ensemble.max(write_quorum)),
            write_quorum,
            ack_quorum: self.ack_quorum.unwrap_or_else(|| before.ack_quorum.min(write_quorum)),
        }
    }
}

impl Replication {
    /// Three replicas on three bookies. An entry is confirmed when two replicas are durable.
    pub const DEFAULT: Self = Self { ensemble: 3, write_quorum: 3, ack_quorum: 2 };

    /// Validates the settings. The error states the required relation between them.
    pub fn new(ensemble: usize, write_quorum: usize, ack_quorum: usize) -> Result<Self, String> {
        if 1 <= ack_quorum
            && ack_quorum <= write_quorum
            && write_quorum <= ensemble
            && ensemble <= ENSEMBLE_MAX
        {
            return Ok(Self { ensemble, write_quorum, ack_quorum });
        }
        Err(format!(
            "invalid quorums (ensemble {ensemble}, write quorum {write_quorum}, ack quorum \
             {ack_quorum}): choose 1 <= ack quorum <= write quorum <= ensemble <= {ENSEMBLE_MAX}"
        ))
    }

    /// Returns E, the number of bookies in an ensemble.
    pub const fn ensemble(&self) -> usize {
        self.ensemble
    }

    /// Returns Qw, the number of bookies that each entry is sent to.
    pub const fn write_quorum(&self) -> usize {
        self.write_quorum
    }

    /// Returns Qa, the number of durable replicas required to confirm an entry.
    pub const fn ack_quorum(&self) -> usize {
        self.ack_quorum
    }

    /// Returns whether each bookie of the ensemble stores only some of the entries: E > Qw.
    pub const fn is_striped(&self) -> bool {
        self.ensemble > self.write_quorum
    }

    /// Returns the ensemble indexes of the bookies that store an entry, starting at index `entry` mod E.
    pub fn write_set(&self, entry: u64) -> impl Iterator<Item = usize> + use<> {
        let ensemble = self.ensemble;
        // The remainder is below the ensemble's size, so it fits.
        let first = usize::try_from(entry % ensemble as u64).unwrap_or(0);
        let around = move |place| if place < ensemble { place } else { place - ensemble };
        (first..first + self.write_quorum).map(around)
    }

    /// Returns whether an entry is written: Qa bookies of its write set have acknowledged it.
    #[doc(hidden)]
    pub fn is_written(&self, entry: u64, acknowledged: Places) -> bool {
        self.acknowledgements_needed(entry, acknowledged) == 0
    }

    /// Returns the end of the entries from `first` on that are all written, if the bookie at each place has acknowledged
    /// all of its entries from `first` up to, but not including, `missing[place]`.
    ///
    /// Each entry counts by its own write set. At E=3, Qw=2 and Qa=2, the places 0 and 1 do not confirm entry 1.
    pub(crate) fn written_end(&self, first: u64, missing: &[u64]) -> u64 {
        assert_eq!(missing.len(), self.ensemble, "each place has a first missing entry");
        let period = if self.is_striped() { self.ensemble as u64 } else { 1 };
        let first_unwritten_of_stripe = |entry: u64| {
            let mut ends: SmallVec<u64, 8> =
                self.write_set(entry).map(|place| missing[place]).collect();
            ends.sort_unstable();
            let quorum_end = ends[self.write_quorum - self.ack_quorum];
            Stripes::of_entries(period, [entry]).first_from(quorum_end.max(entry))
        };
        (first..first + period).map(first_unwritten_of_stripe).min().unwrap_or(first)
    }

    /// Returns how many more acknowledgements an entry needs to be written.
    #[doc(hidden)]
    pub fn acknowledgements_needed(&self, entry: u64, acknowledged: Places) -> usize {
        self.ack_quorum.saturating_sub(self.replicas_of(entry, acknowledged))
    }

    /// Returns whether an entry was certainly never written, given that the bookies in `without` never stored
    /// it: fewer than Qa other bookies remain in its write set.
    #[doc(hidden)]
    pub fn is_unwritten(&self, entry: u64, without: Places) -> bool {
        self.absences_needed(entry, without) == 0
    }

    /// Returns how many more bookies must report an entry as absent to prove that it was never written.
    #[doc(hidden)]
    pub fn absences_needed(&self, entry: u64, without: Places) -> usize {
        (self.replicas_of(entry, without.complement()) + 1).saturating_sub(self.ack_quorum)
    }

    /// Returns whether fencing the bookies in `fenced` stops all writes: every write set has fewer than Qa
    /// unfenced bookies.
    #[doc(hidden)]
    pub fn is_fenced_by(&self, fenced: Places) -> bool {
        self.fences_needed(fenced) == 0
    }

    /// Returns a lower bound on how many more bookies must be fenced to stop all writes. It is the maximum over
    /// the individual write sets; covering all of them may require more.
    #[doc(hidden)]
    pub fn fences_needed(&self, fenced: Places) -> usize {
        self.write_sets().map(|entry| self.absences_needed(entry, fenced)).max().unwrap_or(0)
    }

    /// Returns whether every entry can be written if only the bookies at the places in `live`
    /// accept adds.
    #[doc(hidden)]
    pub fn is_writable_on(&self, live: Places) -> bool {
        self.write_sets().all(|entry| self.replicas_of(entry, live) >= self.ack_quorum)
    }

    /// Returns whether a ledger can be created if only the bookies in `live` are writable, and only those in
    /// `running` can be fenced.
    ///
    /// The ledger must be both writable and recoverable, in case its writer crashes immediately. With E=2 Qw=2
    /// Qa=1, one bookie is enough to write but not to recover.
    #[doc(hidden)]
    pub fn may_begin_on(&self, live: Places, running: Places) -> bool {
        self.is_writable_on(live) && self.is_fenced_by(running)
    }

    /// Returns whether every write set includes at least one of the bookies in `live`.
    #[doc(hidden)]
    pub fn is_readable_on(&self, live: Places) -> bool {
        self.write_sets().all(|entry| self.replicas_of(entry, live) > 0)
    }

    /// Returns the fewest bookies in `live` that any write set has.
    #[doc(hidden)]
    pub fn replicas_on(&self, live: Places) -> usize {
        self.write_sets().map(|entry| self.replicas_of(entry, live)).min().unwrap_or(0)
    }

    /// Returns one entry for each distinct write set. The write sets repeat after E entries.
    fn write_sets(&self) -> impl Iterator<Item = u64> + use<> {
        0..self.ensemble as u64
    }

    /// Returns how many places of an entry's write set are among `places`.
    #[doc(hidden)]
    pub fn replicas_of(&self, entry: u64, places: Places) -> usize {
        self.write_set(entry).filter(|&place| places.contains(place)).count()
    }
}

impl fmt::Display for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "E={} Qw={} Qa={}", self.ensemble, self.write_quorum, self.ack_quorum)
    }
}

/// A set of places, which are indices into an ensemble.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Places(u64);

impl Places {
    /// Adds a place.
    pub fn insert(&mut self, place: usize) {
        assert!(place < ENSEMBLE_MAX, "place {place} is out of range");
        self.0 |= 1 << place;
    }

    /// Removes a place.
    pub fn remove(&mut self, place: usize) {
        assert!(place < ENSEMBLE_MAX, "place {place} is out of range");
        self.0 &= !(1 << place);
    }

    /// Returns whether the set contains a place.
    pub const fn contains(self, place: usize) -> bool {
        place < ENSEMBLE_MAX && self.0 & (1 << place) != 0
    }

    /// Returns all places that are not in the set.
    #[must_use]
    pub const fn complement(self) -> Self {
        Self(!self.0)
    }

    /// Returns the union of the two sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the places in ascending order.
    pub fn iter(self) -> impl Iterator<Item = usize> {
        let mut left = self.0;
        std::iter::from_fn(move || {
            let place = left.trailing_zeros() as usize;
            // Clear the lowest bit that is set.
            left &= left.wrapping_sub(1);
            (place < ENSEMBLE_MAX).then_some(place)
        })
    }
}

impl FromIterator<usize> for Places {
    fn from_iter<I: IntoIterator<Item = usize>>(places: I) -> Self {
        let mut set = Self::default();
        for place in places {
            set.insert(place);
        }
        set
    }
}

impl fmt::Debug for Places {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_change_is_valid_for_every_replication_and_moves_only_what_it_must() {
        let numbers = || [None].into_iter().chain((0..=7).map(Some));
        for (e, w, a) in
            numbers().flat_map(|e| numbers().flat_map(move |w| numbers().map(move |a| (e, w, a))))
        {
            let given = [Some(1), a, w, e].into_iter().flatten();
            let change = ReplicationChange::new(e, w, a);
            assert_eq!(change.is_ok(), given.is_sorted(), "{e:?} {w:?} {a:?}");
            let Ok(change) = change else { continue };
            for before in replications() {
                let after = change.apply(before);
                assert_eq!(
                    Replication::new(after.ensemble, after.write_quorum, after.ack_quorum),
                    Ok(after)
                );
                let kept = Replication::new(
                    e.unwrap_or(before.ensemble),
                    w.unwrap_or(before.write_quorum),
                    a.unwrap_or(before.ack_quorum),
                );
                assert_eq!(kept.unwrap_or(after), after);
            }
        }
    }

    fn replications() -> impl Iterator<Item = Replication> {
        (1..=6).flat_map(|e| {
            (1..=e).flat_map(move |w| (1..=w).map(move |a| Replication::new(e, w, a).unwrap()))
        })
    }

    fn subsets(of: usize) -> impl Iterator<Item = Places> {
        (0..1_u64 << of).map(Places)
    }

    /// Returns every set of Qa bookies that can acknowledge an entry.
    fn ack_quorums(r: Replication, entry: u64) -> Vec<Places> {
        let write_set: Places = r.write_set(entry).collect();
        subsets(r.ensemble())
            .filter(|s| s.0 & !write_set.0 == 0 && s.0.count_ones() as usize == r.ack_quorum())
            .collect()
    }

    #[test]
    fn is_written_if_some_ack_quorum_has_the_entry() {
        for r in replications() {
            for (entry, acked) in (0..7).flat_map(|e| subsets(r.ensemble()).map(move |s| (e, s))) {
                let brute = ack_quorums(r, entry).iter().any(|q| q.0 & !acked.0 == 0);
                assert_eq!(r.is_written(entry, acked), brute, "{r} entry {entry} {acked:?}");
            }
        }
    }

    #[test]
    fn is_unwritten_if_every_ack_quorum_lacks_the_entry_on_a_bookie() {
        for r in replications() {
            for (entry, without) in (0..7).flat_map(|e| subsets(r.ensemble()).map(move |s| (e, s)))
            {
                let brute = ack_quorums(r, entry).iter().all(|q| q.0 & without.0 != 0);
                assert_eq!(r.is_unwritten(entry, without), brute, "{r} entry {entry} {without:?}");
            }
        }
    }

    #[test]
    fn is_fenced_if_every_ack_quorum_of_every_entry_has_a_fenced_bookie() {
        for r in replications() {
            for fenced in subsets(r.ensemble()) {
                let brute =
                    (0..12).all(|entry| ack_quorums(r, entry).iter().all(|q| q.0 & fenced.0 != 0));
                assert_eq!(r.is_fenced_by(fenced), brute, "{r} {fenced:?}");
            }
        }
    }

    #[test]
    fn is_writable_if_every_entry_has_a_live_ack_quorum() {
        for r in replications() {
            for live in subsets(r.ensemble()) {
                let brute =
                    (0..12).all(|entry| ack_quorums(r, entry).iter().any(|q| q.0 & !live.0 == 0));
                assert_eq!(r.is_writable_on(live), brute, "{r} {live:?}");
            }
        }
    }

    #[test]
    fn a_ledger_may_begin_without_bookies_that_neither_writer_nor_recovery_needs() {
        let away_max = |r: Replication| {
            let may_be_away = |down: &Places| {
                let live = down.complement();
                r.may_begin_on(live, live)
            };
            let down = subsets(r.ensemble()).filter(may_be_away);
            down.map(|down| down.iter().count()).max().unwrap()
        };
        let expected = [
            ((1, 1, 1), 0),
            ((2, 2, 1), 0),
            ((2, 2, 2), 0),
            ((3, 2, 1), 0),
            ((3, 3, 1), 0),
            ((3, 3, 2), 1),
            ((3, 3, 3), 0),
            ((4, 3, 2), 1),
            ((4, 4, 2), 1),
            ((4, 4, 3), 1),
            ((5, 3, 2), 1),
            ((5, 5, 3), 2),
            ((6, 3, 2), 2),
        ];
        for ((e, w, a), down) in expected {
            let r = Replication::new(e, w, a).unwrap();
            assert_eq!(away_max(r), down, "{r}");
        }
    }

    proptest! {
        #[test]
        fn a_written_entry_is_never_considered_unwritten(
            e in 1_usize..=ENSEMBLE_MAX, w in 1_usize..=ENSEMBLE_MAX, a in 1_usize..=ENSEMBLE_MAX,
            entry: u64, places: u64,
        ) {
            if let Ok(r) = Replication::new(e, w, a) {
                let acked = Places(places);
                prop_assert!(!(r.is_written(entry, acked) && r.is_unwritten(entry, acked.complement())));
                prop_assert_eq!(r.write_set(entry).collect::<std::collections::BTreeSet<_>>().len(), w);
            } else {
                prop_assert!(a > w || w > e);
            }
        }
    }
}
