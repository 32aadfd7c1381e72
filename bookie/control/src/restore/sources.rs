//! Chooses the catalog that a restore starts from: the newest mirror, unless the backup continues its history.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::BookieId;

use super::Request;
use super::facts::{Facts, Need, Outline, Response};

/// The catalogs that a restore uses.
pub(super) struct Sources<'a> {
    pub(super) catalog: &'a Snapshot,
    /// The bookie whose mirror that is, unless it is the backup.
    pub(super) mirror: Option<&'a Response>,
    /// The newest mirror from before each restore that has not asked the bookies. The last one is first.
    pub(super) set_aside: Vec<&'a Snapshot>,
    /// The responding bookies that have followed another history.
    pub(super) foreign: BTreeSet<BookieId>,
    /// The bookies that another history knows. They may have confirmed records in it, even if they were idle.
    pub(super) strangers: BTreeSet<BookieId>,
}

impl<'a> Sources<'a> {
    pub(super) fn choose(request: &'a Request, facts: &'a Facts) -> Result<Self, Need> {
        let mirrors = facts.responses.values().flat_map(|it| it.mirrors.values());
        let mut outlines = request.outlines.clone();
        outlines.extend(mirrors.chain([&request.backup]).map(Outline::of));
        // A bookie that a mirror names may have a better one.
        let named = outlines.iter().flat_map(|it| it.bookies.clone());
        let named = named.filter(|(id, _)| !facts.responses.contains_key(id));
        let named = BTreeSet::from_iter(named.map(|(id, at)| (Some(id), at)));
        let given = BTreeSet::from_iter(request.bookies.iter().map(|at| (None, vec![at.clone()])));
        if let Some(targets) = [given, named].iter().find(|it| !it.is_subset(&facts.asked)) {
            return Err(Need::Responses(Vec::from_iter(targets - &facts.asked)));
        }
        let (backup, best) = (request.backup.history(), best_mirror(&request.backup, facts)?);
        let is_later =
            |it: &Snapshot| backup.is_rolled_back || !backup.includes(it.history().mark());
        let (mirror, catalog) = best.filter(|it| is_later(it.1)).unzip();
        let catalog = catalog.unwrap_or(&request.backup);
        let (history, set_aside) = (catalog.history(), set_aside(catalog, facts)?);
        outlines.retain(|it| !history.includes(it.mark));
        let strangers = outlines.iter().flat_map(|it| &it.bookies).map(|it| it.0).collect();
        let is_foreign = |it: &&Response| it.mark().is_some_and(|mark| !history.includes(mark));
        let foreign = facts.responses.values().filter(is_foreign).map(|it| it.peer.id).collect();
        Ok(Self { catalog, mirror, set_aside, foreign, strangers })
    }
}

fn best_mirror<'a>(
    backup: &Snapshot,
    facts: &'a Facts,
) -> Result<Option<(&'a Response, &'a Snapshot)>, Need> {
    let mut offers =
        Vec::from_iter(facts.responses.iter().filter(|it| it.1.survey.mirror_revision > 0));
    offers.sort_by_key(|it| Reverse(it.1.survey.mirror_revision));
    // A bookie that has followed a rolled-back metastore may have the highest revision.
    let refuser = offers.iter().find(|it| it.1.survey.has_refused_rollback);
    let preferred = offers.first().into_iter().chain(refuser).map(|it| (it, true));
    let (mut best, mut known) = (None, backup.history());
    for (&(id, response), is_preferred) in preferred.chain(offers.iter().map(|it| (it, false))) {
        if !is_preferred && response.mark().is_none_or(|it| known.includes(it)) {
            continue;
        }
        let mirror = response.mirrors.get(&None).ok_or(Need::Mirror(*id, None))?;
        let other = mirror.history();
        let is_better = match is_preferred {
            true => known.is_rolled_back || !known.includes(other.mark()),
            false => known.was_rolled_back_from(other.mark()) || other.includes(known.mark()),
        };
        if is_better {
            (best, known) = (Some((response, mirror)), other);
        }
    }
    Ok(best)
}

/// A bookie that has not seen a restore from a backup alone has not set its mirror aside, and offers that instead.
fn set_aside<'a>(catalog: &'a Snapshot, facts: &'a Facts) -> Result<Vec<&'a Snapshot>, Need> {
    let mut offers = BTreeMap::new();
    for (id, Response { survey, mirrors, .. }) in &facts.responses {
        offers.extend(survey.set_aside.iter().map(|it| (*it, (*id, Some(*it), mirrors))));
        offers.insert(survey.mirror_revision, (*id, None, mirrors));
    }
    let mut found = Vec::<&Snapshot>::new();
    for (revision, (id, which, mirrors)) in offers.into_iter().rev() {
        let later = found.last().unwrap_or(&catalog).history();
        if later.backup_revision.is_some_and(|it| it < revision)
            && revision < later.mark().first_ledger
        {
            found.push(mirrors.get(&which).ok_or(Need::Mirror(id, which))?);
        }
    }
    Ok(found)
}
