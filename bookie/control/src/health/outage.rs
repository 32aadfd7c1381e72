//! Describes the bookies that are down as one outage, by rack where whole racks are down. Bookies that have only
//! failed to respond are reported apart.

use std::collections::BTreeSet;
use std::time::Duration;

use super::blocked::Affected;
use super::code::Code;
use super::finding::Finding;
use super::members::{Member, Members};
use crate::absence::{Absence, IF_LOST};
use crate::bookies::{Bookie, Bookies};
use crate::clocks::host_of;
use crate::text::{NAMED_MAX, counted, subject};

/// The daemons that are down.
pub(super) struct Outage<'a> {
    /// The bookies whose absence has an effect, and the others of their racks.
    bookies: Vec<&'a Bookie>,
    /// The other bookies, which have no ledgers.
    idle: Vec<&'a Bookie>,
    /// The bookies that are registered, but have not responded.
    unresponsive: Vec<&'a Bookie>,
    /// The racks in which no bookie is up.
    racks: BTreeSet<&'a str>,
    /// The unreachable members on the machines of these racks.
    pub(super) members: Vec<&'a Member>,
    blocked: &'a Affected,
}

impl<'a> Outage<'a> {
    /// Sorts the bookies that are down into those whose absence has an effect and idle ones, and finds the racks
    /// and members that are down with them. `blocked` has the takeovers that would succeed if all bookies were up.
    pub(super) fn find(
        members: &'a Members,
        all_bookies: &'a Bookies,
        blocked: &'a Affected,
    ) -> Self {
        // A bookie that has said why it is not registered, or that was replaced, gets a finding of its own.
        let with = |absence| all_bookies.iter().filter(move |it| it.absence() == Some(absence));
        let down = || with(Absence::Down);
        let unresponsive = with(Absence::Unresponsive).collect();
        let up = || all_bookies.iter().filter(|bookie| !bookie.is_gone());

        // A rack is down if none of its bookies is up. It counts as lost if one of them is also in use.
        let mut racks = BTreeSet::new();
        let mut lost_racks = BTreeSet::new();
        for bookie in down() {
            if let Some(label) = rack(bookie)
                && up().all(|other| rack(other) != Some(label))
            {
                racks.insert(label);
                if bookie.is_in_use() {
                    lost_racks.insert(label);
                }
            }
        }
        let is_in_lost_rack =
            |bookie: &Bookie| rack(bookie).is_some_and(|label| lost_racks.contains(label));

        // If takeovers are blocked, even a bookie without ledgers may be the one that they need.
        let blocks_logs = blocked.describe().is_some();
        let (bookies, idle): (Vec<_>, Vec<_>) =
            down().partition(|bookie| bookie.is_in_use() || is_in_lost_rack(bookie) || blocks_logs);

        let is_in_outage = |member: &&Member| {
            let shares_host = |bookie: &Bookie| host_of(&bookie.name()) == host_of(&member.address);
            // An unreachable member is part of the outage if its host is in a lost rack, and has no bookie that is up.
            // Without a leader, the member gets a finding of its own, with other advice.
            members.leader.is_some()
                && member.report.is_err()
                && down().any(|bookie| is_in_lost_rack(bookie) && shares_host(bookie))
                && !up().any(shares_host)
        };
        let members = members.all.iter().filter(is_in_outage).collect();
        Self { bookies, idle, unresponsive, racks, members, blocked }
    }

    /// `repair_delay` is the time after which re-replication starts, or `None` if that may not restore all ledgers.
    pub(super) fn findings(&self, repair_delay: Option<Duration>) -> impl Iterator<Item = Finding> {
        [self.of_bookies(repair_delay), self.of_unresponsive(), self.of_idle_bookies()]
            .into_iter()
            .flatten()
    }

    /// Describes the outage with its symptoms and remedies, unless only idle bookies are down.
    fn of_bookies(&self, repair_delay: Option<Duration>) -> Option<Finding> {
        let cause = self.describe(&self.bookies, &self.members)?;
        let mut advice = "restart each bookie that is down".to_owned();
        let has_ledgers = self.bookies.iter().any(|bookie| !bookie.ledgers.is_empty());
        let has_failed_repairs = self.bookies.iter().any(|bookie| bookie.failed_repairs.is_some());
        if let Some(repair_delay) = repair_delay
            && has_ledgers
            && !has_failed_repairs
        {
            advice += &format!(
                ", or wait for re-replication, which starts after {} s if there is a spare bookie",
                repair_delay.as_secs()
            );
        }
        if !self.members.is_empty() {
            advice += "; restart each member too";
        }
        Some(self.finding(Code::BookieDown, &cause, &self.bookies, format!("{advice}; {IF_LOST}")))
    }

