//! Chooses the catalog that a recovery starts from: the newest mirror, unless the backup continues its history.
//!
//! # After a rollback
//! A rollback of the metastore leaves two histories. The recovery takes the mirror of a bookie that has refused the
//! metastore. If no bookie has refused either history, it needs `--accept-loss`.
//! - Segments of the other history go to `lost+found`, their logs get a gap, and its deletions do not count. A segment
//!   whose id both histories have issued only stays on its bookies' disks, and no replica of that id moves to them.
//! - Bookies of the other history count as missing if they do not respond, even if they were idle then.
//! - The directory of a former leader may count as another history, because of changes that were never committed.
//!
//! # Limits of detection
//! A rollback can go undetected, so that positions are confirmed twice:
//! - while no bookie that has seen a lost change has reached the metastore. Bookies see a change within about 200 ms;
//! - if a leader's memory was rolled back too, and it reaches its old revision before a bookie asks;
//! - for about a second by a writer of 0.1.3 or earlier, and entirely while servers of such a release run.
//!
//! Even then, a bookie neither deletes nor serves the entries of a ledger as those of another one with the same id,
//! because a request also names the ledger's writer. Reads by clients up to 0.1.4 lack that protection, as do replicas
//! that only their recoveries have written.
//!
//! The members detect a divergence only through a member with the newer history. That records its applied index every
//! 100 ms, so a crash can hide its last changes. Only about the last 100 terms are compared, and a leader that caught
//! up from a snapshot knows only the terms since then. If the returning member wins an election first, the members with
//! the other history stop instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::BookieId;

use super::Request;
use super::facts::{Facts, Need, Outline, Response};

/// The catalogs that a recovery uses.
pub(super) struct Sources<'a> {
    pub(super) catalog: &'a Snapshot,
    /// The bookie whose mirror is `catalog`, or `None` if `catalog` is the backup.
    pub(super) mirror: Option<&'a Response>,
    /// For each earlier restore from a backup alone, the newest mirror from before it. The latest restore comes first.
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
        // We also ask every bookie that a mirror or a backup names, because it may have a newer mirror.
        let named = outlines.iter().flat_map(|it| it.bookies.clone());
        let named = named.filter(|(id, _)| !facts.responses.contains_key(id));
        let named = BTreeSet::from_iter(named.map(|(id, at)| (Some(id), at)));
        let given = BTreeSet::from_iter(request.bookies.iter().map(|at| (None, vec![at.clone()])));
        if let Some(targets) = [given, named].iter().find(|it| !it.is_subset(&facts.asked)) {
            return Err(Need::Responses(Vec::from_iter(targets - &facts.asked)));
        }
        let (backup, best) = (request.backup.history(), best_mirror(&request.backup, facts)?);
        let is_later =
            |it: &Snapshot| backup.is_rolled_back || !backup.includes(it.history().point());
        let (mirror, catalog) = best.filter(|it| is_later(it.1)).unzip();
        let catalog = catalog.unwrap_or(&request.backup);
        let (history, set_aside) = (catalog.history(), set_aside(catalog, facts)?);
        outlines.retain(|it| !history.includes(it.point));
        let strangers = outlines.iter().flat_map(|it| &it.bookies).map(|it| it.0).collect();
        let is_foreign = |it: &&Response| it.point().is_some_and(|point| !history.includes(point));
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
    // The highest revision is not always the best: it may come from a rolled-back metastore. So we also read the newest
    // mirror among the bookies that have refused a rollback.
    let refuser = offers.iter().find(|it| it.1.survey.has_refused_rollback);
    let preferred = offers.first().into_iter().chain(refuser).map(|it| (it, true));
    let (mut best, mut known) = (None, backup.history());
    for (&(id, response), is_preferred) in preferred.chain(offers.iter().map(|it| (it, false))) {
        if !is_preferred && response.point().is_none_or(|it| known.includes(it)) {
            continue;
        }
        let mirror = response.mirrors.get(&None).ok_or(Need::Mirror(*id, None))?;
        let other = mirror.history();
        let is_better = match is_preferred {
            true => known.is_rolled_back || !known.includes(other.point()),
            false => known.was_rolled_back_from(other.point()) || other.includes(known.point()),
        };
        if is_better {
            (best, known) = (Some((response, mirror)), other);
        }
    }
    Ok(best)
}

/// Returns the mirrors for [`Sources::set_aside`]. Current mirrors are candidates too, because a bookie that was down
/// since the restore has not set its mirror aside yet.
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
            && revision < later.point().first_ledger
        {
            found.push(mirrors.get(&which).ok_or(Need::Mirror(id, which))?);
        }
    }
    Ok(found)
}
