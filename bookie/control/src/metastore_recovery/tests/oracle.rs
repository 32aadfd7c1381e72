//! Judges a recovery by the records that were confirmed.

use std::collections::BTreeSet;

use inkfast_catalog::Key;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{EntryId, LedgerMetadata};

use super::driver::Outcome;
use super::model::{Bookie, Record, ledger, log, new_metastore};
use super::story::{Case, Fate, Past, Source, Story};
use crate::metastore_recovery::{LOST_AND_FOUND, Report};

/// How a recovery has ended without a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Exact,
    Gap,
    GapAfterRefusal,
    /// No bookie responds, so there is no plan.
    Refused,
    /// No bookie that was running at the loss has responded with its disks, and the recovery has missed something that
    /// only such a bookie could tell.
    NoSurvivor,
    /// A log that no mirror has, and only missing bookies store, is created again.
    UnknownLog,
}

impl Verdict {
    pub(super) fn is_exception(self) -> bool {
        self > Self::Refused
    }
}

/// Recovers as an operator does, who accepts a loss only after a refusal.
pub(super) fn judge(case: &Case, story: &Story, source: Source) -> Result<Verdict, String> {
    let recover = |accepts_loss| story.cluster.recover(&story.request(case, source, accepts_loss));
    let Some(first) = recover(false) else {
        let is_needless = case.fates.iter().all(|it| matches!(it, Fate::Up | Fate::New));
        return require(!is_needless, "there is no plan").map(|()| Verdict::Refused);
    };
    let is_refused = first.prepared.plan.report().risks_loss();
    let is_fenced_in_vain = is_refused && first.fenced_below.is_some();
    let Outcome { prepared, respondents, fenced_below } =
        if is_refused { recover(true).ok_or("the loss cannot be accepted")? } else { first };
    require(fenced_below == Some(prepared.first_number), "a writer can confirm further records")?;
    let report = prepared.plan.report();
    let catalog = new_metastore(prepared.first_number, |rows| prepared.plan.write(rows));
    let responding = Vec::from_iter(
        story.cluster.bookies.iter().zip(&case.fates).filter(|it| respondents.contains(&it.0.id)),
    );
    let has_survivor = story.losses.iter().all(|running| {
        responding.iter().any(|(it, fate)| running.contains(&it.id) && **fate != Fate::Emptied)
    });
    // If no mirror was newer than the backup, no bookie has set one aside, and there is nothing to undo.
    let has_set_aside = story.cluster.bookies.iter().any(|it| !it.set_aside.is_empty());
    let is_undo = has_set_aside
        && has_survivor
        && case.past == Past::Restored
        && !case.fates.contains(&Fate::Failing);
    require(!(is_undo && is_fenced_in_vain), "a refused undo has fenced the writers")?;
    let mut running = story.cluster.bookies.iter().filter(|it| it.is_running);
    require(
        !is_undo || running.all(|it| respondents.contains(&it.id)),
        "an undo has not asked a bookie",
    )?;
    // A member's directory, or a given address that does not respond, can tell the recovery that bookies are missing.
    // That does not bring their records back, but the recovery must not lose them silently.
    let is_warned = !case.past.is_restored()
        && !case.fates.iter().any(|it| it.is_decommissioned())
        && (source == Source::Member
            || source == Source::AllAddresses
                && !case.past.is_rolled_back()
                && !case.fates.contains(&Fate::IdleInTheBackup));
    let ran_at_last_loss = story.losses.last().unwrap();
    let has_last_catalog = source == Source::Member || !ran_at_last_loss.is_disjoint(&respondents);
    let judged = Judged {
        case,
        story,
        catalog: &catalog,
        report,
        has_last_catalog,
        responding: responding.iter().map(|it| it.0).collect(),
        is_refused,
        has_survivor,
        may_overlook_records: !has_survivor && (is_refused || !is_warned),
    };
    judged.check()
}

