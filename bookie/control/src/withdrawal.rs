//! Determines what would break if an operator made a bookie read-only, or drained it.
//!
//! An *obstacle* is the reason why a takeover of a log, or the creation of a ledger, would fail.

use std::collections::BTreeMap;

use inkfast::Error;
use inkfast::placement::Site;
use inkfast_catalog::Catalog;
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::{BookieId, LedgerMetadata, VersionedLedger};

use crate::availability;
use crate::ends::OpenLedger;
use crate::failover::{Failover, Takeover, reinstate, restart};
use crate::logs::Logs;
use crate::text::Sample;
use crate::topology::{Misplacement, Topology};

/// The consequences of withdrawing a bookie. Each message can be followed by advice.
#[derive(Debug, Default)]
pub struct Withdrawal {
    /// The open ledgers that could not be written any more, and the ledgers and logs that could not be created or taken
    /// over.
    pub blocked: Option<String>,
    /// Whether one of these logs must survive the loss of a rack, and needs the bookie even while all others are up.
    pub is_needed_for_its_rack: bool,
    /// The ledgers that a drain would place worse.
    pub misplaced: Option<String>,
    /// Whether one of them would violate a rule that is stored with it.
    pub violates_rule: bool,
    /// The ledgers that keep a drain from finishing now, because their replicas have no bookie to move to.
    pub without_target: Option<String>,
}

/// Judges the withdrawal of a bookie while the ledgers are scanned.
pub(crate) struct Assessment<'a> {
    roster: &'a Roster,
    bookie: BookieId,
    /// All bookies that are drained together with this one, including itself.
    leaving: &'a [BookieId],
    logs: Logs,
    /// The open ledgers that belong to no log.
    open: Vec<OpenLedger>,
    topology: Topology,
    without_target: Sample,
    misplaced: BTreeMap<Misplacement, Sample>,
    found: Withdrawal,
}

impl Withdrawal {
    /// Scans the logs and the ledgers, and judges the withdrawal of a bookie from a roster. `leaving` has all bookies
    /// that are drained together, including this one, because they compete for the spare bookies.
    pub async fn assess(
        catalog: &Catalog,
        roster: &Roster,
        bookie: BookieId,
        leaving: &[BookieId],
    ) -> Result<Self, Error> {
        let logs = Logs::read(catalog).await?;
        let mut assessment = Assessment::new(roster, bookie, leaving, logs);

        let mut observe = |versioned: VersionedLedger| assessment.observe(&versioned.value);
        catalog.for_each_ledger(&mut observe).await?;
        Ok(assessment.finish())
    }
}

impl<'a> Assessment<'a> {
    /// Begins to judge the withdrawal of `bookie`. `leaving` has all bookies that are drained together, including this
    /// one. Call `observe` with every ledger, and then `finish`.
    pub(crate) fn new(
        roster: &'a Roster,
        bookie: BookieId,
        leaving: &'a [BookieId],
        logs: Logs,
    ) -> Self {
        Self {
            roster,
            bookie,
            leaving,
            logs,
            open: Vec::new(),
            topology: Topology::writable(roster),
            without_target: Sample::default(),
            misplaced: BTreeMap::new(),
            found: Withdrawal::default(),
        }
    }

    /// Notes whether a drain could move the replicas of a ledger, and whether that would harm its placement.
    pub(crate) fn observe(&mut self, ledger: &LedgerMetadata) {
        self.logs.observe(ledger);
        // The writer of a log continues in a new segment, so its takeover stands for its open segment.
        self.open.extend(OpenLedger::of(ledger).filter(OpenLedger::is_plain_and_unfenced));

        // If the log's options now name another group, a closed segment is judged as part of that group.
        let regrouped = self.logs.regrouped(ledger, &self.topology);
        let ledger = regrouped.as_ref().unwrap_or(ledger);
        if self.topology.has_no_target(ledger, self.leaving) {
            self.without_target.add_ledger(ledger.ledger, ledger.log.as_deref());
        }

        let Some(harm) = self.topology.without(ledger, self.bookie) else { return };
        self.found.violates_rule |= harm == Misplacement::Violation;
        self.misplaced.entry(harm).or_default().add_ledger(ledger.ledger, ledger.log.as_deref());
    }

