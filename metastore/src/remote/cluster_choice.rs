//! Chooses the cluster when the configured addresses may belong to several.
//!
//! A member that is started on an empty disk without `--join` bootstraps a new cluster, while the
//! other addresses still lead to its old one. A client that does not know its cluster yet therefore
//! compares the member lists, and chooses the cluster to which most of the configured addresses
//! belong.
//!
//! Usually the first member to respond lists all the addresses, and no other is asked.
//!
//! A *claim* is a member's response: its cluster, and the configured addresses that it lists as members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inkfast_wire::{Endpoint, Error as WireError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use uuid::Uuid;

use super::leader::{Leader, Refusals, probe_interval};
use super::members::Member;
use crate::status::{MemberReport, MemberStatus};

/// How long the first configured member is asked alone.
const HEAD_START: Duration = Duration::from_millis(200);
/// How long the other members may take after the first answer.
const OTHERS_DEADLINE: Duration = Duration::from_secs(1);
/// How long the comparison of names may take.
const RESOLVE_DEADLINE: Duration = Duration::from_millis(200);

/// A member's answer about its cluster.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    cluster: Uuid,
    /// The generation of its data.
    generation: u64,
    /// The configured addresses that it lists as members.
    listed: BTreeSet<String>,
    status: MemberStatus,
}

/// The answers so far.
struct ClusterChoice {
    configured: BTreeSet<String>,
    /// By the configured address at which the answer was given.
    claims: BTreeMap<String, Claim>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Cluster(Uuid),
    /// As many addresses belong to one cluster as to another.
    Tie,
}

impl Leader {
    /// Asks the configured members until the cluster is known. Returns false if it is useless to continue: all
    /// refuse our connections, or no cluster has more of the addresses than the others.
    pub(super) async fn choose_cluster(&self) -> bool {
        *self.members.conflict.lock() = None;
        let members = &self.members.configured;
        let configured = members.iter().map(|member| member.address().to_owned()).collect();
        let mut choice = ClusterChoice { configured, claims: BTreeMap::new() };
        let mut requests = JoinSet::new();
        let mut outstanding = BTreeSet::new();
        let mut refusals = Refusals::default();

        // The first member has a head start. All later rounds ask every member.
        let mut members_to_ask = 1;
        let started_at = Instant::now();
        let mut next_round_at = started_at;
        // The first claim sets the time until which the other members may respond.
        let mut decide_at = None;
        loop {
            tokio::select! {
                () = sleep_until(next_round_at) => {
                    for member in &members[..members_to_ask] {
                        let address = member.address().to_owned();
                        if !choice.claims.contains_key(&address) && !outstanding.contains(&address) {
                            outstanding.insert(address);
                            let member = member.clone();
                            let configured = choice.configured.clone();
                            requests.spawn(async move {
                                let claim = member.claim(&configured).await;
                                (member, claim)
                            });
                        }
                    }
                    next_round_at = Instant::now()
                        + if members_to_ask == 1 { HEAD_START } else { probe_interval(started_at) };
                    members_to_ask = members.len();
                }
                // This arm only wakes the loop for the decision. Without `decide_at` it is disabled, and the fallback
                // time is a placeholder.
                () = sleep_until(decide_at.unwrap_or(next_round_at)), if decide_at.is_some() => {}
                Some(Ok((member, claim))) = requests.join_next() => {
                    outstanding.remove(member.address());
                    refusals.note(&member, claim.as_ref().err());
                    match claim {
                        Ok(claim) => {
                            if decide_at.is_none() {
                                decide_at = Some(Instant::now() + OTHERS_DEADLINE);
                            }
                            choice.claims.insert(member.address().to_owned(), claim);
                            // Unless this claim decides the choice, the other members are asked at once.
                            next_round_at = Instant::now();
                        }
                        Err(error) => member.note(error.to_string()),
                    }
                    if self.give_up_if_refused(&refusals) {
                        return false;
                    }
                }
            }

            let is_wait_over = decide_at.is_some_and(|at| Instant::now() >= at);
            if let Some(decision) = choice.decide(is_wait_over) {
                return self.settle(decision, &choice);
            }
        }
    }