/// Judges the `slow` story of a case, whose bookies have forgotten their tombstones. No deleted ledger may return that
/// stays deleted in the `quick` story, and no bookie may count as complete that the tombstones show to be incomplete.
pub(super) fn judge_forgetting(
    case: &Case,
    quick: &Story,
    slow: &Story,
    source: Source,
) -> Result<(), String> {
    judge(case, slow, source)?;
    // A restore from the backup has brought deleted ledgers back. Only its tombstone shows that an unsure bookie has no
    // entries of such a ledger, which the recovery otherwise keeps.
    let are_all_sure = case.fates.iter().all(|it| matches!(it, Fate::Up | Fate::New | Fate::Stale));
    let may_keep_empty_ledgers = case.past.is_restored() && !are_all_sure;
    let recover = |story: &Story| {
        let Outcome { prepared, .. } = story.cluster.recover(&story.request(case, source, true))?;
        let risks_loss = prepared.plan.report().risks_loss();
        let catalog = new_metastore(prepared.first_number, |rows| prepared.plan.write(rows));
        let mut returned = BTreeSet::new();
        for record in &story.cluster.records {
            let is_listed =
                ledger(&catalog, record.ledger).is_some_and(|it| it.writer == record.writer);
            let is_stored = story.cluster.bookies.iter().any(|bookie| bookie.has(record));
            let counts = is_stored || !may_keep_empty_ledgers;
            if is_listed && counts && story.cluster.deleted.contains(&record.writer) {
                returned.insert(record.writer);
            }
        }
        Some((returned, risks_loss))
    };
    let ((with_tombstones, was_risky), (without, is_risky)) = match (recover(quick), recover(slow))
    {
        (Some(of_quick), Some(of_slow)) => (of_quick, of_slow),
        (None, None) => return Ok(()),
        _ => return Err("only one of the two stories has a plan".to_owned()),
    };
    require(without.is_subset(&with_tombstones), "a deleted ledger is back")?;
    require(is_risky || !was_risky, "a possible loss is overlooked")
}

fn require(condition: bool, why: &str) -> Result<(), String> {
    condition.then_some(()).ok_or_else(|| why.to_owned())
}

struct Judged<'a> {
    case: &'a Case,
    story: &'a Story,
    /// The catalog of the new metastore.
    catalog: &'a Snapshot,
    report: Report,
    /// Whether a source or a responding bookie has the catalog from the last loss of the metastore.
    has_last_catalog: bool,
    responding: Vec<&'a Bookie>,
    /// Whether the operator had to accept a loss.
    is_refused: bool,
    has_survivor: bool,
    /// Whether the manual's exception for a recovery without a survivor applies. It covers only what the responding
    /// bookies cannot know: newer logs, positions and deletions, and which of two histories is the original.
    may_overlook_records: bool,
}