    /// Describes the worst harm to the ledgers, and judges the writers unless the bookie is already withdrawn.
    pub(crate) fn finish(mut self) -> Withdrawal {
        let bookie = self.bookie;

        // The worst harm sorts first.
        self.found.misplaced = self.misplaced.pop_first().and_then(|(harm, ledgers)| {
            let effect = match harm {
                Misplacement::Violation => "violate the placement rule",
                Misplacement::Improvable => "worsen the spread over racks",
            };
            let ledgers = ledgers.describe("ledger")?;
            Some(format!("draining bookie {bookie} would {effect} of {ledgers}"))
        });

        self.found.without_target = self.without_target.describe("ledger").map(|ledgers| {
            format!("the drain cannot finish, because the replicas of {ledgers} have no bookie to move to")
        });

        if let Some(entry) = self.roster.bookies.get(&bookie).filter(|it| !it.is_withdrawn()) {
            self.judge_writers(&Site::of(&entry.registration));
        }
        self.found
    }

    /// Finds the writers that could not continue without the bookie, which is at `site`: in their open ledger, in a new
    /// one with the same rule, or in a new segment.
    fn judge_writers(&mut self, site: &Site) {
        let bookie = self.bookie;
        let withdraw = |id, entry: &mut RosterEntry| {
            if id == bookie {
                entry.is_read_only = true;
            }
        };

        // Each `Failover` judges takeovers with an imagined roster. `restart` brings back the bookies that are down,
        // and `reinstate` also undoes all withdrawals.
        let all_up = self.roster.with(restart);
        let mut after_withdrawal = Failover::new(self.roster.with(withdraw));
        let mut at_best = Failover::new(self.roster.with(reinstate));
        let mut all_up_after = Failover::new(all_up.with(withdraw));
        let mut all_up_before = Failover::new(all_up);

        // What the cluster could not do even at its best is no reason against this bookie's withdrawal.
        let can_write = |with: &Failover, open| {
            availability::of_end(with.roster(), open).can_write == Some(true)
        };
        let mut unwritable = Sample::default();
        for open in self.open.iter().filter(|open| open.rule.admits(site)) {
            if can_write(&at_best, open) && !can_write(&after_withdrawal, open) {
                unwritable.add_ledger(open.id, None);
            }
        }

        let mut obstacle_of = |takeover: Takeover<'_>| {
            // A withdrawn bookie still takes part in recoveries, so the open segment does not matter.
            let new_segment = Takeover { open: None, ..takeover };
            let is_possible = takeover.rule.admits(site) && at_best.obstacle(new_segment).is_none();
            let obstacle = after_withdrawal.obstacle(new_segment);
            if is_possible { obstacle } else { None }
        };
        let new_log_obstacle = obstacle_of(Takeover::of_default_log());

        let mut logs = Sample::default();
        let mut first_obstacle = None;
        for (name, takeover) in self.logs.takeovers() {
            let Some(obstacle) = obstacle_of(takeover) else { continue };
            logs.add_log(name);
            first_obstacle.get_or_insert(obstacle);
            self.found.is_needed_for_its_rack |= takeover.rule.placement.survive_rack_loss
                && all_up_before.obstacle(takeover).is_none()
                && all_up_after.obstacle(takeover).is_some();
        }

        let mut without_successor = Sample::default();
        for open in &self.open {
            let Some(obstacle) = obstacle_of(Takeover::of_creation(open.rule)) else { continue };
            without_successor.add_ledger(open.id, None);
            first_obstacle.get_or_insert(obstacle);
        }

        let mut effects = Vec::new();
        if let Some(ledgers) = unwritable.describe("open ledger") {
            effects.push(format!("{ledgers} would have no ack quorum for new entries"));
        }
        if let Some(ledgers) = without_successor.describe("open ledger") {
            effects.push(format!("no new ledger could be created with the options of {ledgers}"));
        }
        if let Some(logs) = logs.describe("log") {
            effects.push(format!("{logs} could not be taken over"));
        }
        if new_log_obstacle.is_some() {
            effects.push("new logs could not be created".to_owned());
        }
        if effects.is_empty() {
            return;
        }
        let why = first_obstacle.or(new_log_obstacle).map(|why| format!(" ({why})"));
        self.found.blocked = Some(format!(
            "without bookie {bookie}, {}{}",
            effects.join(", and "),
            why.unwrap_or_default()
        ));
    }
}