    /// Uses the chosen cluster from now on. After a tie, fails the waiting requests instead, and returns false.
    fn settle(&self, decision: Decision, choice: &ClusterChoice) -> bool {
        let conflict = choice.conflict();
        let Decision::Cluster(cluster) = decision else {
            *self.members.conflict.lock() = conflict;
            self.give_up();
            return false;
        };
        if let Some(conflict) = conflict {
            tracing::error!(%cluster, "using the cluster to which most metastore addresses belong: {conflict}");
        }

        // Each restore of the metastore increases its generation. Members of an older generation have outdated data, so
        // they must not name the leader.
        let claims = choice.claims.values().filter(|claim| claim.cluster == cluster);
        let newest_generation = claims.clone().map(|claim| claim.generation).max().unwrap_or(0);
        self.members.settle(cluster, newest_generation);
        self.begin_without_leader();
        for claim in claims.filter(|claim| claim.generation == newest_generation) {
            self.on_status(&claim.status);
        }
        true
    }
}

impl Member {
    /// Asks the member for its cluster, and which of the configured addresses belong to it.
    async fn claim(&self, configured: &BTreeSet<String>) -> Result<Claim, WireError> {
        let (connection, MemberReport { status, .. }) = self.probe().await?;
        // The member's own address counts too, even if its list of members lacks it.
        let addresses = status.members.iter().map(|member| member.address.clone());
        let addresses = addresses.chain([status.address.clone()]).collect();
        Ok(Claim {
            cluster: connection.cluster(),
            generation: connection.generation().unwrap_or(0),
            listed: listed(&self.endpoint, configured, &addresses).await,
            status,
        })
    }
}

/// Returns the configured addresses that are among those of the members. Two names may stand for the same
/// address, such as `localhost:7000` and `127.0.0.1:7000`.
async fn listed(
    endpoint: &Endpoint,
    configured: &BTreeSet<String>,
    members: &BTreeSet<String>,
) -> BTreeSet<String> {
    // This future runs only if comparing the texts leaves addresses over. A name that does not resolve matches nothing.
    let find_aliases = async {
        let mut member_sockets = BTreeSet::new();
        for member in members {
            member_sockets.extend(endpoint.resolve(member).await.unwrap_or_default());
        }
        let mut aliases = Vec::new();
        for address in configured.difference(members) {
            let sockets = endpoint.resolve(address).await.unwrap_or_default();
            if sockets.iter().any(|socket| member_sockets.contains(socket)) {
                aliases.push(address.clone());
            }
        }
        aliases
    };

    let mut listed: BTreeSet<_> = configured.intersection(members).cloned().collect();
    if listed.len() < configured.len() {
        // If DNS times out, the addresses stay unlisted, so the choice waits for their own responses.
        listed.extend(timeout(RESOLVE_DEADLINE, find_aliases).await.unwrap_or_default());
    }
    listed
}

impl ClusterChoice {
    /// Chooses the cluster to which most addresses belong. Returns none until one cluster has all addresses, all
    /// members have responded, or the wait for their responses `is_over`.
    fn decide(&self, is_over: bool) -> Option<Decision> {
        let mut address_counts: Vec<_> = self
            .addresses()
            .into_iter()
            .map(|(cluster, addresses)| (addresses.len(), cluster))
            .collect();
        address_counts.sort_unstable();
        let (highest_count, cluster) = *address_counts.last()?;

        let is_complete =
            highest_count == self.configured.len() || self.claims.len() == self.configured.len();
        if !is_complete && !is_over {
            return None;
        }

        let is_tie = address_counts.iter().filter(|(count, _)| *count == highest_count).count() > 1;
        Some(if is_tie { Decision::Tie } else { Decision::Cluster(cluster) })
    }

