//! Decides when the health is checked, and what is reported until then if a daemon has failed.
//!
//! Suppose that a check has read a million ledgers, so the next one is due after 160 s. The rounds in between ask only
//! the daemons. If one of them has failed, the cluster counts as unhealthy at once, and the next check begins 20 s after
//! the last one.

use std::collections::BTreeMap;

use inkfast_control::bookies::{Bookie, Bookies};
use inkfast_control::health::{Code, Finding, Members, Severity};
use inkfast_control::pacer;
use tokio::time::Instant;

/// How much sooner a check follows if the daemons have changed. During a rolling restart they do so all the time.
const URGENT_SPEEDUP: u32 = 8;

/// The name of each daemon, with the code of its failure, or `None` if it is available.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DaemonStates(BTreeMap<String, Option<Code>>);

/// When the last check began, and how many keys it has read.
#[derive(Clone, Copy)]
pub(super) struct LastCheck {
    pub(super) began: Instant,
    pub(super) keys: usize,
}

impl DaemonStates {
    pub(super) fn new(members: &Members, bookies: &Bookies) -> Self {
        let mut states = BTreeMap::new();
        for member in &members.all {
            let failure = match &member.report {
                Ok(report) => report.not_ready.is_some().then_some(Code::MemberNotReady),
                Err(_) => Some(Code::MemberUnreachable),
            };
            states.insert(format!("metastore member {}", member.address), failure);
        }
        for bookie in bookies.in_use() {
            states.insert(format!("bookie {}", bookie.name()), failure_of(bookie));
        }
        Self(states)
    }

    /// Returns a finding for each daemon whose failure the last check has not seen.
    pub(super) fn failures_since(&self, checked: &Self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (name, failure) in &self.0 {
            if let Some(code) = *failure
                && checked.0.get(name) != Some(failure)
            {
                let text = format!(
                    "{name} is down or has a fault: `inkfast status` shows what that affects"
                );
                findings.push(Finding {
                    code,
                    severity: Severity::Unhealthy,
                    text,
                    logs: Vec::new(),
                });
            }
        }
        findings
    }
}

fn failure_of(bookie: &Bookie) -> Option<Code> {
    let registration = &bookie.entry.registration;
    if bookie.is_down() {
        Some(Code::BookieDown)
    } else if !bookie.faults.is_empty() || !registration.warnings.is_empty() {
        Some(Code::BookieFault)
    } else if registration.read_only.is_some() && !bookie.entry.is_withdrawn() {
        Some(Code::BookieReadOnly)
    } else {
        None
    }
}

impl LastCheck {
    /// Returns whether the round that begins now checks the health.
    pub(super) fn is_next_due(self, now: Instant, have_daemons_changed: bool) -> bool {
        let speedup = if have_daemons_changed { URGENT_SPEEDUP } else { 1 };
        now >= self.began + pacer::HEALTH.interval(self.keys) / speedup
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_failure_that_the_last_check_has_not_seen_is_reported() {
        let (down, fault) = (Some(Code::BookieDown), Some(Code::BookieFault));
        let states = |states: [Option<Code>; 4]| {
            DaemonStates(["a", "b", "c", "d"].map(String::from).into_iter().zip(states).collect())
        };
        let now = states([down, down, down, None]);
        let failed_since = |checked| {
            let findings = now.failures_since(&checked);
            String::from_iter(findings.iter().map(|finding| &finding.text[..1]))
        };
        assert_eq!(failed_since(states([None, fault, down, down])), "ab");
        assert_eq!(failed_since(DaemonStates::default()), "abc");
    }

    #[test]
    fn a_change_of_the_daemons_brings_a_check_forward_but_leaves_a_pause() {
        let last = LastCheck { began: Instant::now(), keys: 4_000_000 };
        let is_due = |seconds, has_changed| {
            last.is_next_due(last.began + Duration::from_secs(seconds), has_changed)
        };
        assert_eq!([is_due(159, false), is_due(160, false)], [false, true]);
        assert_eq!([is_due(19, true), is_due(20, true)], [false, true]);
    }
}
