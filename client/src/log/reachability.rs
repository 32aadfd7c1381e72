//! Checks that a candidate reaches enough bookies to write. Otherwise it would keep the log from a standby that does.
//!
//! The checks use the client's connections, and open those that are missing. They send no request for a log. A bookie
//! that they find unreachable is probed once for the whole client, until it responds.

use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_protocol::{BookieId, Places};
use tokio::time::{Duration, timeout};

use crate::Error;
use crate::bookies::{Connections, FailureCause};
use crate::client::PreparedLedger;
use crate::placement::{Candidate, Rule};

/// How many bookies beyond an ack quorum are tried at once, so that dead ones do not delay a failover.
const SPARE_BOOKIES: usize = 6;
/// A candidate that waits for bookies reads its log again after one to two of these intervals. The log may have been
/// sealed, or have other options.
const REREAD_INTERVAL: Duration = Duration::from_secs(15);

/// Fails unless the client reaches an ack quorum of the bookies that a ledger with this rule could have.
pub(super) async fn check_quorum(connections: &Connections, rule: Rule) -> Result<(), Error> {
    connections.registry().until_loaded().await;
    let ack_quorum = rule.replication.ack_quorum();
    let mut candidates = usable_bookies(connections, rule);
    if candidates.len() < ack_quorum {
        return Err(Error::NotEnoughBookies(format!(
            "this client reaches at most {} writable bookies, and needs {ack_quorum}: check the bookies, and the \
             network path to them",
            candidates.len()
        )));
    }

    let connected = candidates.iter().filter(|it| connections.is_connected(it.bookie));
    if connected.take(ack_quorum).count() == ack_quorum {
        return Ok(());
    }

    // The order is random, so that the standbys of a large cluster do not all connect to the same bookies.
    fastrand::shuffle(&mut candidates);
    candidates.sort_by_key(|candidate| candidate.failed_lately);
    candidates.truncate(ack_quorum + SPARE_BOOKIES);
    let bookies = candidates.iter().map(|candidate| candidate.bookie).collect();
    reach(connections, bookies, |reached| reached.len() >= ack_quorum).await
}

/// Fails unless the client reaches enough bookies of a new ledger to write to it. For example, a client that reaches
/// only one rack passes [`check_quorum`], but cannot write to an ensemble that spans three racks.
pub(super) async fn check_ledger(
    connections: &Connections,
    ledger: &PreparedLedger,
) -> Result<(), Error> {
    let ensemble = &ledger.metadata.last_fragment().ensemble;
    let mut writable = ensemble.clone();
    writable.retain(|bookie| ledger.unwritable.iter().all(|member| member.bookie != *bookie));

    let is_enough = |reached: &[BookieId]| {
        let places: Places =
            (0..ensemble.len()).filter(|place| reached.contains(&ensemble[*place])).collect();
        ledger.metadata.replication.is_writable_on(places)
    };
    reach(connections, writable, is_enough).await
}

/// Waits until [`check_quorum`] can succeed, or it is time to read the log again.
pub(super) async fn until_quorum_is_possible(connections: &Connections, rule: Rule) {
    let mut changes = connections.registry().changes();
    let possible = async {
        while usable_bookies(connections, rule).len() < rule.replication.ack_quorum() {
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    let _ = timeout(REREAD_INTERVAL.mul_f64(1.0 + fastrand::f64()), possible).await;
}

/// Returns the writable bookies of the rule's group, except those that are known to be unreachable.
fn usable_bookies(connections: &Connections, rule: Rule) -> Vec<Candidate> {
    let mut candidates = connections.registry().candidates(&[]);
    candidates.retain(|candidate| rule.admits(&candidate.site));
    candidates
}

/// Connects to some bookies at once, and returns as soon as enough of them are connected. If that fails, the others
/// count as failed, so the next attempt chooses different ones.
async fn reach(
    connections: &Connections,
    bookies: Vec<BookieId>,
    is_enough: impl Fn(&[BookieId]) -> bool,
) -> Result<(), Error> {
    let mut attempts = FuturesUnordered::new();
    for bookie in bookies {
        attempts.push(async move { (bookie, connections.reach(bookie).await) });
    }

    let mut reached = Vec::new();
    let mut failures = Vec::new();
    while let Some((bookie, outcome)) = attempts.next().await {
        match outcome {
            Ok(()) => reached.push(bookie),
            Err(refusal) => failures.push((bookie, refusal)),
        }
        if is_enough(&reached) {
            return Ok(());
        }
    }

    let mut message =
        "this client reaches too few bookies to write: check them, and the network path to them"
            .to_owned();
    for (bookie, refusal) in failures {
        connections.on_failure(bookie, &refusal, FailureCause::Lost);
        message = format!("{message}; bookie {bookie}: {refusal}");
    }
    Err(Error::NotEnoughBookies(message))
}
