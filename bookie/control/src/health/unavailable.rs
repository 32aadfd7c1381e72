//! Finds the ledgers that cannot be read, recovered or written now, and names the bookies that they need.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::{BookieId, LedgerId};
use inkfast_text::shell::CommandLine;

use super::code::Code;
use super::finding::Finding;
use crate::absence::IF_LOST;
use crate::availability::{self, accepts_write_backs};
use crate::bookies::{Bookie, Bookies};
use crate::ends::OpenLedger;
use crate::failover::{Failover, Takeover};
use crate::open_ledgers::OpenLedgers;
use crate::text::{ADD_SPARE, RECOVER_ABANDONED, Sample};
use crate::unreadable::Unreadable;

/// The ledgers that are not available, including the segments of logs. A ledger can be in several sets.
#[derive(Debug, Default)]
pub struct Unavailable {
    /// The ledgers with an entry that has no complete replica on a running bookie.
    pub unreadable: BTreeSet<LedgerId>,
    /// The open ledgers that a recovery could not close.
    pub unrecoverable: BTreeSet<LedgerId>,
    /// The open ledgers whose writer would have no ack quorum, even with spare bookies.
    pub unwritable: BTreeSet<LedgerId>,
}

/// The result of a search for unavailable ledgers.
pub(super) struct Found {
    pub(super) ledgers: Unavailable,
    pub(super) findings: Vec<Finding>,
    /// Whether every ledger is known to have the replicas that its re-replication needs.
    pub(super) has_sources: bool,
}

/// The ledgers of one finding.
#[derive(Default)]
struct Affected {
    ledgers: Sample,
    /// The bookies whose absence is the cause.
    needed: BTreeSet<BookieId>,
}

impl Unavailable {
    /// Returns whether all ledgers are available.
    pub fn is_empty(&self) -> bool {
        self.unreadable.is_empty() && self.unrecoverable.is_empty() && self.unwritable.is_empty()
    }
}

/// Judges the audited ledgers by the state of the bookies.
pub(super) fn find(bookies: &Bookies, open: &OpenLedgers, scanned: &Unreadable) -> Found {
    let roster = bookies.serving_roster();
    let mut ledgers = Unavailable::default();
    let mut unreadable = Affected::default();
    let out: Vec<_> = bookies.iter().filter(|bookie| bookie.is_out()).collect();
    for (ledger, log) in scanned.iter() {
        ledgers.unreadable.insert(ledger);
        unreadable.ledgers.add_ledger(ledger, log);
        let holders = out.iter().filter(|bookie| bookie.has_replica_of(ledger));
        unreadable.needed.extend(holders.map(|bookie| bookie.id));
    }

    let mut unrecoverable = Affected::default();
    let mut can_fence_all = true;
    let mut unwritable = Affected::default();
    let mut has_stopped_writer = false;
    let mut without_successor = BTreeMap::<_, Sample>::new();
    let mut failover = Failover::new(bookies.roster());
    for (open, writer) in open.iter() {
        let end = availability::of_end(&roster, open);
        // If all bookies take part, only those in limbo can block a recovery. The search for lost ends judges that.
        let takes_part = |id: &BookieId| roster.bookies.get(id).is_some_and(accepts_write_backs);
        if !end.can_recover && !open.fragment.ensemble.iter().all(takes_part) {
            can_fence_all &= end.can_fence;
            ledgers.unrecoverable.insert(open.id);
            unrecoverable
                .add(open, bookies, |bookie| bookie.is_out() || bookie.entry.is_withdrawn());
        }

        if end.can_write == Some(false) {
            ledgers.unwritable.insert(open.id);
            unwritable.add(open, bookies, |bookie| !bookie.is_writable());
            has_stopped_writer |= !writer.is_gone();
        } else if open.is_plain_and_unfenced()
            && let Some(why) = failover.obstacle(Takeover::of_creation(open.rule))
        {
            without_successor.entry(why).or_default().add_ledger(open.id, None);
        }
    }

    let mut findings = Vec::new();
    findings.extend(of_unreadable(&unreadable, bookies));
    findings.extend(of_unrecoverable(&unrecoverable, bookies, can_fence_all));
    findings.extend(of_unwritable(&unwritable, bookies, has_stopped_writer));
    // Applications choose the rules, so there may be many reasons. The others show once the first is resolved.
    if let Some((why, sample)) = without_successor.first_key_value()
        && let Some(names) = sample.describe("open ledger")
    {
        let text = format!(
            "no new ledger can be created with the options of {names}: {why}; make the other bookies writable \
             again, or {ADD_SPARE}"
        );
        findings.push(Finding::warning(Code::LedgerCreationBlocked, text));
    }

    // The last fragment of a ledger is repaired only after its writer has left it, or a recovery has closed the ledger.
    let has_sources = ledgers.unreadable.is_empty() && can_fence_all;
    Found { ledgers, findings, has_sources }
}

