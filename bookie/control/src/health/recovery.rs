//! What concerns a recovery of the metastore: whether one is needed, would be exact, or can bring records back.
//!
//! The *doubt* of a recovery is the set of bookies that are down, or may have lost entries.

use std::collections::BTreeSet;

use inkfast::placement::Site;
use inkfast_catalog::history::History;
use inkfast_protocol::BookieId;
use inkfast_protocol::log::RestoreCause;

use super::code::Code;
use super::finding::Finding;
use crate::absence::IF_LOST;
use crate::bookies::{Bookie, Bookies};
use crate::logs::Logs;
use crate::metastore_recovery::doubt::{Doubt, Presence, Unsure};
use crate::text::{Sample, subject};

/// The advice has no addresses, because an outdated metastore lacks the bookies that may have the newest records.
const RECOVER: &str = "stop all members, start all bookies, and run `inkfast metastore recover --dir NEW-DIR --bookies \
                       ADDR,...` with the address of every bookie, even of those that are not listed here";

/// Returns the only finding that counts while the metastore is rolled back.
pub(super) fn of_rollback(history: &History) -> Option<Finding> {
    history.is_rolled_back.then(|| {
        let text = format!(
            "the metastore was rolled back, and lacks changes that a bookie has seen, so the bookies accept no \
             writer: {RECOVER}"
        );
        Finding::unhealthy(Code::MetastoreRolledBack, text)
    })
}

/// Names the bookies that the takeovers after a recovery or restore wait for.
pub(super) fn of_missing(missing: &BTreeSet<BookieId>) -> Option<Finding> {
    let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
    (!missing.is_empty()).then(|| {
        let text = format!(
            "the metastore was recovered or restored, and logs with a possible gap cannot be taken over until \
             these bookies have registered: {}; wait for those that are running, and start the others; {IF_LOST}",
            missing.join(", ")
        );
        Finding::unhealthy(Code::BookieMissingSinceRestore, text)
    })
}

/// Says what a recovery can bring back after a restore from a backup alone, until all logs are taken over. Such a
/// restore has not asked the bookies.
pub(super) fn of_backup(bookies: &Bookies, logs: &Logs) -> Option<Finding> {
    // A recovery needs a mirror that is newer than the backup, which a bookie sets aside after the restore.
    if !bookies.iter().any(|bookie| bookie.has_set_aside) {
        return None;
    }

    let mut awaiting_takeover = Sample::default();
    for (name, log) in logs.iter() {
        // A log stays marked as restored until its next takeover.
        if matches!(log.restored, Some(RestoreCause::BackupAlone | RestoreCause::Unknown)) {
            awaiting_takeover.add_log(name);
        }
    }

    let has_logs = logs.iter().next().is_some();
    let later_records = match awaiting_takeover.describe("log") {
        Some(names) => format!(", and the later records of {names} until each is taken over"),
        // All logs have been taken over since the restore.
        None if has_logs => return None,
        // The backup had no log that still exists, but the logs that were created after it can return.
        None => String::new(),
    };

    let text = format!(
        "the metastore was restored from a backup alone, and the bookies can still recover the logs that were \
         created after it{later_records}: before you follow other advice, {RECOVER}"
    );
    Some(Finding::warning(Code::RestoredFromBackup, text).about(&awaiting_takeover))
}

/// Returns how a recovery would see a bookie if the metastore were lost now.
const fn presence(bookie: &Bookie) -> Presence {
    if bookie.entry.is_running {
        Presence::Registered
    } else if bookie.entry.is_replaced {
        Presence::Replaced
    } else {
        Presence::Stopped
    }
}

/// Warns of the logs that would get a gap if the metastore were lost now.
pub(super) fn of_doubt(bookies: &Bookies, logs: &Logs) -> Option<Finding> {
    // A bookie that is down or refilling could not tell a recovery all that it has stored.
    let unsure_bookies = || bookies.iter().filter(|bookie| bookie.is_down() || bookie.is_refilling);
    let to_unsure = |bookie: &Bookie| Unsure {
        site: Some(Site::of(&bookie.entry.registration)),
        presence: presence(bookie),
        has_ledgers: bookie.ledger_count() > 0,
    };
    let doubt = Doubt {
        bookies: unsure_bookies().map(|bookie| (bookie.id, to_unsure(bookie))).collect(),
        unknown_count: 0,
    };

    // These bookies may hide records of a log's open segment, or a whole new segment. The ensemble of a new segment is
    // not known, so we pass an empty one.
    let mut affected = Sample::default();
    for (name, takeover) in logs.takeovers() {
        let is_open_hidden =
            takeover.open.is_some_and(|open| doubt.may_hide(open.rule, &open.fragment.ensemble));
        if is_open_hidden || doubt.may_hide(takeover.rule, &[]) {
            affected.add_log(name);
        }
    }

    let names =
        Vec::from_iter(unsure_bookies().filter(|bookie| bookie.is_in_use()).map(Bookie::name));
    let text = format!(
        "a recovery of the metastore would leave a gap in {} while {} unavailable or refilling",
        affected.describe("log")?,
        subject("bookie", &names)
    );
    Some(Finding::warning(Code::RecoveryWouldLeaveGap, text).about(&affected))
}
