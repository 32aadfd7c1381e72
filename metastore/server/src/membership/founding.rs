//! Founds a cluster with members that are all [waiting](super::waiting).
//!
//! One member, the *founder*, creates the cluster, and the others then join it as they would join any cluster. Three rules
//! keep a second cluster from being founded:
//!
//! * Every member must state that it is empty. Suppose that n1 has lost its disk, and n2 and n3 are down. Their silence
//!   is no evidence, so nothing is founded.
//! * No bookie may be looking for its cluster. All members may have lost their disks, or started without them.
//! * All members must list the same addresses, of which the lowest is the founder's. So two admins choose the same
//!   founder. Its process obeys once, and no later process accepts a request that was meant for it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use inkfast_disk::Disks;
use inkfast_metastore::{DEFAULT_TIMEOUT, MemberStatus, Metastore, RemoteMetastore};
use inkfast_wire::{Backoff, Connection, Endpoint, Frame, Identity, NO_CLUSTER, Net};
use inkfast_wire::{Error as WireError, Remote, Role, Target};
use tokio::time::Instant;
use uuid::Uuid;

use super::waiting::{KIND_DESCRIBE, KIND_FOUND};
use crate::Error;
use crate::proto::WaitingMember;
use crate::storage::{Bootstrap, create_member, directory};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an obstacle must last before it is reported. Members may be starting, or electing a leader.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the members may take to join a cluster that has a leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster in which all the given members are voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Founded {
    /// The id of the cluster.
    pub cluster: Uuid,
    /// Whether the members were empty when the call began.
    pub is_new: bool,
}

/// What is at a member's address.
#[derive(Clone, Debug)]
enum State {
    Waiting(WaitingMember),
    InCluster { cluster: Uuid, has_leader: bool, is_voter: bool },
    Unknown(String),
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The member with this index founds the cluster.
    Found(usize),
    /// The cluster has a leader, and the members at these addresses have yet to join it.
    AwaitJoins(Vec<String>),
    Done(Uuid),
    Refuse(String),
}

/// Creates a cluster with the members at these addresses, unless they have one, and returns once all are voters.
/// `identity` must be an admin's.
///
/// Creates nothing unless all members respond and are empty. Any number of calls, even at the same time, create at most
/// one cluster.
pub async fn found_cluster(
    net: &Net,
    identity: &Identity,
    addresses: &[String],
) -> Result<Founded, Error> {
    let of_waiting = Endpoint::client(net, identity, Uuid::new_v4(), Some(NO_CLUSTER))?;
    let began_at = Instant::now();
    let mut obstacle_since = None;
    let mut is_new = false;
    let mut backoff = Backoff::from_millis(100, 500);
    loop {
        let inquiries =
            addresses.iter().map(|address| inquire(net, identity, &of_waiting, address));
        let (states, connections): (Vec<_>, Vec<_>) = join_all(inquiries).await.into_iter().unzip();

        let pending = match decide(addresses, &states) {
            Step::Done(cluster) => return Ok(Founded { cluster, is_new }),
            Step::Found(founder) => {
                obstacle_since = None;
                is_new = true;
                // The connection leads to the process that has just stated that it is empty, and to no later one.
                let connection = connections[founder].as_ref().expect("the founder has responded");
                // The next round shows whether the request has arrived.
                let _ = connection.request(Frame::message(KIND_FOUND, &()), REQUEST_TIMEOUT).await;
                format!("{} has not created the cluster", addresses[founder])
            }
            Step::AwaitJoins(joining) => {
                obstacle_since = None;
                format!("the cluster exists, but {} has not joined it", joining.join(", "))
            }
            Step::Refuse(why) => {
                if obstacle_since.get_or_insert_with(Instant::now).elapsed() >= OBSTACLE_TIMEOUT {
                    return Err(Error::NotFounded(why));
                }
                why
            }
        };

        if began_at.elapsed() >= JOIN_TIMEOUT {
            return Err(Error::NotFounded(format!(
                "{pending}; see the members' logs, which say if one must be replaced, and check that they reach each \
                 other over UDP"
            )));
        }
        backoff.wait().await;
    }
}

