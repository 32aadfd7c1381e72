//! Hands the leadership over if the leader alone holds the cluster back.
//!
//! A leader with a nearly full disk refuses changes. A leader whose certificate is not valid by its own clock accepts no
//! new connection, and the other members still send all clients to it. Neither causes an election, because certificates
//! are checked only in handshakes, and Raft keeps its connections.

use std::sync::atomic::Ordering;
use std::time::Duration;

use inkfast_wire::Identity;
use tokio::time::sleep;
use uuid::Uuid;

use super::Consensus;
use super::other_members::Fitness;

/// How often a member checks whether it is fit to lead.
const INTERVAL: Duration = Duration::from_secs(1);
/// How many checks in a row must find the certificate invalid. Members usually share one, so the others' reports must be
/// newer than its expiry.
const INVALID_CHECKS_MIN: u32 = 5;

impl Consensus {
    /// Checks this member's certificate in an endless loop, and transfers its leadership whenever others are fitter.
    pub(crate) async fn hand_over_while_unfit(self, certificate: Identity) {
        let mut failed_successor = None;
        let mut invalid_checks = 0;
        loop {
            sleep(INTERVAL).await;
            let why_invalid = certificate.why_not_valid_now();
            let has_invalid_certificate = why_invalid.is_some();
            self.0.has_invalid_certificate.store(has_invalid_certificate, Ordering::Relaxed);
            invalid_checks = if has_invalid_certificate { invalid_checks + 1 } else { 0 };
            if invalid_checks == 1
                && let Some(why) = why_invalid
            {
                tracing::error!("new connections fail: the certificate {why}");
            }
            if (1..INVALID_CHECKS_MIN).contains(&invalid_checks) {
                continue;
            }

            let (space, _free_bytes) = self.0.store.space().level();
            let own = Fitness { has_invalid_certificate, space };
            let Some(successor) = self.successor(own, failed_successor) else { continue };
            let cause = if has_invalid_certificate {
                "certificate not valid"
            } else {
                "free disk space low"
            };
            tracing::warn!(%successor, "{cause}: transferring leadership");
            failed_successor = None;
            if let Err(error) = self.transfer_leader(successor).await {
                tracing::warn!(%successor, %error, "leadership transfer failed");
                failed_successor = Some(successor);
            }
        }
    }

    /// Returns the voter that should lead instead of this member, or `None` if this member does not lead.
    fn successor(&self, own: Fitness, failed_successor: Option<Uuid>) -> Option<Uuid> {
        self.leading_term()?;
        let mut voters = self.status().members;
        voters.retain(|member| member.voter);

        let mut responding = Vec::new();
        for voter in &voters {
            if let Some(fitness) = self.0.others.fitness(voter.id) {
                responding.push((voter.id, fitness));
            }
        }
        choose_successor(own, &responding, voters.len(), failed_successor)
    }
}

/// Chooses among the other voters that respond. A leader hands over only if those that are fitter make a majority.
///
/// With the levels `Full` here, and `Low` and `Plenty` on the others, a majority has more room, and the last one takes
/// over. With `Full` here and on one other member, every majority has a full disk, whoever leads. With an invalid
/// certificate here and one of three members down, a new leader could not connect to this member, and would have no
/// majority. The connected clients are better off without a transfer then.
///
/// An invalid certificate is worse than any shortage of space, so two members never pass the leadership back and forth.
fn choose_successor(
    own: Fitness,
    responding: &[(Uuid, Fitness)],
    voter_count: usize,
    failed_successor: Option<Uuid>,
) -> Option<Uuid> {
    assert!(responding.len() <= voter_count, "only voters can succeed a leader");
    let mut fitter = Vec::new();
    for (id, other) in responding {
        let is_fitter = if own.has_invalid_certificate {
            !other.has_invalid_certificate
        } else {
            other.space < own.space && !other.has_invalid_certificate
        };
        if is_fitter {
            // The voter with the most room comes first, unless the last transfer to it has failed.
            let has_failed = failed_successor == Some(*id);
            fitter.push((has_failed, other.space, *id));
        }
    }
    if fitter.len() <= voter_count / 2 {
        return None;
    }
    fitter.into_iter().min().map(|(_, _, id)| id)
}

#[cfg(test)]
mod tests {
    use inkfast_disk::SpaceLevel;

    use super::*;

    const FIT: Fitness = Fitness { has_invalid_certificate: false, space: SpaceLevel::Plenty };
    const LOW: Fitness = Fitness { space: SpaceLevel::Low, ..FIT };
    const FULL: Fitness = Fitness { space: SpaceLevel::Full, ..FIT };
    const INVALID: Fitness = Fitness { has_invalid_certificate: true, ..FIT };

    /// Returns the index of the successor among `others`, in a cluster of three voters.
    fn successor(own: Fitness, others: &[Fitness], failed: Option<u128>) -> Option<u128> {
        let responding = Vec::from_iter((0..).map(Uuid::from_u128).zip(others.iter().copied()));
        choose_successor(own, &responding, 3, failed.map(Uuid::from_u128)).map(|id| id.as_u128())
    }

    #[test]
    fn a_leader_hands_over_only_to_a_fitter_majority() {
        for (own, others, expected) in [
            (FIT, &[FIT, FIT][..], None),
            (FULL, &[LOW, FIT], Some(1)),
            (FULL, &[FULL, FIT], None),
            (FULL, &[INVALID, FIT], None),
            (INVALID, &[FULL, LOW], Some(1)),
            (INVALID, &[INVALID, FIT], None),
            (INVALID, &[FIT], None),
        ] {
            assert_eq!(successor(own, others, None), expected, "{own:?} beside {others:?}");
        }
    }

    #[test]
    fn another_voter_is_tried_after_a_failed_transfer() {
        assert_eq!(successor(FULL, &[LOW, FIT], Some(1)), Some(0));
    }
}
