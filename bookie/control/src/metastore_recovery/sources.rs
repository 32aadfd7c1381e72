//! Chooses the catalog that a recovery starts from: the newest mirror, unless the backup continues its history.
//!
//! # Terms
//! - A *point* names one state of the catalog. A *summary* is a catalog's point, and its bookies with their addresses.
//! - A *survey* is what a bookie reports about itself, such as the revision of its mirror.
//! - A *foreign* bookie has followed another history than the recovered one, which is *our* history.
//! - A bookie *sets aside* its mirror, in a separate file, when an older backup is restored without the bookies.
//!
//! This module does no I/O. A function that lacks a response or a mirror returns a `Need` as its error. The recovery
//! then fetches that fact, and chooses again.
//!
//! # Example
//! Each leader of the metastore begins an *era*, and an era and a revision together name one state of the catalog.
//!
//! ```text
//! original history:     era A: ... 100 ... 150             mirrored by b1 and b2
//!                                    \
//! rolled-back history:                era B: 101 ... 180   mirrored by b3
//! ```
//!
//! 1. The members' disks are copied at revision 100, and bookie b3 stops. The metastore continues to revision 150.
//! 2. The members start from the copies, and begin era B. Only b3 reaches them. It has seen nothing that they lack, so
//!    it follows them to revision 180.
//! 3. Then b1 reaches them, finds that they lack revision 150 of era A, and refuses them.
//! 4. The recovery first takes the mirror of b3, which has the highest revision.
//! 5. It then reads the mirror of b1, because b1 has refused a metastore. The history of b3 lacks revision 150 of era
//!    A, so the mirror of b1 wins. The mirror of b2 has nothing new, and is not read. Bookie b3 is now *foreign*.
//!
//! Without step 3, the mirror of b1 still wins, because it has got further in era A than the history of b3, and a
//! rolled-back metastore continues no era. But no bookie has seen the rollback, so the recovery needs `--accept-loss`.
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
//! - if a leader's memory was rolled back too, and it reaches its old revision before a bookie asks.
//!
//! Even then, a bookie neither deletes nor serves the entries of a ledger as those of another one with the same id,
//! because a request also names the ledger's writer. A replica that only a recovery has written before 0.1.5 has no
//! stored writer, and lacks that protection. So does a deletion whose record was folded into the deleted ids, if the
//! bookie still follows the rolled-back metastore an hour or two after that deletion.
//!
//! The members detect a divergence only through a member with the newer history. That records its applied index every
//! 100 ms, so a crash can hide its last changes. Only about the last 100 terms are compared, and a leader that caught
//! up from a snapshot knows only the terms since then. If the returning member wins an election first, the members with
//! the other history stop instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::deleted_ids::DeletedIds;
use inkfast_catalog::history::History;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::BookieId;

use super::Request;
use super::facts::{Facts, Need, Peer, Response, SnapshotSummary, Target, WhichMirror};

/// The catalogs that a recovery uses.
pub(super) struct Sources<'a> {
    /// The catalog to start from. Its history is the recovered one, or *our* history.
    pub(super) catalog: &'a Snapshot,
    /// The bookie whose mirror is `catalog`, or `None` if `catalog` is the backup.
    pub(super) mirror_bookie: Option<&'a Peer>,
    /// For each earlier restore from a backup alone, the newest mirror from before it. The latest restore comes first.
    pub(super) mirrors_before_restores: Vec<&'a Snapshot>,
    /// The responding bookies that have followed another history.
    pub(super) foreign: BTreeSet<BookieId>,
    /// The ledgers that these bookies may have deleted and forgotten in their history.
    pub(super) deleted_by_foreign: DeletedIds,
    /// The bookies that another history knows. They may have confirmed records in it, even if they were idle.
    pub(super) named_by_other_history: BTreeSet<BookieId>,
}

