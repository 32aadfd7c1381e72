//! The second step of a recovery: decides from the facts alone.

use inkfast::Error;
use inkfast_catalog::Key;
use inkfast_metastore::state::LEAP;
use inkfast_protocol::LedgerId;

use super::facts::{Facts, Listing, Need, Response};
use super::plan::Plan;
use super::sources::Sources;
use super::standing::Bookies;
use super::undo::{Undo, may_have_run};
use super::{Prepared, Request};

pub(super) enum Step {
    Gather(Need),
    Apply(Box<Prepared>),
}

/// Returns the next step, or a refusal. A plan that [risks a loss](super::Report::risks_loss) is returned for its
/// report, and cannot be written unless the operator accepts that.
pub(super) fn decide(
    request: &Request,
    facts: &Facts,
    listing: Option<Listing>,
) -> Result<Step, Error> {
    let sources = match Sources::choose(request, facts) {
        Ok(sources) => sources,
        Err(need) => return Ok(Step::Gather(need)),
    };
    check(request, facts, listing.as_ref())?;
    let (catalog, responses) = (sources.catalog, facts.responses.values());
    let seen = responses.clone().map(|it| it.survey.generation.max(it.survey.mirror_revision));
    let first_number = above(request.first_number, seen.fold(catalog.revision, u64::max))?;
    let takes_part = |id| !catalog.is_decommissioned(id) || may_have_run(id, &sources.set_aside);
    let mut taking_part = responses.filter(|it| takes_part(it.peer.id));
    let ids = taking_part.clone().map(|it| it.peer.id).collect();
    let Some(mut listing) = listing else {
        // A recovery that ends in a refusal should not have fenced any writer. So the first listing fences only if no
        // refusal is expected: every bookie has responded with all its entries, or the operator accepts a loss.
        let is_certain = facts.failures.is_empty()
            && sources.set_aside.is_empty()
            && taking_part.all(|it| it.survey.is_complete && !it.is_behind(catalog));
        let fences = !request.is_dry_run && (is_certain || request.accepts_loss);
        return Ok(Step::Gather(Need::Listing(ids, fences.then_some(first_number))));
    };
    let mut snapshot = request.backup.clone();
    snapshot.update(catalog.clone());
    // A bookie that has followed another history may have deleted a ledger that still exists in ours. We ignore its
    // tombstone, and count the bookie as incomplete, because its replica is gone.
    for (id, holdings) in &mut listing.ledgers {
        let is_listed = || catalog.keys.contains_key(&Key::Ledger(*id).to_string());
        let foreign =
            holdings.extract_if(.., |bookie, it| it.deleted && sources.foreign.contains(bookie));
        listing.is_complete.extend(foreign.filter(|_| is_listed()).map(|it| (it.0, false)));
    }
    let undo = Undo::apply(&mut snapshot, &sources, facts, &listing);
    let bookies = Bookies::classify(&snapshot, &sources, &undo, facts, &listing);
    let (is_exact, history, failures) =
        (bookies.can_close, catalog.history(), facts.failures.clone());
    let plan = Plan::new(snapshot, &undo, bookies, listing.ledgers)?;
    let first_number = above(listing.fenced_below.unwrap_or(first_number), plan.highest_ledger())?;
    if plan.may_proceed(request) && listing.fenced_below != Some(first_number) {
        return Ok(Step::Gather(Need::Listing(ids, Some(first_number))));
    }
    let has_foreign_source = !history.includes(request.backup.history().point())
        || request.outlines.iter().any(|it| !history.includes(it.point));
    let mirror = sources.mirror.map(|it| it.peer.address.clone());
    let prepared = Prepared { plan, first_number, mirror, has_foreign_source, failures, is_exact };
    Ok(Step::Apply(Box::new(prepared)))
}

/// Refuses a recovery without a bookie, or beside a running metastore.
fn check(request: &Request, facts: &Facts, listing: Option<&Listing>) -> Result<(), Error> {
    if listing.map_or(facts.responses.is_empty(), |it| it.is_complete.is_empty()) {
        let failures: Vec<_> =
            facts.failures.iter().map(|(at, it)| format!("{at}: {it}")).collect();
        return Err(Error::NotEnoughBookies(match failures.is_empty() {
            true => "no source has the address of a bookie: pass --bookies".to_owned(),
            false => format!(
                "no bookie responds ({}); if all bookies are lost, only `inkfast archive restore --all` can bring logs back, \
                 into a new cluster; otherwise start them",
                failures.join("; ")
            ),
        }));
    }
    match facts.responses.values().find(|it| it.survey.has_metastore && !request.is_dry_run) {
        Some(Response { peer, .. }) => Err(Error::Invalid(format!(
            "bookie {} still reaches a metastore: stop all its members first, or pass --dry-run",
            peer.address
        ))),
        None => Ok(()),
    }
}

/// Returns `first_number` if it is above `issued`, a number that the old metastore has used. If not, returns a number
/// well above `issued`.
fn above(first_number: u64, issued: u64) -> Result<u64, Error> {
    let first = if issued < first_number { first_number } else { issued.saturating_add(LEAP) };
    let exhausted =
        || Error::Invalid(format!("a bookie has seen the id {issued}, and no higher one is left"));
    LedgerId::new(first).map(LedgerId::get).ok_or_else(exhausted)
}
