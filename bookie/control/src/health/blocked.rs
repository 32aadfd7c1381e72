//! Finds the logs that could not be taken over, and groups them by the cause.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::roster::Roster;
use inkfast_protocol::Group;
use inkfast_wire::shell::CommandLine;

use super::finding::Finding;
use crate::bookies::{Bookie, Bookies};
use crate::failover::{Failover, Obstacle, Takeover, reinstate, restart};
use crate::logs::Logs;
use crate::text::{Sample, subject};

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

impl Blocked {
    /// Judges each takeover with the roster as it is. If it fails, tries it with all bookies up, and then also with
    /// none withdrawn, to find the cause. A bookie is withdrawn if an operator drains it, or has made it read-only.
    pub(super) fn find(bookies: &Bookies, roster: &Roster, logs: &Logs) -> Self {
        let mut now = Failover::new(roster.clone());
        let mut all_up = Failover::new(roster.with(restart));
        let mut none_withdrawn = Failover::new(roster.with(reinstate));

        // The creation of a new log is judged last, as a takeover without a name. It has the default options, so
        // only the bookies without a group count for it.
        let ungrouped = bookies.in_use().filter(|it| it.entry.registration.group.is_none());
        let new_log = Takeover::of_new_log(ungrouped.count()).map(|takeover| (None, takeover));
        let mut blocked = Self::default();
        let existing_logs = logs.takeovers().map(|(name, takeover)| (Some(name), takeover));
        for (name, takeover) in existing_logs.chain(new_log) {
            let Some(obstacle) = now.obstacle(takeover) else { continue };
            if let Some(name) = name {
                blocked.logs.insert(name.to_owned(), obstacle.clone());
            }

            let affected = if all_up.obstacle(takeover).is_none() {
                &mut blocked.by_outage
            } else if none_withdrawn.obstacle(takeover).is_none() {
                &mut blocked.by_withdrawal
            } else if name.is_some() {
                blocked.others.entry(obstacle).or_default()
            } else {
                // For a new log, only faults of bookies are left as a cause. They have findings of their own.
                continue;
            };

            match name {
                Some(name) => affected.logs.add_log(name),
                None => affected.includes_new_logs = true,
            }
            affected.groups.insert(takeover.rule.placement.group.as_ref().map(Group::to_string));
        }
        blocked
    }

    /// Returns a finding for each cause, except for an outage. The finding about an outage names the logs that it
    /// blocks.
    pub(super) fn findings(&self, bookies: &Bookies) -> impl Iterator<Item = Finding> {
        let of_other_causes =
            self.others.iter().take(FINDINGS_MAX).filter_map(|(obstacle, affected)| {
                let advice = match obstacle {
                    Obstacle::Full => "run `inkfast log trim`",
                    Obstacle::Ensemble(_) => {
                        "add bookies, or change the options with `inkfast log options`"
                    }
                    Obstacle::Recovery => "see \"Unrecoverable ledger\" in the manual",
                };
                let text = format!("{}: {obstacle}; {advice}", affected.describe()?);
                Some(Finding::unhealthy(text).about(&affected.logs))
            });
        self.of_withdrawal(bookies).into_iter().chain(of_other_causes)
    }

    /// Names the drained and read-only bookies that keep logs from being taken over or created, and how to undo that.
    fn of_withdrawal(&self, bookies: &Bookies) -> Option<Finding> {
        let affected = &self.by_withdrawal;
        let effects = affected.describe()?;
        let in_needed_groups = || {
            bookies
                .iter()
                .filter(|bookie| affected.groups.contains(&bookie.entry.registration.group))
        };
        let drained = Vec::from_iter(
            in_needed_groups().filter(|bookie| bookie.entry.is_drained).map(Bookie::name),
        );
        let read_only = Vec::from_iter(
            in_needed_groups().filter(|bookie| bookie.entry.is_read_only).map(Bookie::name),
        );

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
            "{}, so {effects}: start another bookie with the same rack and group, or run {}",
            causes.join(" and "),
            remedies.join(" or ")
        );
        Some(Finding::unhealthy(text).about(&affected.logs))
    }
}

impl Affected {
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