/// A catalog that a recovery could start from.
struct Candidate<'a> {
    catalog: &'a Snapshot,
    history: History,
    /// The bookie whose mirror is `catalog`, or `None` if `catalog` is the backup.
    bookie: Option<&'a Peer>,
}

/// Where a mirror can be read: a bookie, and one of the mirrors that it has announced.
struct MirrorLocation<'a> {
    bookie: &'a Response,
    which: WhichMirror,
}

impl<'a> Sources<'a> {
    /// Chooses the sources. An error is not a failure: it names the fact that the choice needs next.
    pub(super) fn choose(request: &'a Request, facts: &'a Facts) -> Result<Self, Need> {
        let summaries = all_summaries(request, facts);
        let unasked = next_bookies_to_ask(request, facts, &summaries);
        if !unasked.is_empty() {
            return Err(Need::Responses(unasked));
        }

        let chosen = choose_catalog(&request.backup, facts)?;
        let foreign = foreign_bookies(&chosen.history, facts);
        Ok(Self {
            catalog: chosen.catalog,
            mirror_bookie: chosen.bookie,
            mirrors_before_restores: mirrors_before_restores(chosen.catalog, facts)?,
            deleted_by_foreign: deleted_ids_of(&foreign, facts)?,
            foreign,
            named_by_other_history: named_by_other_history(&chosen.history, &summaries),
        })
    }

    /// Returns whether any mirror from before an undone restore allows that a bookie was in service. We check them all,
    /// because a restore brings back the bookies that were decommissioned after its backup.
    pub(super) fn may_have_run_before_restore(&self, bookie: BookieId) -> bool {
        self.mirrors_before_restores.iter().any(|mirror| !mirror.is_decommissioned(bookie))
    }
}

impl<'a> Candidate<'a> {
    fn of_backup(backup: &'a Snapshot) -> Self {
        Self { catalog: backup, history: backup.history(), bookie: None }
    }

    /// Returns a bookie's current mirror, or the need for it if it has not been read yet.
    fn of_mirror(bookie: &'a Response) -> Result<Self, Need> {
        let mirror = bookie.mirror(WhichMirror::Current)?;
        Ok(Self { catalog: mirror, history: mirror.history(), bookie: Some(&bookie.peer) })
    }

    /// Returns whether this catalog makes `other` unnecessary: it has all changes of `other`, and no bookie has
    /// reported that its metastore was rolled back.
    fn supersedes(&self, other: &Self) -> bool {
        self.history.includes(other.history.point()) && !self.history.is_rolled_back
    }
}

/// Returns the deleted ids in the mirrors of some bookies. An error names a mirror that must be read first. Only the
/// newest mirror of each history is needed.
fn deleted_ids_of(bookies: &BTreeSet<BookieId>, facts: &Facts) -> Result<DeletedIds, Need> {
    let responses = bookies.iter().map(|bookie| &facts.responses[bookie]);
    let mut newest_first: Vec<&Response> = responses.filter(|bookie| bookie.has_mirror()).collect();
    newest_first.sort_by_key(|bookie| Reverse(bookie.survey.mirror_revision));

    let mut deleted = DeletedIds::default();
    let mut histories: Vec<History> = Vec::new();
    for bookie in newest_first {
        // A release whose mirror has no era forgets no tombstone.
        let Some(point) = bookie.point() else { continue };
        if !histories.iter().any(|history| history.includes(point)) {
            let mirror = bookie.mirror(WhichMirror::Current)?;
            deleted.add_snapshot(mirror);
            histories.push(mirror.history());
        }
    }
    Ok(deleted)
}

/// Returns the summaries of all catalogs that we have so far: the operator's sources, and the mirrors that were read.
fn all_summaries(request: &Request, facts: &Facts) -> Vec<SnapshotSummary> {
    let mut summaries = request.summaries.clone();
    for response in facts.responses.values() {
        for mirror in response.mirrors.values() {
            summaries.push(SnapshotSummary::of(mirror));
        }
    }
    summaries.push(SnapshotSummary::of(&request.backup));
    summaries
}

