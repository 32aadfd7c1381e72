//! Chooses the moves of a ledger's replicas, from the roster and the ledger's metadata.
//!
//! A *place* is an index in an ensemble.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use inkfast::Error;
use inkfast::placement::{self, Candidate, Purpose, Rule, Site, Vacancies};
use inkfast_catalog::moves::{Intents, Move};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::{BookieId, EntryId, Fragment, LedgerMetadata, Places};
use parking_lot::Mutex;

/// The most fragments in one plan, so that its moves fit into a transaction. The next plan has the others.
const FRAGMENTS_MAX: usize = 64;
/// What an entry takes in a run, besides its payload. Entries that were written one by one take more.
const RUN_ENTRY_BYTES: u64 = 2;
/// A target that has given up more moves than this is chosen only if there is no other.
const FAILURES_MAX: usize = 3;

/// A fragment that cannot grow any more, with its last entry unless it is empty.
type Fixed<'a> = (&'a Fragment, Option<EntryId>);

/// The bookies that replicas can move between.
pub(crate) struct Targets {
    pub(crate) roster: Arc<Roster>,
    /// The bookies that carry out moves, each with the bytes that can still be planned for it.
    room: Mutex<BTreeMap<BookieId, u64>>,
    /// How many moves each bookie has given up.
    failures: BTreeMap<BookieId, usize>,
}

impl Targets {
    /// Determines the room of each writable bookie, less the moves that are already planned for it.
    pub(crate) fn new(roster: Arc<Roster>, intents: &Intents) -> Self {
        let writable = roster.bookies.iter().filter(|(_, entry)| entry.is_writable());
        // A bookie registers a change of its room only when that exceeds an eighth, so we count on seven eighths.
        let room = writable.map(|(id, entry)| (*id, entry.registration.room_bytes() / 8 * 7));
        let mut targets =
            Self { room: Mutex::new(room.collect()), roster, failures: BTreeMap::new() };

        // A move that its target has given up needs no room, but counts against that target.
        for planned in intents.all.values().flat_map(|intent| &intent.value.moves) {
            match planned.failure() {
                Some(_) => *targets.failures.entry(planned.target).or_default() += 1,
                None => targets.reserve(planned),
            }
        }
        targets
    }

    /// Returns the bytes that can still be planned for a bookie, unless it cannot be a target.
    pub(crate) fn room(&self, bookie: BookieId) -> Option<u64> {
        self.room.lock().get(&bookie).copied()
    }

    fn reserve(&self, Move { target, bytes, .. }: &Move) {
        self.room.lock().entry(*target).and_modify(|room| *room = room.saturating_sub(*bytes));
    }

    /// Returns the bookies with room for a replica. One that has the address of a bookie in the ensemble may only take
    /// its place. Otherwise two replicas of an entry would depend on the same machine.
    fn candidates(&self, ledger: &LedgerMetadata, fixed: Fixed<'_>) -> Vec<Candidate> {
        let bytes = replica_bytes(ledger, fixed);
        let (fragment, _) = fixed;
        let mut candidates = Vec::new();
        for (&bookie, RosterEntry { registration, .. }) in &self.roster.bookies {
            // A bookie that cannot be a target has no room at all.
            let Some(room) = self.room(bookie) else { continue };
            if room < bytes {
                continue;
            }

            // The predecessor is the bookie of the ensemble whose address this one has taken.
            let predecessor = fragment.ensemble.iter().copied().find(|member| {
                let Some(entry) = self.roster.bookies.get(member) else { return false };
                entry.is_replaced && entry.registration.addresses == registration.addresses
            });
            let failures = self.failures.get(&bookie).copied().unwrap_or(0);
            candidates.push(Candidate {
                failed_lately: failures > FAILURES_MAX,
                predecessor,
                ..Candidate::new(bookie, Site::of(registration), room)
            });
        }
        candidates
    }

