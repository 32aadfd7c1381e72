//! Chooses the moves of a ledger's replicas, from the bookies that are running now.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::Error;
use inkfast::internal::Registry;
use inkfast::placement::{self, Purpose, Rule, Vacancies};
use inkfast_protocol::repair::LostCopies;
use inkfast_protocol::{BookieId, EntryId, Fragment, LedgerMetadata};

use crate::rebalance::plan as balance;

/// New bookies for some places of a fragment.
pub(super) struct Move {
    pub(super) fragment: Fragment,
    /// The fragment's last entry, unless it is empty.
    pub(super) last: Option<EntryId>,
    pub(super) replacements: BTreeMap<usize, BookieId>,
}

/// Replaces lost or drained bookies, as far as there are others. Fails if none can be replaced.
pub(super) fn replace(
    registry: &Registry,
    metadata: &LedgerMetadata,
    leaving: &BTreeSet<BookieId>,
) -> Result<Vec<Move>, Error> {
    let (rule, lost) = (Rule::of(metadata), metadata.lost_copies(leaving));
    let is_needed = !lost.is_empty();
    let choose = |LostCopies { fragment, last, places }| {
        let ensemble = &fragment.ensemble;
        let mut candidates = registry.candidates(ensemble);
        candidates.retain(|it| !ensemble.contains(&it.bookie) && !leaving.contains(&it.bookie));
        let vacancies = Vacancies { ensemble, sites: &registry.sites(ensemble), places };
        let replacements = placement::replacements(&candidates, rule, &vacancies, Purpose::Repair);
        (!replacements.is_empty()).then_some(Move { fragment, last, replacements })
    };
    let moves: Vec<_> = lost.into_iter().filter_map(choose).collect();
    if is_needed && moves.is_empty() {
        let group = rule.placement.group.map(|it| format!(" in group {it}")).unwrap_or_default();
        return Err(Error::NotEnoughBookies(format!(
            "cannot re-replicate ledger {}: every writable bookie{group} already has a replica",
            metadata.ledger
        )));
    }
    Ok(moves)
}

/// Improves the placement of the fragments whose bookies all run. The others need a repair first.
pub(super) fn improve(registry: &Registry, metadata: &LedgerMetadata) -> Vec<Move> {
    let choose = |(fragment, last): (&Fragment, _)| {
        let ensemble = &fragment.ensemble[..];
        registry.down(&ensemble.iter().copied().collect()).is_empty().then_some(())?;
        let (candidates, sites) = (registry.candidates(ensemble), registry.sites(ensemble));
        let replacements =
            placement::improvement(&candidates, Rule::of(metadata), (ensemble, &sites));
        (!replacements.is_empty()).then(|| Move { fragment: fragment.clone(), last, replacements })
    };
    metadata.fixed_fragments().filter_map(choose).collect()
}

/// Moves the replicas that are still on the keys of `targets`. The plan was made earlier, so it is checked again.
pub(super) fn transfer(
    registry: &Registry,
    metadata: &LedgerMetadata,
    targets: &BTreeMap<BookieId, BookieId>,
) -> Result<Vec<Move>, Error> {
    let involved = Vec::from_iter(metadata.bookies().into_iter().chain(targets.values().copied()));
    let sites: BTreeMap<_, _> = involved.iter().zip(registry.sites(&involved)).collect();
    let obstacle = |why: String| {
        Error::NotEnoughBookies(format!("cannot move ledger {}: {why}", metadata.ledger))
    };
    let mut moves = Vec::new();
    for (fragment, last) in metadata.fixed_fragments() {
        let places = fragment.ensemble.iter().enumerate();
        let replacements: BTreeMap<_, _> =
            places.filter_map(|(place, it)| Some((place, *targets.get(it)?))).collect();
        if replacements.is_empty() {
            continue;
        }
        let needed = fragment.ensemble.iter().chain(replacements.values()).copied().collect();
        if let Some(bookie) = registry.down(&needed).first() {
            return Err(obstacle(format!("bookie {bookie} is down")));
        }
        if !balance::is_harmless(Rule::of(metadata), fragment, targets, |it| {
            sites.get(it)?.as_ref()
        }) {
            return Err(obstacle(
                "its bookies have changed since the rebalance was planned".to_owned(),
            ));
        }
        moves.push(Move { fragment: fragment.clone(), last, replacements });
    }
    Ok(moves)
}