/// Returns the bookies to ask next, or none if all were asked. The addresses that the operator has given come first.
/// Afterwards we ask every other bookie that a catalog names, because it may have a newer mirror.
fn next_bookies_to_ask(
    request: &Request,
    facts: &Facts,
    summaries: &[SnapshotSummary],
) -> Vec<Target> {
    let mut unasked = BTreeSet::new();
    for address in &request.bookies {
        // The operator gives only an address, so the id is unknown until the bookie responds.
        let target = Target { id: None, addresses: vec![address.clone()] };
        if !facts.asked.contains(&target) {
            unasked.insert(target);
        }
    }
    if !unasked.is_empty() {
        return unasked.into_iter().collect();
    }

    for summary in summaries {
        for (id, addresses) in &summary.bookies {
            let target = Target { id: Some(*id), addresses: addresses.clone() };
            if !facts.asked.contains(&target) && !facts.responses.contains_key(id) {
                unasked.insert(target);
            }
        }
    }
    unasked.into_iter().collect()
}

/// Chooses the catalog to recover from: the backup, or a bookie's current mirror. An error names a mirror that must be
/// read first.
///
/// Normally the highest revision wins. But suppose that the metastore reached revision 150, was rolled back to 100, and
/// then continued to 180. A mirror of revision 150 has the original history, and wins over a mirror of revision 180.
fn choose_catalog<'a>(backup: &'a Snapshot, facts: &'a Facts) -> Result<Candidate<'a>, Need> {
    let winner = challenge_with_mirrors(Candidate::of_backup(backup), facts)?;

    // The backup may have dropped out before it was compared with the winner. In the example, a backup taken at the
    // original revision 150 loses to the mirror of 180, which may in turn lose to an original mirror of only 140.
    let backup_candidate = Candidate::of_backup(backup);
    if backup_candidate.supersedes(&winner) {
        return Ok(backup_candidate);
    }
    Ok(winner)
}

/// Compares the bookies' current mirrors in turn with the `best` catalog so far, and returns the last winner. After a
/// rollback of the metastore, a mirror of the original history wins even over a higher revision. An error names a
/// mirror that must be read first.
fn challenge_with_mirrors<'a>(
    mut best: Candidate<'a>,
    facts: &'a Facts,
) -> Result<Candidate<'a>, Need> {
    let mut newest_first: Vec<&Response> =
        facts.responses.values().filter(|bookie| bookie.has_mirror()).collect();
    newest_first.sort_by_key(|bookie| Reverse(bookie.survey.mirror_revision));

    // Normally the mirror with the highest revision wins.
    if let Some(newest) = newest_first.first() {
        best = take_mirror_unless_superseded(best, newest)?;
    }

    // A bookie refuses a metastore that lacks changes which the bookie has seen. Its mirror has the original history.
    let refuser = newest_first.iter().find(|bookie| bookie.survey.has_refused_rollback);
    if let Some(refuser) = refuser {
        best = take_mirror_unless_superseded(best, refuser)?;
    }

    // Any other mirror wins only if it continues `best`, or has the history from which `best` was rolled back.
    for bookie in newest_first {
        if is_mirror_proven_better(bookie, &best.history)? {
            best = Candidate::of_mirror(bookie)?;
        }
    }
    Ok(best)
}

/// Returns the bookie's mirror, unless the best candidate so far supersedes it. So if the two have different
/// histories, the mirror wins without any proof that it is the original.
fn take_mirror_unless_superseded<'a>(
    best: Candidate<'a>,
    bookie: &'a Response,
) -> Result<Candidate<'a>, Need> {
    assert!(bookie.has_mirror(), "only a bookie with a mirror can be preferred");
    let mirror = Candidate::of_mirror(bookie)?;
    if best.supersedes(&mirror) { Ok(best) } else { Ok(mirror) }
}