fn of_unreadable(affected: &Affected, bookies: &Bookies) -> Option<Finding> {
    // A bookie with a fault may still serve the ledgers of its other disks.
    let is_certain = affected.needed(bookies).all(Bookie::is_down);
    let effect = if is_certain { "cannot be read or re-replicated" } else { "may be unreadable" };
    let text = format!(
        "some entries of {} {effect} without {}: {}; {IF_LOST}",
        affected.ledgers.describe("ledger")?,
        affected.name_needed(bookies),
        affected.remedies(bookies).join(", or "),
    );
    Some(Finding::unhealthy(Code::LedgerUnreadable, text).about(&affected.ledgers))
}

/// Describes the ledgers that cannot be recovered. If all can be fenced, they only lack a bookie for the write-backs.
/// That is only a warning if their bookies are up, and an operator has withdrawn them.
fn of_unrecoverable(
    affected: &Affected,
    bookies: &Bookies,
    can_fence_all: bool,
) -> Option<Finding> {
    let ledgers = affected.ledgers.describe("open ledger")?;
    let mut remedies = affected.remedies(bookies);
    if can_fence_all {
        remedies.push(ADD_SPARE.to_owned());
    }
    let text = format!(
        "a recovery of {ledgers} may fail without {}: {}",
        affected.name_needed(bookies),
        remedies.join(", or "),
    );
    let finding = if affected.needed(bookies).any(Bookie::is_out) {
        Finding::unhealthy(Code::LedgerRecoveryBlocked, format!("{text}; {IF_LOST}"))
    } else {
        Finding::warning(Code::LedgerRecoveryBlocked, text)
    };
    Some(finding.about(&affected.ledgers))
}

/// Describes the ledgers without an ack quorum. That is only a warning if their bookies are up, and their writers gone.
fn of_unwritable(affected: &Affected, bookies: &Bookies, has_writer: bool) -> Option<Finding> {
    let text = format!(
        "appends to {} have no ack quorum without {}: {}, or {ADD_SPARE}",
        affected.ledgers.describe("open ledger")?,
        affected.name_needed(bookies),
        affected.remedies(bookies).join(", or "),
    );
    let finding = if has_writer || affected.needed(bookies).any(Bookie::is_out) {
        Finding::unhealthy(Code::LedgerUnwritable, text)
    } else {
        let text = format!("{text}; no writer is left, so also {RECOVER_ABANDONED}");
        Finding::warning(Code::LedgerUnwritable, text)
    };
    Some(finding.about(&affected.ledgers))
}

impl Affected {
    /// Adds an open ledger, which needs the bookies of its last fragment that are `is_absent`.
    fn add(&mut self, open: &OpenLedger, bookies: &Bookies, is_absent: fn(&Bookie) -> bool) {
        self.ledgers.add_ledger(open.id, open.log.as_deref());
        let members = open.fragment.ensemble.iter().filter_map(|id| bookies.get(*id));
        self.needed.extend(members.filter(|bookie| is_absent(bookie)).map(|bookie| bookie.id));
    }

    /// Returns the needed bookies in the order of their addresses.
    fn needed<'a>(&self, bookies: &'a Bookies) -> impl Iterator<Item = &'a Bookie> {
        bookies.iter().filter(|bookie| self.needed.contains(&bookie.id))
    }

    /// Names the needed bookies, as in `bookies a:1, b:1`.
    fn name_needed(&self, bookies: &Bookies) -> String {
        let names = Vec::from_iter(self.needed(bookies).map(Bookie::name));
        let noun = if names.len() == 1 { "bookie" } else { "bookies" };
        format!("{noun} {}", names.join(", "))
    }

    /// Returns a remedy for each kind of absence. A command is shown only for the first bookie of its kind.
    fn remedies(&self, bookies: &Bookies) -> Vec<String> {
        let first =
            |is_of_kind: fn(&Bookie) -> bool| self.needed(bookies).find(|it| is_of_kind(it));
        let mut remedies = Vec::new();
        if first(Bookie::is_down).is_some() {
            remedies.push("bring back each bookie that is unavailable".to_owned());
        }
        if let Some(drained) = first(|it| !it.is_down() && it.entry.is_drained) {
            let command = CommandLine::new("bookie stop-drain").arg(drained.name());
            remedies.push(format!("run `{command}`"));
        }
        if let Some(read_only) = first(|it| !it.is_down() && it.entry.is_read_only) {
            let command = CommandLine::new("bookie read-only").arg(read_only.name()).arg("off");
            remedies.push(format!("run `{command}`"));
        }
        if let Some(faulty) =
            first(|it| !it.is_down() && (it.has_disk_fault() || !it.entry.is_withdrawn()))
        {
            let command = CommandLine::new("bookie show").arg(faulty.name());
            remedies.push(format!("fix what `{command}` reports"));
        }
        remedies
    }
}
