//! Finds the logs that could not be taken over, and groups them by the cause.
//!
//! An *obstacle* is the reason why a takeover of a log would fail.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::roster::Roster;
use inkfast_protocol::Group;
use inkfast_text::shell::CommandLine;

use super::code::Code;
use super::finding::Finding;
use crate::bookies::Bookies;
use crate::failover::{Failover, Obstacle, Takeover, reinstate, restart};
use crate::logs::Logs;
use crate::text::{ADD_SPARE, Sample, subject};

/// How many findings describe options that the cluster cannot meet. Clients choose these, so there may be many.
const FINDINGS_MAX: usize = 10;

/// The takeovers that would fail.
#[derive(Default)]
pub(super) struct Blocked {
    pub(super) logs: BTreeMap<String, Obstacle>,
    /// Those that would succeed if all bookies were up.
    pub(super) by_outage: Affected,
    /// Those that would succeed if, in addition, no bookie were withdrawn.
    by_withdrawal: Affected,
    others: BTreeMap<Obstacle, Affected>,
}

/// The takeovers that one cause prevents.
#[derive(Default)]
pub(super) struct Affected {
    pub(super) logs: Sample,
    includes_new_logs: bool,
    /// The groups of bookies that they need.
    groups: BTreeSet<Option<String>>,
}

/// What keeps a takeover from succeeding.
enum Cause {
    /// Bookies are down.
    Outage,
    /// An operator drains bookies, or has made them read-only.
    Withdrawal,
    Other,
}

/// The cluster as it would be after each remedy.
struct Remedies {
    all_up: Failover,
    all_up_and_none_withdrawn: Failover,
}

impl Remedies {
    fn new(roster: &Roster) -> Self {
        Self {
            all_up: Failover::new(roster.with(restart)),
            all_up_and_none_withdrawn: Failover::new(roster.with(reinstate)),
        }
    }

    /// Returns why a takeover is blocked, judging by the first remedy that would let it succeed.
    fn cause_of(&mut self, blocked: Takeover<'_>) -> Cause {
        if self.all_up.obstacle(blocked).is_none() {
            Cause::Outage
        } else if self.all_up_and_none_withdrawn.obstacle(blocked).is_none() {
            Cause::Withdrawal
        } else {
            Cause::Other
        }
    }
}

impl Blocked {
    /// Finds the logs that could not be taken over now, and whether a new log could be created.
    pub(super) fn find(bookies: &Bookies, roster: &Roster, logs: &Logs) -> Self {
        let mut failover = Failover::new(roster.clone());
        let mut remedies = Remedies::new(roster);
        let mut blocked = Self::default();

        for (name, takeover) in logs.takeovers() {
            let Some(obstacle) = failover.obstacle(takeover) else { continue };
            blocked.logs.insert(name.to_owned(), obstacle.clone());
            match remedies.cause_of(takeover) {
                Cause::Outage => blocked.by_outage.add_log(name, takeover),
                Cause::Withdrawal => blocked.by_withdrawal.add_log(name, takeover),
                Cause::Other => blocked.others.entry(obstacle).or_default().add_log(name, takeover),
            }
        }

        // A new log has the default options, so only the bookies without a group count for it.
        let ungrouped = bookies.in_use().filter(|bookie| bookie.entry.registration.group.is_none());
        if let Some(creation) = Takeover::of_new_log(ungrouped.count())
            && failover.obstacle(creation).is_some()
        {
            match remedies.cause_of(creation) {
                Cause::Outage => blocked.by_outage.add_new_logs(creation),
                Cause::Withdrawal => blocked.by_withdrawal.add_new_logs(creation),
                // Only faults of bookies are left as a cause. They have findings of their own.
                Cause::Other => {}
            }
        }
        blocked
    }

    /// Returns a finding for each cause, except for an outage. The finding about an outage names the logs that it
    /// blocks.
    pub(super) fn findings(&self, bookies: &Bookies) -> impl Iterator<Item = Finding> {
        let of_other_causes =
            self.others.iter().take(FINDINGS_MAX).filter_map(|(obstacle, affected)| {
                let (code, advice) = match obstacle {
                    Obstacle::Full => (Code::LogFull, "run `inkfast log trim`"),
                    Obstacle::Ensemble(_) => (
                        Code::NotEnoughBookies,
                        "add bookies, or change the options with `inkfast log options`",
                    ),
                    Obstacle::Recovery | Obstacle::LostEnd => {
                        (Code::LedgerUnrecoverable, "see \"Give up lost entries\" in the manual")
                    }
                };
                let text = format!("{}: {obstacle}; {advice}", affected.describe()?);
                Some(Finding::unhealthy(code, text).about(&affected.logs))
            });
        self.of_withdrawal(bookies).into_iter().chain(of_other_causes)
    }

    /// Names the drained and read-only bookies that keep logs from being taken over or created, and how to undo that.
    fn of_withdrawal(&self, bookies: &Bookies) -> Option<Finding> {
        let affected = &self.by_withdrawal;
        let effects = affected.describe()?;

        let mut drained = Vec::new();
        let mut read_only = Vec::new();
        for bookie in bookies.iter() {
            let is_needed = affected.groups.contains(&bookie.entry.registration.group);
            if is_needed && bookie.entry.is_drained {
                drained.push(bookie.name());
            }
            if is_needed && bookie.entry.is_read_only {
                read_only.push(bookie.name());
            }
        }

        // A cause is about all such bookies, but its remedy shows the command only for the first.
        let mut causes = Vec::new();
        let mut remedies = Vec::new();
        if let Some(first_name) = drained.first() {
            causes.push(format!("{} being drained", subject("bookie", &drained)));
            let command = CommandLine::new("bookie stop-drain").arg(first_name);
            remedies.push(format!("`{command}`"));
        }
        if let Some(first_name) = read_only.first() {
            causes.push(format!("{} read-only", subject("bookie", &read_only)));
            let command = CommandLine::new("bookie read-only").arg(first_name).arg("off");
            remedies.push(format!("`{command}`"));
        }

        let text = format!(
            "{}, so {effects}: {ADD_SPARE}, or run {}",
            causes.join(" and "),
            remedies.join(" or ")
        );
        Some(Finding::unhealthy(Code::NeededBookieWithdrawn, text).about(&affected.logs))
    }
}

impl Affected {
    fn add_log(&mut self, name: &str, takeover: Takeover<'_>) {
        self.logs.add_log(name);
        self.add_group_of(takeover);
    }

    fn add_new_logs(&mut self, creation: Takeover<'_>) {
        self.includes_new_logs = true;
        self.add_group_of(creation);
    }

    fn add_group_of(&mut self, takeover: Takeover<'_>) {
        self.groups.insert(takeover.rule.placement.group.as_ref().map(Group::to_string));
    }

    /// Describes what cannot be done, unless there is nothing.
    pub(super) fn describe(&self) -> Option<String> {
        let mut effects = Vec::new();
        if let Some(logs) = self.logs.describe("log") {
            effects.push(format!("{logs} cannot be taken over"));
        }
        if self.includes_new_logs {
            effects.push("new logs cannot be created".to_owned());
        }
        if effects.is_empty() { None } else { Some(effects.join(", and ")) }
    }
}