/// Returns whether a bookie's mirror continues the `best` history so far, or is the original from which that history
/// was rolled back. An error means that the mirror must be read first.
fn is_mirror_proven_better(bookie: &Response, best: &History) -> Result<bool, Need> {
    let Some(announced_point) = bookie.point() else { return Ok(false) };
    if best.includes(announced_point) {
        // The mirror has no change that `best` lacks, so it need not be read.
        return Ok(false);
    }

    let mirror_history = bookie.mirror(WhichMirror::Current)?.history();
    let continues_best = mirror_history.includes(best.point());
    let is_original = best.was_rolled_back_from(mirror_history.point());
    Ok(continues_best || is_original)
}

/// Returns the responding bookies whose mirror has changes that `our_history`, the one being recovered, lacks. A bookie
/// that reports no era does not count: after a rollback, two histories can have the same revision.
fn foreign_bookies(our_history: &History, facts: &Facts) -> BTreeSet<BookieId> {
    let mut foreign = BTreeSet::new();
    for response in facts.responses.values() {
        if let Some(point) = response.point()
            && !our_history.includes(point)
        {
            foreign.insert(response.peer.id);
        }
    }
    foreign
}

/// Returns the bookies of all catalogs with changes that `our_history`, the one being recovered, lacks.
fn named_by_other_history(
    our_history: &History,
    summaries: &[SnapshotSummary],
) -> BTreeSet<BookieId> {
    let mut bookies = BTreeSet::new();
    for summary in summaries {
        if !our_history.includes(summary.point) {
            bookies.extend(summary.bookies.iter().map(|(id, _addresses)| *id));
        }
    }
    bookies
}

/// Returns one mirror for each restore that has used only a backup: the newest one that precedes it. The latest restore
/// comes first.
///
/// Suppose that `catalog` was restored from a backup of revision 100, and continued at revision 1000. Then the restore
/// has lost the revisions 101 to 999, and we take the newest mirror among these. That mirror may itself descend from
/// an earlier restore, so the search continues among the revisions that the earlier restore has lost.
fn mirrors_before_restores<'a>(
    catalog: &'a Snapshot,
    facts: &'a Facts,
) -> Result<Vec<&'a Snapshot>, Need> {
    let mut mirrors = Vec::new();
    let mut history = catalog.history();
    let newest_first = mirror_locations_by_revision(facts).into_iter().rev();
    for (revision, location) in newest_first {
        if was_lost_by_restore(revision, &history) {
            let mirror = location.bookie.mirror(location.which)?;
            mirrors.push(mirror);
            history = mirror.history();
        }
    }
    Ok(mirrors)
}

/// Returns whether a history begins with a restore from a backup alone, and `revision` is after that backup but before
/// the restore.
fn was_lost_by_restore(revision: u64, history: &History) -> bool {
    let Some(backup_revision) = history.backup_revision else { return false };
    // A restored metastore continues its revisions and its ledger ids at the same number.
    let restore_revision = history.point().first_ledger;
    backup_revision < revision && revision < restore_revision
}

/// Returns for each mirrored revision one bookie from which the mirror can be read.
///
/// After a restore from a backup alone, a bookie keeps its newer mirror in a separate file: it *sets it aside*. A
/// bookie that has been down since the restore has not done that yet, so its current mirror counts too.
fn mirror_locations_by_revision(facts: &Facts) -> BTreeMap<u64, MirrorLocation<'_>> {
    let mut locations = BTreeMap::new();
    for bookie in facts.responses.values() {
        for &revision in &bookie.survey.set_aside {
            locations.insert(
                revision,
                MirrorLocation { bookie, which: WhichMirror::SetAside { revision } },
            );
        }
        locations.insert(
            bookie.survey.mirror_revision,
            MirrorLocation { bookie, which: WhichMirror::Current },
        );
    }
    locations
}