/// Creates the first member of a new cluster in a directory, unless that has a member. It is for a program that has
/// just created the directory of a whole cluster, and so knows that there is no other. Blocks.
pub fn create_founder(disks: &Disks, dir: &Path) -> Result<(), Error> {
    create_member(&*directory::open(disks, dir)?, Bootstrap::NewCluster)
}

/// Finds out what is at an address. Returns the connection too if that is a waiting member.
async fn inquire(
    net: &Net,
    identity: &Identity,
    of_waiting: &Endpoint,
    address: &str,
) -> (State, Option<Connection>) {
    let target = Target { role: Role::Metastore, instance: None, addresses: vec![address.into()] };
    let remote = Remote::new(of_waiting, target);
    remote.await_lookups().await;
    let description = async {
        let connection = remote.connection().await?;
        let response = connection.request(Frame::message(KIND_DESCRIBE, &()), REQUEST_TIMEOUT);
        let member = response.await?.decode()?;
        Ok((member, connection))
    };

    match description.await {
        Ok((member, connection)) => (State::Waiting(member), Some(connection)),
        // A member of a cluster refuses a client without one.
        Err(WireError::Refused { .. }) => {
            (state_in_cluster(net, identity, address).await.unwrap_or_else(State::Unknown), None)
        }
        Err(error) => (State::Unknown(error.to_string()), None),
    }
}

async fn state_in_cluster(net: &Net, identity: &Identity, address: &str) -> Result<State, String> {
    // Each address needs an endpoint of its own, because an endpoint keeps the first cluster that it meets.
    let endpoint = Endpoint::client(net, identity, Uuid::new_v4(), None);
    let endpoint = endpoint.map_err(|error| error.to_string())?;
    let metastore = RemoteMetastore::new(&endpoint, vec![address.into()], DEFAULT_TIMEOUT);
    let report = metastore.report(address).await.map_err(|error| error.to_string())?;

    let MemberStatus { id, leader, members, .. } = report.status;
    Ok(State::InCluster {
        cluster: metastore.cluster().await.map_err(|error| error.to_string())?,
        has_leader: leader.is_some(),
        is_voter: members.iter().any(|member| member.id == id && member.voter),
    })
}

/// Decides the next step from the state at each address.
fn decide(addresses: &[String], states: &[State]) -> Step {
    assert_eq!(addresses.len(), states.len(), "each address has a state");
    let mut waiting = Vec::new();
    let mut clusters = BTreeSet::new();
    let mut in_cluster = Vec::new();
    let mut joining = Vec::new();
    let mut is_led = false;
    let mut silent = Vec::new();
    for (address, state) in addresses.iter().zip(states) {
        match state {
            State::Waiting(member) => {
                waiting.push(member);
                joining.push(address.clone());
            }
            State::InCluster { cluster, has_leader, is_voter } => {
                clusters.insert(*cluster);
                in_cluster.push(address.as_str());
                is_led |= has_leader;
                if !is_voter {
                    joining.push(address.clone());
                }
            }
            State::Unknown(why) => silent.push(format!("{address} does not respond ({why})")),
        }
    }

    let in_cluster = in_cluster.join(", ");
    let silent = silent.join(", ");
    let Some(&cluster) = clusters.first() else {
        if silent.is_empty() {
            return choose_founder(&waiting);
        }
        return Step::Refuse(format!(
            "no cluster was created, because {silent}: start every member, open its UDP port, and repeat the command"
        ));
    };

    if clusters.len() > 1 {
        Step::Refuse(format!(
            "{in_cluster} belong to different clusters: correct the addresses, or stop the stray member, and start it on \
             an empty directory"
        ))
    } else if !is_led {
        Step::Refuse(format!(
            "the cluster {cluster} exists on {in_cluster}, but has no leader: start its other members, or run \
             `inkfast metastore recover` if most of them have lost their disks"
        ))
    } else if !silent.is_empty() {
        Step::Refuse(format!(
            "the cluster {cluster} exists on {in_cluster}, but {silent}: start every member and open its UDP port, \
             and it joins automatically"
        ))
    } else if joining.is_empty() {
        Step::Done(cluster)
    } else {
        Step::AwaitJoins(joining)
    }
}