    /// Returns the addresses that belong to each cluster. One that was wiped may belong to two.
    fn addresses(&self) -> BTreeMap<Uuid, BTreeSet<&str>> {
        let mut addresses = BTreeMap::<_, BTreeSet<_>>::new();
        for (address, claim) in &self.claims {
            let all = addresses.entry(claim.cluster).or_default();
            all.extend(claim.listed.iter().map(String::as_str).chain([address.as_str()]));
        }
        addresses
    }

    /// Describes which members belong to which cluster, and what to do. None if there is one cluster.
    fn conflict(&self) -> Option<String> {
        let clusters = self.addresses();
        if clusters.len() < 2 {
            return None;
        }

        let mut descriptions = Vec::new();
        for (cluster, addresses) in clusters {
            let mut cluster_addresses = Vec::new();
            for address in addresses {
                // A cluster may still list an address whose member has responded for another cluster.
                let is_elsewhere =
                    self.claims.get(address).is_some_and(|claim| claim.cluster != cluster);
                if !is_elsewhere {
                    cluster_addresses.push(address);
                }
            }
            descriptions.push(format!("{} to cluster {cluster}", cluster_addresses.join(", ")));
        }
        let clusters = descriptions.join("; ");
        Some(format!(
            "the configured metastores belong to different clusters: {clusters}; if one was started by \
             mistake, stop it, empty its directory, and start it with --join and the addresses of the others"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Version;

    const OLD: Uuid = Uuid::from_u128(1);
    const NEW: Uuid = Uuid::from_u128(2);

    /// Makes a choice between `a`, `b` and `c`, from the answers of some of them.
    fn choice(answers: &[(&str, Uuid, &str)]) -> ClusterChoice {
        let addresses = |all: &str| all.chars().map(String::from).collect::<BTreeSet<_>>();
        let status = MemberStatus {
            id: Uuid::nil(),
            address: String::new(),
            term: 1,
            leader: None,
            log: None,
            applied: None,
            revision: Version::new(0),
            version: 1,
            members: Vec::new(),
            warnings: Vec::new(),
            certificate_ends_at_ms: None,
        };
        let claims = answers.iter().map(|(address, cluster, listed)| {
            let listed = addresses(listed);
            let claim = Claim { cluster: *cluster, generation: 0, listed, status: status.clone() };
            ((*address).to_owned(), claim)
        });
        ClusterChoice { configured: addresses("abc"), claims: claims.collect() }
    }

    #[test]
    fn the_cluster_of_most_addresses_is_chosen() {
        let all = choice(&[("b", OLD, "abc")]);
        assert_eq!(all.decide(false), Some(Decision::Cluster(OLD)), "no other member is asked");
        assert_eq!(all.conflict(), None);
        for old in [("b", OLD, "abc"), ("b", OLD, "bc")] {
            let both = choice(&[("a", NEW, "a"), old]);
            assert_eq!(both.decide(true), Some(Decision::Cluster(OLD)));
            let conflict = both.conflict().unwrap();
            let clusters = format!("b, c to cluster {OLD}; a to cluster {NEW}");
            assert!(conflict.contains(&clusters), "{conflict}");
        }
    }

    #[test]
    fn a_cluster_of_few_addresses_is_chosen_when_no_other_answers() {
        let first = choice(&[("a", NEW, "a")]);
        assert_eq!((first.decide(false), first.decide(true)), (None, Some(Decision::Cluster(NEW))));
        // A member that is not reached by the name that the others have for it.
        let translated = choice(&[("a", OLD, ""), ("b", OLD, ""), ("c", OLD, "")]);
        assert_eq!(translated.decide(false), Some(Decision::Cluster(OLD)));
        assert_eq!(choice(&[]).decide(true), None);
    }

    #[test]
    fn clusters_of_equally_many_addresses_are_a_tie() {
        let tie = choice(&[("a", NEW, "a"), ("b", OLD, "b")]);
        assert_eq!((tie.decide(false), tie.decide(true)), (None, Some(Decision::Tie)));
        assert!(tie.conflict().is_some());
    }
}
