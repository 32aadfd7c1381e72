//! The moves of one ledger, and what they make of its metadata.
//!
//! A *place* is an index in an ensemble.

use std::collections::BTreeSet;

use inkfast_protocol::replica::Span;
use inkfast_protocol::{BookieId, EntryId, LedgerMetadata};
use prost::Message;
use uuid::Uuid;

use crate::proto;
pub use crate::proto::r#move::Outcome;
use crate::value::{Undecodable, Value};

/// The moves of a ledger's replicas that their targets have yet to carry out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intent {
    /// The moves. An intent without any is not stored.
    pub moves: Vec<Move>,
    /// Targets begin with the highest urgency. It is 0 unless the moves replace lost or drained bookies.
    pub urgency: u32,
    /// Set for a rebalance: the size of its whole plan, or 0 if its command reports the progress.
    pub rebalance_bytes: Option<u64>,
}

/// A new bookie for one place of a fragment that cannot grow any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The fragment's first entry.
    pub fragment: EntryId,
    /// The index in the fragment's ensemble.
    pub place: usize,
    /// The bookie at that place.
    pub source: BookieId,
    /// The bookie that takes the place.
    pub target: BookieId,
    /// About how many bytes the target has to store.
    pub bytes: u64,
    /// What the target has achieved, if it could not publish the move.
    pub outcome: Option<Outcome>,
}

impl Intent {
    /// Returns whether a bookie is the target of a move.
    pub fn has_target(&self, bookie: BookieId) -> bool {
        self.moves.iter().any(|it| it.target == bookie)
    }

    /// Returns the size of the moves to some targets.
    pub fn bytes(&self, is_included: impl Fn(BookieId) -> bool) -> u64 {
        let moves = self.moves.iter().filter(|it| is_included(it.target));
        moves.fold(0, |sum, it| sum.saturating_add(it.bytes))
    }

    /// Returns why a target has given up, if one has.
    pub fn failure(&self) -> Option<&str> {
        self.moves.iter().find_map(Move::failure)
    }

    /// Drops the moves that no longer fit the ledger.
    ///
    /// Bookies swap no places in a ledger with lost entries. The entries may be found again while one target waits for
    /// the others, and that target would then lack them.
    pub fn prune(&mut self, ledger: &LedgerMetadata) {
        // A move has no span if its source has left the place, or if its fragment can still grow.
        self.moves.retain(|it| it.span(ledger).is_some());

        let sources: BTreeSet<_> = self.moves.iter().map(|it| (it.fragment, it.source)).collect();
        let can_swap = ledger.lost_entries().is_empty();
        self.moves.retain(|planned| {
            // A target that is already in the ensemble must leave its own place by another move.
            let is_in_ensemble =
                ledger.fragment_of(planned.fragment).ensemble.contains(&planned.target);
            let leaves_its_place = sources.contains(&(planned.fragment, planned.target));
            !is_in_ensemble || (can_swap && leaves_its_place)
        });
    }

    /// Takes the ready moves out of the intent, and returns the ledger with their targets in their sources' places.
    ///
    /// A fragment stays as it is if that would put a bookie in two places. So bookies that swap places do it at once.
    /// In the ensemble (A, B), a move from A to B stays in the intent until a move of B's place is ready too.
    ///
    /// # Panics
    /// If one of these moves does not fit the ledger.
    pub fn apply(
        &mut self,
        ledger: &LedgerMetadata,
        is_ready: fn(&Move) -> bool,
    ) -> LedgerMetadata {
        let mut after = ledger.clone();
        let fragment_starts: BTreeSet<_> = self.moves.iter().map(|it| it.fragment).collect();
        for fragment in after.fragments.iter_mut().filter(|it| fragment_starts.contains(&it.first))
        {
            let is_applied =
                |planned: &Move| planned.fragment == fragment.first && is_ready(planned);
            let mut ensemble = fragment.ensemble.clone();
            for ready in self.moves.iter().filter(|it| is_applied(it)) {
                assert!(ready.span(ledger).is_some(), "{ready:?} does not fit {ledger:?}");
                ensemble[ready.place] = ready.target;
            }

            let are_distinct = BTreeSet::from_iter(&ensemble).len() == ensemble.len();
            if are_distinct {
                self.moves.retain(|it| !is_applied(it));
                fragment.ensemble = ensemble;
            }
        }
        after
    }

    /// Returns the intent as the protobuf value that the metastore stores.
    pub(super) fn encode(&self) -> Vec<u8> {
        let to_proto = |planned: &Move| proto::Move {
            fragment: planned.fragment.get(),
            place: u32::try_from(planned.place).unwrap_or(u32::MAX),
            source: planned.source.0.as_bytes().to_vec().into(),
            target: planned.target.0.as_bytes().to_vec().into(),
            bytes: planned.bytes,
            outcome: planned.outcome.clone(),
        };
        let Self { urgency, rebalance_bytes, .. } = *self;
        let moves = self.moves.iter().map(to_proto).collect();
        proto::Intent { moves, urgency, rebalance_bytes }.encode_to_vec()
    }
}

impl Move {
    /// Returns the entries that the target needs, unless the source has left its place or the fragment can grow.
    pub fn span(&self, ledger: &LedgerMetadata) -> Option<Span> {
        let (fragment, last) =
            ledger.fixed_fragments().find(|(it, _)| it.first == self.fragment)?;
        let end = last.map_or(fragment.first, EntryId::next);
        let is_in_place = fragment.ensemble.get(self.place) == Some(&self.source);
        is_in_place.then_some(Span { first: fragment.first, end, place: self.place })
    }

    /// Returns why the target has given up, if it has.
    pub fn failure(&self) -> Option<&str> {
        match &self.outcome {
            Some(Outcome::Failed(why)) => Some(why),
            _ => None,
        }
    }
}

impl Value for Intent {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        let parse_bookie =
            |id: &[u8]| Uuid::from_slice(id).map(BookieId).map_err(Undecodable::corrupt);
        let parse_move = |stored: proto::Move| {
            Ok(Move {
                fragment: EntryId::new(stored.fragment),
                place: stored.place as usize,
                source: parse_bookie(&stored.source)?,
                target: parse_bookie(&stored.target)?,
                bytes: stored.bytes,
                outcome: stored.outcome,
            })
        };

        let proto::Intent { moves, urgency, rebalance_bytes } =
            Message::decode(bytes).map_err(Undecodable::corrupt)?;
        let moves = moves.into_iter().map(parse_move).collect::<Result<_, _>>()?;
        Ok(Self { moves, urgency, rebalance_bytes })
    }
}
