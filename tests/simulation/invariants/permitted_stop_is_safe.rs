//! Whenever `can-stop` permits a stop, enough replicas and a majority of the voters are on other machines that run.

use std::collections::BTreeSet;

use inkfast::ledger::{BookieId, EntryId, LedgerMetadata};
use inkfast_control::health::{Health, Members};

use super::healthy_means_replicated::{Disks, write_sets};

/// Checks that each confirmed entry on the `stopped` bookie keeps an ack quorum, or all other replicas, and at
/// least one.
pub(crate) fn check(
    disks: &Disks,
    ledger: &LedgerMetadata,
    confirmed_end: EntryId,
    stopped: BookieId,
) -> Result<(), String> {
    for (entry, write_set) in write_sets(ledger, confirmed_end) {
        let others = write_set.iter().filter(|bookie| **bookie != stopped);
        let left = others.clone().filter(|it| !disks.lacks(**it, ledger.ledger, entry)).count();
        let is_enough =
            left > 0 && (left == others.count() || left >= ledger.replication.ack_quorum());
        if write_set.contains(&stopped) && !is_enough {
            let LedgerMetadata { ledger, replication, state, fragments, .. } = ledger;
            return Err(format!(
                "bookie {stopped} may be stopped, and entry {entry} of ledger {ledger} has {left} other \
                 replicas: {replication}, {state:?}, {fragments:?}"
            ));
        }
    }
    Ok(())
}

/// Checks the members that may be stopped against the addresses of those that were `down` all the time.
/// `members` are those that `can-stop` has found, and `health` is the status of the same time.
pub(crate) fn check_members(
    health: &Health,
    members: &Members,
    permitted: &BTreeSet<String>,
    down: &BTreeSet<String>,
) -> Result<(), String> {
    let voters = members.all.iter().filter(|member| member.is_voter);
    let voters: Vec<_> = voters.map(|member| &member.address).collect();
    let up = voters.iter().filter(|address| !down.contains(**address));
    for stopped in permitted {
        if up.clone().filter(|address| **address != stopped).count() * 2 <= voters.len() {
            return Err(format!(
                "member {stopped} may be stopped, and {down:?} of {voters:?} are down"
            ));
        }
    }
    let mut reported = health.members.all.iter().filter(|member| member.is_voter);
    match health.is_healthy() && reported.any(|member| down.contains(&member.address)) {
        true => Err(format!("the status is healthy, and the members {down:?} are down")),
        false => Ok(()),
    }
}