    fn sites(&self, bookies: &[BookieId]) -> Vec<Option<Site>> {
        let site = |bookie| Some(Site::of(&self.roster.bookies.get(bookie)?.registration));
        bookies.iter().map(site).collect()
    }

    /// Returns the moves that give places of a fragment to new bookies, and reserves their room.
    fn moves(
        &self,
        ledger: &LedgerMetadata,
        fixed: Fixed<'_>,
        targets_by_place: BTreeMap<usize, BookieId>,
    ) -> Vec<Move> {
        let (fragment, _) = fixed;
        let bytes = replica_bytes(ledger, fixed);
        let mut moves = Vec::new();
        for (place, target) in targets_by_place {
            let source = fragment.ensemble[place];
            let planned =
                Move { fragment: fragment.first, place, source, target, bytes, outcome: None };
            self.reserve(&planned);
            moves.push(planned);
        }
        moves
    }
}

/// Replaces lost or drained bookies, as far as there are others, and avoids the targets that have `failed` at this
/// ledger. Fails if none can be replaced.
pub(crate) fn replace(
    bookies: &Targets,
    ledger: &LedgerMetadata,
    leaving: &BTreeSet<BookieId>,
    failed: &BTreeSet<BookieId>,
) -> Result<Vec<Move>, Error> {
    let rule = Rule::of(ledger);
    let mut names_leaving_bookie = false;
    let mut lacks_source = false;
    let mut moves = Vec::new();
    let mut planned_fragments = 0;

    for fixed @ (fragment, _) in ledger.fixed_fragments() {
        let ensemble = &fragment.ensemble;
        if !ensemble.iter().any(|bookie| leaving.contains(bookie)) {
            continue;
        }
        names_leaving_bookie = true;

        // A place cannot move if it needs an entry whose bookies are all down.
        let without_source =
            ledger.places_without_source(fixed, |bookie| bookies.roster.is_running(bookie));
        lacks_source |= without_source != Places::default();
        let places = (0..ensemble.len())
            .filter(|place| leaving.contains(&ensemble[*place]) && !without_source.contains(*place))
            .collect();

        let mut candidates = bookies.candidates(ledger, fixed);
        candidates.retain(|Candidate { bookie, .. }| {
            !ensemble.contains(bookie) && !leaving.contains(bookie)
        });
        for candidate in &mut candidates {
            candidate.failed_lately |= failed.contains(&candidate.bookie);
        }

        let vacancies = Vacancies { ensemble, sites: &bookies.sites(ensemble), places };
        let targets_by_place =
            placement::replacements(&candidates, rule, &vacancies, Purpose::Repair);
        if !targets_by_place.is_empty() {
            moves.extend(bookies.moves(ledger, fixed, targets_by_place));
            planned_fragments += 1;
        }

        // The moves must fit into one transaction. The next plan has the other fragments.
        if planned_fragments == FRAGMENTS_MAX {
            break;
        }
    }
    if !names_leaving_bookie || !moves.is_empty() {
        return Ok(moves);
    }

    // A replica must move, but none can, so the rest only finds the reason.
    let id = ledger.ledger;
    if lacks_source {
        return Err(Error::Invalid(format!(
            "cannot re-replicate ledger {id}: all bookies of some entries are down; start one of them, or if they \
             are lost, see \"Give up lost entries\" in the manual"
        )));
    }

    let group = rule.placement.group.map(|group| format!(" in group {group}")).unwrap_or_default();
    Err(Error::NotEnoughBookies(format!(
        "cannot re-replicate ledger {id}: every writable bookie{group} already has a replica, or has too \
         little free space"
    )))
}