/// Chooses among members that are all empty. Refuses unless each of them lists exactly these members.
fn choose_founder(members: &[&WaitingMember]) -> Step {
    if let Some(seeker) = members.iter().find_map(|member| member.seeker.as_ref()) {
        return Step::Refuse(format!(
            "no cluster was created, because all members are empty, but {seeker}: mount the members' disks, or run \
             `inkfast metastore recover` if they are lost; to begin anew, first stop and empty that cluster's daemons"
        ));
    }

    let responding = BTreeSet::from_iter(members.iter().map(|member| member.address.as_str()));
    for member in members {
        let listed =
            BTreeSet::from_iter(member.join.iter().chain([&member.address]).map(String::as_str));
        if listed != responding {
            return Step::Refuse(format!(
                "no cluster was created, because {} lists the members {}, but the addresses in this command's \
                 configuration lead to {}: put the advertised addresses of all members into each `join`, and into \
                 `metastore` here",
                member.address,
                Vec::from_iter(listed).join(", "),
                Vec::from_iter(responding).join(", ")
            ));
        }
    }
    if responding.len() < members.len() {
        return Step::Refuse(
            "no cluster was created, because two addresses lead to the same `advertise`: give each member its own, \
             and list it once"
                .to_owned(),
        );
    }

    match members.iter().enumerate().min_by_key(|(_, member)| &member.address) {
        Some((index, _)) => Step::Found(index),
        None => Step::Refuse("the configuration lists no member".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: Uuid = Uuid::from_u128(1);
    const VOTER: State = State::InCluster { cluster: CLUSTER, has_leader: true, is_voter: true };

    /// Each letter is an address.
    fn waiting(address: char, join: &str) -> State {
        let join = join.chars().map(String::from).collect();
        State::Waiting(WaitingMember { address: address.into(), join, seeker: None })
    }

    fn step(addresses: &str, states: &[State]) -> Step {
        decide(&Vec::from_iter(addresses.chars().map(String::from)), states)
    }

    fn assert_refused(step: Step, advice: &str) {
        assert!(matches!(&step, Step::Refuse(why) if why.contains(advice)), "{step:?}");
    }

    #[test]
    fn the_lowest_address_founds_in_whatever_order_the_members_are_listed() {
        let [a, b, c] = [waiting('a', "bc"), waiting('b', "abc"), waiting('c', "ba")];
        assert_eq!(step("abc", &[a.clone(), b.clone(), c.clone()]), Step::Found(0));
        assert_eq!(step("cab", &[c, a, b]), Step::Found(1));
    }

    #[test]
    fn nothing_is_founded_without_a_response_from_every_member() {
        let silent = State::Unknown("timed out".to_owned());
        assert_refused(step("ab", &[waiting('a', "b"), silent]), "b does not respond");
        assert_refused(step("ab", &[waiting('a', "bc"), waiting('b', "ac")]), "lists the members");
        assert_refused(step("ab", &[waiting('a', "b"), waiting('b', "b")]), "lists the members");
        assert_refused(step("ab", &[waiting('a', "a"), waiting('a', "a")]), "the same");
    }

    #[test]
    fn nothing_is_founded_beside_a_cluster() {
        let empty = waiting('a', "b");
        assert_eq!(step("ab", &[VOTER, VOTER]), Step::Done(CLUSTER));
        assert_eq!(step("ab", &[empty.clone(), VOTER]), Step::AwaitJoins(vec!["a".into()]));

        let survivor = State::InCluster { cluster: CLUSTER, has_leader: false, is_voter: true };
        assert_refused(step("ab", &[empty, survivor]), "metastore recover");
        let stray = State::InCluster { cluster: Uuid::max(), has_leader: true, is_voter: true };
        assert_refused(step("ab", &[stray, VOTER]), "different clusters");
    }
}