    /// Describes the bookies that have not responded, with the first few errors.
    fn of_unresponsive(&self) -> Option<Finding> {
        let mut errors = Vec::new();
        for error in self.unresponsive.iter().filter_map(|bookie| bookie.unresponsive.as_ref()) {
            let error = error.to_string();
            if errors.len() < NAMED_MAX && !errors.contains(&error) {
                errors.push(error);
            }
        }
        let errors = errors.join("; ");

        let names = Vec::from_iter(self.unresponsive.iter().map(|bookie| bookie.name()));
        let cause = match &names[..] {
            [] => return None,
            [name] => format!("bookie {name} is registered but does not respond ({errors})"),
            names => {
                format!("bookies {} are registered but do not respond ({errors})", names.join(", "))
            }
        };
        let advice = "wait for a bookie that is restarting or overloaded; if this persists, check its certificate \
                      and that it is reachable at its address";
        Some(self.finding(Code::BookieUnresponsive, &cause, &self.unresponsive, advice.to_owned()))
    }

    /// Puts the effects of the absence of some bookies between its cause and the advice.
    fn finding(&self, code: Code, cause: &str, bookies: &[&Bookie], advice: String) -> Finding {
        let ledgers: BTreeSet<_> =
            bookies.iter().flat_map(|bookie| bookie.ledgers.iter()).collect();
        let mut parts = Vec::new();
        if !ledgers.is_empty() {
            parts.push(counted(ledgers.len(), "under-replicated ledger"));
        }
        parts.extend(self.blocked.describe());
        parts.push(advice);
        Finding::unhealthy(code, format!("{cause}: {}", parts.join("; "))).about(&self.blocked.logs)
    }

    /// Warns of the bookies that are down without any effect.
    fn of_idle_bookies(&self) -> Option<Finding> {
        let cause = self.describe(&self.idle, &[])?;
        let is_rack_down = self.idle.iter().any(|bookie| self.is_in_a_rack_that_is_down(bookie));
        let rack_advice = if is_rack_down { "replace the rack and " } else { "" };
        let removal = format!("{rack_advice}see \"Remove a bookie\" in the manual");
        let text = if self.idle.len() == 1 {
            format!(
                "{cause}, and has no ledgers: start it, unless it is starting; if it will not return, {removal}"
            )
        } else {
            format!(
                "{cause}, without any ledgers: start the bookies, unless they are starting; if they will not return, {removal}"
            )
        };
        Some(Finding::warning(Code::IdleBookieDown, text))
    }

    /// Names some daemons, as in `rack c is down (c1:7001, c2:7001), and bookie a1:7001 is down`. `members` are listed
    /// with the racks. Returns `None` if `bookies` is empty.
    fn describe(&self, bookies: &[&Bookie], members: &[&Member]) -> Option<String> {
        let (in_down_racks, single_bookies): (Vec<&Bookie>, Vec<_>) =
            bookies.iter().partition(|bookie| self.is_in_a_rack_that_is_down(bookie));
        let racks: BTreeSet<_> =
            in_down_racks.iter().filter_map(|bookie| rack(bookie)).map(str::to_owned).collect();

        let mut causes = Vec::new();
        if !racks.is_empty() {
            let member_names =
                members.iter().map(|member| format!("metastore member {}", member.address));
            let bookie_names =
                in_down_racks.iter().map(|bookie| format!("bookie {}", bookie.name()));
            let daemons = Vec::from_iter(bookie_names.chain(member_names)).join(", ");
            causes.push(format!("{} down ({daemons})", subject("rack", &Vec::from_iter(racks))));
        }
        if !single_bookies.is_empty() {
            let names: Vec<_> = single_bookies.into_iter().map(Bookie::name).collect();
            causes.push(format!("{} down", subject("bookie", &names)));
        }
        (!causes.is_empty()).then(|| causes.join(", and "))
    }

    fn is_in_a_rack_that_is_down(&self, bookie: &Bookie) -> bool {
        rack(bookie).is_some_and(|rack| self.racks.contains(rack))
    }
}

fn rack(bookie: &Bookie) -> Option<&str> {
    bookie.entry.registration.rack.as_deref()
}