/// Improves the placement of the fragments whose bookies all run. The others need a repair first.
pub(crate) fn improve(bookies: &Targets, ledger: &LedgerMetadata) -> Vec<Move> {
    let mut moves = Vec::new();
    let mut planned_fragments = 0;
    for fixed @ (fragment, _) in ledger.fixed_fragments() {
        let ensemble = &fragment.ensemble[..];
        if !ensemble.iter().all(|bookie| bookies.roster.is_running(*bookie)) {
            continue;
        }

        let candidates = bookies.candidates(ledger, fixed);
        let sites = bookies.sites(ensemble);
        let targets_by_place =
            placement::improvement(&candidates, Rule::of(ledger), (ensemble, &sites));
        if !targets_by_place.is_empty() {
            moves.extend(bookies.moves(ledger, fixed, targets_by_place));
            planned_fragments += 1;
        }

        // The moves must fit into one transaction. The next plan has the other fragments.
        if planned_fragments == FRAGMENTS_MAX {
            break;
        }
    }
    moves
}

/// Returns the moves of a rebalance that are still to be made. `targets` maps each source bookie to its target. The
/// plan was made earlier, so this fails if it is no longer possible or harmless. A move is harmless if it keeps the
/// fragment at least as well placed.
pub(crate) fn transfer(
    bookies: &Targets,
    ledger: &LedgerMetadata,
    targets: &BTreeMap<BookieId, BookieId>,
) -> Result<Vec<Move>, String> {
    let involved = Vec::from_iter(ledger.bookies().into_iter().chain(targets.values().copied()));
    let sites: BTreeMap<_, _> = involved.iter().zip(bookies.sites(&involved)).collect();

    let mut moves = Vec::new();
    for fixed @ (fragment, _) in ledger.fixed_fragments() {
        let places = fragment.ensemble.iter().enumerate();
        let targets_by_place: BTreeMap<_, _> =
            places.filter_map(|(place, source)| Some((place, *targets.get(source)?))).collect();
        if targets_by_place.is_empty() {
            continue;
        }

        let mut needed_bookies = fragment.ensemble.iter().chain(targets_by_place.values());
        if let Some(bookie) = needed_bookies.find(|bookie| !bookies.roster.is_running(**bookie)) {
            return Err(format!("bookie {bookie} is down"));
        }

        // Room is recorded only for writable bookies.
        if let Some(bookie) =
            targets_by_place.values().find(|bookie| bookies.room(**bookie).is_none())
        {
            return Err(format!("bookie {bookie} is read-only"));
        }
        let site_of = |bookie: &BookieId| sites.get(bookie)?.as_ref();
        if !is_harmless(Rule::of(ledger), fragment, targets, site_of) {
            return Err("its bookies have changed since the rebalance was planned".to_owned());
        }

        moves.extend(bookies.moves(ledger, fixed, targets_by_place));
    }
    Ok(moves)
}

/// Returns whether some moves keep a fragment at least as well placed. `targets` maps each source bookie to its target.
pub(crate) fn is_harmless<'a>(
    rule: Rule,
    Fragment { ensemble, .. }: &Fragment,
    targets: &BTreeMap<BookieId, BookieId>,
    site_of: impl Fn(&BookieId) -> Option<&'a Site>,
) -> bool {
    let is_suitable =
        |target| !ensemble.contains(target) && site_of(target).is_some_and(|it| rule.admits(it));
    let before: Vec<_> = ensemble.iter().map(&site_of).collect();
    let after: Vec<_> = ensemble.iter().map(|it| site_of(targets.get(it).unwrap_or(it))).collect();

    let are_targets_suitable =
        ensemble.iter().filter_map(|source| targets.get(source)).all(is_suitable);
    let are_sites_known = before.iter().all(Option::is_some);
    are_targets_suitable && are_sites_known && rule.cost(&after) <= rule.cost(&before)
}

/// Returns about how many bytes each bookie of a fragment stores.
pub(crate) fn replica_bytes(ledger: &LedgerMetadata, (fragment, last): Fixed<'_>) -> u64 {
    let entries = last.map_or(0, |last| last.get() - fragment.first.get() + 1);
    let all =
        ledger.payload_bytes(fragment).saturating_add(entries.saturating_mul(RUN_ENTRY_BYTES));
    // The limit keeps the product from overflowing.
    all.min(1 << 50) * ledger.replication.write_quorum() as u64
        / ledger.replication.ensemble() as u64
}
