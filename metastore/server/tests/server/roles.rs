//! What each role may do, whatever the keys mean.

use futures::FutureExt;
use inkfast_metastore::LeaseId;
use inkfast_metastore::guard::{Guard, ReadKey, Verdict};
use inkfast_metastore::state::StateError;
use inkfast_metastore_server::Options;
use inkfast_wire::PeerName;

use super::*;

const VOTE: u8 = 16;
const PRE_VOTE: u8 = 17;
const REFUSED: u8 = 25;

fn store(endpoint: &Endpoint, server: &MetastoreServer) -> RemoteMetastore {
    RemoteMetastore::new(endpoint, vec![server.address().to_string()], DEADLINE)
}

/// Makes the requests that only admins may make, and returns their errors.
async fn operate(store: &RemoteMetastore, member: Uuid) -> Vec<Option<String>> {
    let backup = async { store.backup().await?.next().await.map(drop) };
    let requests = [
        store.add_member("127.0.0.1:1").boxed(),
        store.remove_member(member).boxed(),
        store.transfer_leader(member).boxed(),
        store.move_member(member, "127.0.0.1:1").boxed(),
        backup.boxed(),
    ];
    let answers = futures::future::join_all(requests).await.into_iter();
    answers.map(|answer| answer.err().map(|error| error.to_string())).collect()
}

#[tokio::test]
async fn only_admins_change_the_members_and_clients_take_no_backup() {
    let node = TestNode::new();
    let server = node.start().await;
    for role in [Role::Client, Role::Metastore] {
        let mut errors = operate(&store(&node.endpoint_of(role), &server), server.id()).await;
        if role == Role::Metastore {
            assert_eq!(errors.pop(), Some(None), "a member writes scheduled backups");
        }
        for error in errors {
            let error = error.expect("it is refused");
            assert!(error.contains("only the role admin may"), "{role}: {error}");
            assert!(error.contains(&format!("has the role {role}")), "{error}");
        }
    }
    let admin = node.client(&server);
    assert!(admin.backup().await.unwrap().next().await.unwrap().is_some());
    let unreachable = admin.add_member("127.0.0.1:1").await.unwrap_err().to_string();
    assert!(unreachable.contains("no metastore of this cluster responds"), "{unreachable}");
    server.stop().await;
}

#[tokio::test]
async fn a_lease_is_of_the_certificate_that_got_it() {
    let node = TestNode::new();
    let server = node.start().await;
    let owner = store(&node.endpoint_of(Role::Client), &server);
    let other = store(&node.endpoint_of(Role::Metastore), &server);
    let lease: LeaseId = owner.grant_lease(DEADLINE).await.unwrap();
    let write = |key: &str| Transaction::new().put_leased(key, "", lease);
    for refused in [
        other.keep_alive(lease).await,
        other.end_lease(lease).await,
        other.commit(write("other")).await.map(drop),
    ] {
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("belongs to a process with another certificate"), "{error}");
    }
    assert!(owner.commit(write("own")).await.is_ok());
    // Another process with the same certificate.
    let same = store(&node.endpoint_of(Role::Client), &server);
    assert_eq!(same.keep_alive(lease).await, Ok(()));
    assert_eq!(same.end_lease(lease).await, Ok(()));
    assert_eq!(owner.keep_alive(lease).await, Err(Error::LeaseNotFound));
    server.stop().await;
}

/// Encodes a request for the vote of a member with this id.
fn vote(kind: u8, candidate: Uuid) -> Frame {
    let vote = [&[8, 99, 18, 16], &candidate.as_bytes()[..]].concat();
    Frame { kind, body: [&[10, u8::try_from(vote.len()).unwrap()], &vote[..]].concat().into() }
}

#[tokio::test]
async fn only_members_take_part_in_the_consensus() {
    let node = TestNode::new();
    let server = node.start().await;
    let stranger = Uuid::new_v4();
    let identity = node.identity(Role::Metastore);
    let endpoint = Endpoint::client(&Net::Os, &identity, stranger, None).unwrap();
    let addresses = vec![server.address().to_string()];
    let target = Target { role: Role::Metastore, instance: None, addresses };
    let connection = Remote::new(&endpoint, target).connection().await.unwrap();
    for (kind, candidate, expected) in [
        (VOTE, server.id(), "sent a request with another member's id"),
        (PRE_VOTE, stranger, "is not a member of this metastore"),
        (VOTE, stranger, "is not a member of this metastore"),
    ] {
        let answer = connection.request(vote(kind, candidate), DEADLINE).await.unwrap();
        let why = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(answer.kind == REFUSED && why.contains(expected), "{}: {why}", answer.kind);
    }
    server.stop().await;
}

/// Allows everything.
#[derive(Debug)]
struct Open;

impl Guard for Open {
    fn judge(&self, _: &PeerName, _: &Transaction, _: &ReadKey<'_>) -> Result<Verdict, StateError> {
        Ok(Verdict::Allowed)
    }

    fn judge_sequence(&self, _: &PeerName, _: &str) -> Verdict {
        Verdict::Allowed
    }
}

/// A copy of the request may arrive late, after the client got the answer to another one.
#[tokio::test]
async fn a_transaction_that_has_failed_never_succeeds() {
    let node = TestNode::new();
    let options = Options { guard: Some(&Open), ..Options::default() };
    create_founder(&Disks::Os, &node.dir()).unwrap();
    let server = MetastoreServer::start_with(node.config(), options).await.unwrap();
    let client = store(&node.endpoint_of(Role::Client), &server);
    client.commit(Transaction::new().put("key", "")).await.unwrap();
    let addresses = vec![server.address().to_string()];
    let target = Target { role: Role::Metastore, instance: None, addresses };
    let remote = Remote::new(&node.endpoint_of(Role::Client), target);
    let connection = remote.connection().await.unwrap();
    let create = change(Operation::Commit(Transaction::new().create("key", "")));
    let conflict = ask(&connection, &create).await;
    assert!(matches!(conflict, Err(Error::Conflict { .. })), "{conflict:?}");
    client.commit(Transaction::new().delete("key")).await.unwrap();
    assert_eq!(ask(&connection, &create).await, conflict);
    assert_eq!(client.get("key").await, Ok(None));
    server.stop().await;
}