impl Judged<'_> {
    /// Excuses a violation that the manual excepts for a recovery without a survivor, and fails in any other recovery.
    fn excuse_without_survivor(&self, violation: &str) -> Result<Verdict, String> {
        require(self.may_overlook_records, violation)?;
        Ok(Verdict::NoSurvivor)
    }

    /// Returns whether the new catalog makes a bookie delete a record.
    fn deletes(&self, record: &Record) -> bool {
        self.catalog.get(&Key::Deleted(record.ledger)).is_some()
            && self.story.cluster.bookies.iter().any(|bookie| bookie.has(record))
    }

    /// Returns whether a responding bookie stores a record.
    fn is_reported(&self, record: &Record) -> bool {
        self.responding.iter().any(|bookie| bookie.has(record))
    }

    /// Returns whether the operator has given up a reported record with its history. The recovery must have refused to
    /// choose between two histories, and have named the record's bookies. It must also keep the ledger in lost+found,
    /// unless the chosen history has issued the same id.
    fn is_in_rejected_history(&self, record: &Record) -> bool {
        if !self.is_refused || !self.report.is_contested || !self.is_reported(record) {
            return false;
        }
        let Some(metadata) = ledger(self.catalog, record.ledger) else { return false };

        let is_kept = metadata.namespace == LOST_AND_FOUND;
        let is_id_taken = metadata.writer != record.writer;
        let mut holders = self.responding.iter().filter(|bookie| bookie.has(record));
        let are_holders_named =
            holders.all(|bookie| self.report.foreign_bookies.contains(&bookie.address()));
        are_holders_named && (is_kept || is_id_taken)
    }

    fn check(&self) -> Result<Verdict, String> {
        let (cluster, mut verdict) = (&self.story.cluster, Verdict::Exact);
        for (index, record) in cluster.records.iter().enumerate() {
            let found = log(self.catalog, record.log);
            let checked = match &found {
                _ if self.case.past.is_restored() && ["dropped", "brief"].contains(&record.log) => {
                    self.check_deleted(record, found.as_ref())
                }
                _ if cluster.deleted.contains(&record.writer) => Ok(Verdict::Exact),
                Some(log) if self.story.foreign.contains(&index) => self.check_foreign(record, log),
                Some(log) => self.check_record(record, log),
                None => self.check_forgotten(record),
            };
            verdict =
                verdict.max(checked.map_err(|why| format!("{why}: {record:?} in {found:?}"))?);
        }
        let has_gap = log(self.catalog, "orders").is_some_and(|it| it.restored.is_some());
        require(!self.must_be_exact() || !has_gap && !self.is_refused, "the restore is not exact")?;
        Ok(match verdict {
            Verdict::Exact | Verdict::Gap if self.is_refused => Verdict::GapAfterRefusal,
            Verdict::Exact if has_gap => Verdict::Gap,
            verdict => verdict,
        })
    }

    /// Returns whether the manual promises a recovery without a refusal or a gap.
    fn must_be_exact(&self) -> bool {
        let Case { fates, past, replication, .. } = self.case;
        let missing = fates
            .iter()
            .filter(|it| !matches!(it, Fate::Up | Fate::New | Fate::Stale | Fate::Removed))
            .count();
        let has_changed = fates
            .iter()
            .any(|it| *it == Fate::Emptied || *it == Fate::Truncated || it.is_decommissioned());
        // An undo cannot remove the gap of a log that is newer than all mirrors.
        let mut set_aside = self.story.cluster.bookies.iter().flat_map(|it| &it.set_aside);
        let was_exact =
            self.story.cluster.records.iter().all(|it| it.log != "orders" || it.position < 100);
        self.has_survivor
            && was_exact
            && missing < replication.ack_quorum()
            && match past {
                Past::Nothing => true,
                Past::Recovered => !fates.iter().any(|it| it.is_rare()),
                Past::Restored => !has_changed && set_aside.any(|it| log(it, "orders").is_some()),
                Past::RolledBack => !fates.contains(&Fate::Stale),
                Past::RestoredAtOnce | Past::RolledBackUnnoticed => false,
            }
    }

    /// Checks a record whose log is missing after the recovery. A recovery notices that missing bookies matter only
    /// through the quorums of the logs that it knows, so it can overlook a log that only those bookies store.
    fn check_forgotten(&self, record: &Record) -> Result<Verdict, String> {
        if self.case.past.is_rolled_back() && !self.has_survivor && record.log == "dropped" {
            // The other history has deleted this log, and no bookie can tell which history is the original.
            return Ok(Verdict::NoSurvivor);
        }
        require(!self.deletes(record), "a record is deleted")?;
        if self.is_in_rejected_history(record) {
            return self.excuse_without_survivor("a log of the original history is forgotten");
        }
        let is_kept = |it: &Bookie| it.has(record) && !self.catalog.is_decommissioned(it.id);
        // Without a mirror that is newer than the backup, nothing shows that a bookie was emptied or given up since.
        let has_dropped_replicas = |it: &Fate| *it == Fate::Emptied || it.is_decommissioned();
        let is_excused = self.is_refused
            || self.case.past == Past::RestoredAtOnce
                && self.case.fates.iter().any(has_dropped_replicas)
            || log(self.catalog, "orders").is_none()
            || !self.story.cluster.bookies.iter().any(is_kept);
        require(!self.is_reported(record), "a log that was found is forgotten")?;
        if is_excused {
            return Ok(Verdict::UnknownLog);
        }
        self.excuse_without_survivor("a log is forgotten")
    }

    /// A log that was deleted since a recovery returns only if the backup had none of its segments.
    fn check_deleted(
        &self,
        record: &Record,
        found: Option<&LogMetadata>,
    ) -> Result<Verdict, String> {
        let was_deleted = self.story.cluster.deleted.contains(&record.writer);
        let has_tombstone = self
            .responding
            .iter()
            .any(|it| it.replicas.get(&record.ledger).is_some_and(|it| it.deleted));
        let is_known = record.log == "brief" || has_tombstone;
        let is_back = found.is_some() && was_deleted && is_known;
        if !is_back {
            return Ok(Verdict::Exact);
        }
        // The manual says that deleted logs may be back after an undo. We accept that only if all catalogs are older
        // than the deletion.
        require(!self.has_last_catalog, "a log is back although its deletion is known")?;
        self.excuse_without_survivor("a deleted log is back")
    }

    fn check_foreign(&self, record: &Record, log: &LogMetadata) -> Result<Verdict, String> {
        let last = ledger(self.catalog, log.last().ledger);
        let end =
            log.last().first + last.as_ref().and_then(LedgerMetadata::entry_count).unwrap_or(0);
        let is_next = record.position >= end && !log.has_uncertain_end(last.as_ref());
        if is_next {
            return self.excuse_without_survivor("a position of another history is used again");
        }
        Ok(Verdict::Exact)
    }

    fn check_record(&self, record: &Record, log: &LogMetadata) -> Result<Verdict, String> {
        let holders = Vec::from_iter(self.story.cluster.bookies.iter().filter(|it| it.has(record)));
        // The log "taken" was taken over after the restore, so it has continued without its records from after the
        // backup.
        let is_left_out = self.case.past.is_restored() && record.log == "taken";
        require(!self.deletes(record), "a record is deleted")?;
        let index = log.segment_of(record.position);
        let metadata = index.and_then(|it| ledger(self.catalog, log.segments[it].ledger));
        let (Some(index), count) =
            (index, metadata.as_ref().and_then(LedgerMetadata::entry_count).unwrap_or(0))
        else {
            // The positions before the first one are reported as trimmed.
            return self.check_absent(record, is_left_out);
        };
        let entry = record.position - log.segments[index].first;
        let Some(metadata) = metadata.as_ref().filter(|_| entry < count) else {
            let verdict = self.check_absent(record, is_left_out)?;
            let is_last = index + 1 == log.segments.len();
            if is_last && !log.has_uncertain_end(metadata.as_ref()) {
                require(!self.is_in_rejected_history(record), "a forked log has no gap")?;
                return self.excuse_without_survivor("a position is used again");
            }
            return Ok(verdict);
        };
        if (metadata.writer, entry) != (record.writer, record.entry) {
            // Without a survivor, the recovery may see only the rolled-back history, which has already confirmed this
            // position a second time. The position must then have exactly that second record.
            let foreign_records = &self.story.cluster.records[self.story.foreign.clone()];
            let was_confirmed_twice = foreign_records.iter().any(|other| {
                (other.log, other.position) == (record.log, record.position)
                    && (other.writer, other.entry) == (metadata.writer, entry)
            });
            require(was_confirmed_twice, "a position has another record")?;
            self.check_absent(record, is_left_out)?;
            return self.excuse_without_survivor("a position has the record of another history");
        }
        let ensemble = &metadata.fragment_of(EntryId::new(entry)).ensemble;
        let is_named =
            |it: &&Bookie| ensemble.contains(&it.id) && !self.catalog.is_decommissioned(it.id);
        let is_findable = self.is_reported(record)
            || holders.iter().any(|it| ensemble.contains(&it.id))
                && !is_left_out
                && self.case.past == Past::Restored;
        require(holders.iter().any(is_named) || !is_findable, "a record cannot be read")
            .map(|()| Verdict::Exact)
    }

    /// A record may be in a gap unless an ack quorum of the responding bookies has it.
    fn check_absent(&self, record: &Record, is_left_out: bool) -> Result<Verdict, String> {
        let is_found = self.responding.iter().filter(|it| it.has(record)).count()
            >= self.case.replication.ack_quorum();
        if is_found && self.is_in_rejected_history(record) {
            return self.excuse_without_survivor("a record of the original history is left out");
        }
        require(!is_found || is_left_out, "a record that was found is left out")
            .map(|()| Verdict::Gap)
    }
}
