//! Chooses the moves of a ledger's replicas, from the roster and the ledger's metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use inkfast::Error;
use inkfast::placement::{self, Candidate, Purpose, Rule, Site, Vacancies};
use inkfast_catalog::moves::{Intents, Move};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::{BookieId, EntryId, Fragment, LedgerMetadata, Places};
use inkfast_wire::shell::CommandLine;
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
    pub(crate) fn new(roster: Arc<Roster>, intents: &Intents) -> Self {
        let writable = roster.bookies.iter().filter(|(_, entry)| entry.is_writable());
        // A bookie registers a change of its room only when that exceeds an eighth.
        let room = writable.filter_map(|(id, it)| Some((*id, it.registration.room_bytes? / 8 * 7)));
        let mut targets =
            Self { room: Mutex::new(room.collect()), roster, failures: BTreeMap::new() };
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
        let candidate = |(&bookie, entry): (&BookieId, &RosterEntry)| {
            let registration = &entry.registration;
            let is_predecessor = |other: &&BookieId| {
                let other = self.roster.bookies.get(other);
                other.is_some_and(|it| {
                    it.is_replaced && it.registration.addresses == registration.addresses
                })
            };
            self.room(bookie).filter(|room| *room >= bytes).map(|room| Candidate {
                failed_lately: self.failures.get(&bookie) > Some(&FAILURES_MAX),
                predecessor: fixed.0.ensemble.iter().find(is_predecessor).copied(),
                ..Candidate::new(bookie, Site::of(registration), room)
            })
        };
        self.roster.bookies.iter().filter_map(candidate).collect()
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
        new: BTreeMap<usize, BookieId>,
    ) -> Vec<Move> {
        let (Fragment { first, ensemble, .. }, bytes) = (fixed.0, replica_bytes(ledger, fixed));
        let plan = |(place, target): (usize, _)| Move {
            fragment: *first,
            place,
            source: ensemble[place],
            target,
            bytes,
            outcome: None,
        };
        new.into_iter().map(plan).inspect(|planned| self.reserve(planned)).collect()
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
    let (mut is_needed, mut has_source) = (false, true);
    let choose = |fixed: Fixed<'_>| {
        let ensemble = &fixed.0.ensemble;
        ensemble.iter().find(|bookie| leaving.contains(bookie))?;
        let hopeless = ledger.places_without_source(fixed, |it| bookies.roster.is_running(it));
        (is_needed, has_source) = (true, has_source && hopeless == Places::default());
        let places = (0..ensemble.len()).filter(|it| leaving.contains(&ensemble[*it]));
        let places = places.filter(|place| !hopeless.contains(*place)).collect();
        let mut candidates = bookies.candidates(ledger, fixed);
        candidates.retain(|it| !ensemble.contains(&it.bookie) && !leaving.contains(&it.bookie));
        candidates.iter_mut().for_each(|it| it.failed_lately |= failed.contains(&it.bookie));
        let vacancies = Vacancies { ensemble, sites: &bookies.sites(ensemble), places };
        let new = placement::replacements(&candidates, rule, &vacancies, Purpose::Repair);
        (!new.is_empty()).then(|| bookies.moves(ledger, fixed, new))
    };
    let moves: Vec<_> =
        ledger.fixed_fragments().filter_map(choose).take(FRAGMENTS_MAX).flatten().collect();
    let id = ledger.ledger;
    match (is_needed && moves.is_empty(), has_source) {
        (false, _) => Ok(moves),
        (true, false) => Err(Error::Invalid(format!(
            "cannot re-replicate ledger {id}: all bookies of some entries are down; start one of them, or if they \
             are lost, run `inkfast bookie decommission ID --accept-loss` for each, and then `{command}`",
            command =
                CommandLine::new("ledger recover").arg(id).flag("--accept-loss").flag("--yes")
        ))),
        (true, true) => {
            let group =
                rule.placement.group.map(|it| format!(" in group {it}")).unwrap_or_default();
            let writable = || bookies.roster.bookies.values().filter(|entry| entry.is_writable());
            let earlier = writable().any(|it| it.registration.room_bytes.is_none());
            let earlier = if earlier { ", or must be upgraded first" } else { "" };
            Err(Error::NotEnoughBookies(format!(
                "cannot re-replicate ledger {id}: every writable bookie{group} already has a replica, or has too \
                 little free space{earlier}"
            )))
        }
    }
}

/// Improves the placement of the fragments whose bookies all run. The others need a repair first.
pub(crate) fn improve(bookies: &Targets, ledger: &LedgerMetadata) -> Vec<Move> {
    let choose = |fixed: Fixed<'_>| {
        let ensemble = &fixed.0.ensemble[..];
        ensemble.iter().all(|bookie| bookies.roster.is_running(*bookie)).then_some(())?;
        let (candidates, sites) = (bookies.candidates(ledger, fixed), bookies.sites(ensemble));
        let new = placement::improvement(&candidates, Rule::of(ledger), (ensemble, &sites));
        (!new.is_empty()).then(|| bookies.moves(ledger, fixed, new))
    };
    ledger.fixed_fragments().filter_map(choose).take(FRAGMENTS_MAX).flatten().collect()
}

/// Moves the replicas that are still on the keys of `targets`. The plan was made earlier, so it is checked again.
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
        let new: BTreeMap<_, _> =
            places.filter_map(|(place, it)| Some((place, *targets.get(it)?))).collect();
        if new.is_empty() {
            continue;
        }
        let mut needed = fragment.ensemble.iter().chain(new.values());
        if let Some(bookie) = needed.find(|bookie| !bookies.roster.is_running(**bookie)) {
            return Err(format!("bookie {bookie} is down"));
        }
        if let Some(bookie) = new.values().find(|bookie| bookies.room(**bookie).is_none()) {
            return Err(format!("bookie {bookie} is read-only"));
        }
        if !is_harmless(Rule::of(ledger), fragment, targets, |it| sites.get(it)?.as_ref()) {
            return Err("its bookies have changed since the rebalance was planned".to_owned());
        }
        moves.extend(bookies.moves(ledger, fixed, new));
    }
    Ok(moves)
}

/// Returns whether moving the replicas on the keys of `targets` keeps a fragment at least as well placed.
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
    ensemble.iter().filter_map(|it| targets.get(it)).all(is_suitable)
        && before.iter().all(Option::is_some)
        && rule.cost(&after) <= rule.cost(&before)
}

/// Returns about how many bytes each bookie of a fragment stores.
pub(crate) fn replica_bytes(ledger: &LedgerMetadata, (fragment, last): Fixed<'_>) -> u64 {
    let entries = last.map_or(0, |last| last.get() - fragment.first.get() + 1);
    let all =
        ledger.payload_bytes(fragment).saturating_add(entries.saturating_mul(RUN_ENTRY_BYTES));
    all.min(1 << 50) * ledger.replication.write_quorum() as u64
        / ledger.replication.ensemble() as u64
}
