//! A single leader in memory, and changes of its membership.

use async_trait::async_trait;
use inkfast_disk::{Executor, MemoryDisk};
use inkfast_metastore::messages::Request;
use inkfast_metastore::state::Answer;
use inkfast_wire::{Frame, Role};
use openraft::EntryPayload;

use super::*;
use crate::consensus::transport::PeerTransport;
use crate::service::MetastoreService;
use crate::service::authorization::Caller;
use crate::storage::identity::LocalMember;
use crate::storage::{Bootstrap, Storage};
use crate::test_support::block_on;

const DEADLINE: Duration = Duration::from_secs(30);
const LEADER_ADDRESS: &str = "here:1";
const OTHER: (Uuid, &str) = (Uuid::from_u128(7), "there:1");

#[test]
fn leader_completes_a_joint_change() {
    run(async |_, consensus| {
        start_joint_change(&consensus).await;
        let done = |metrics: &RaftMetrics<_>| !is_joint(metrics.membership_config.membership());
        consensus.0.raft.wait(Some(DEADLINE)).metrics(done, "the end of the change").await.unwrap();
        assert!(consensus.status().members.iter().all(|member| member.voter));
    });
}

#[test]
fn adding_a_voter_of_a_joint_change_completes_it() {
    run(async |_, consensus| {
        start_joint_change(&consensus).await;
        consensus.add_member(consensus.0.id, LEADER_ADDRESS).await.unwrap();
        assert!(!is_joint(&consensus.membership()));
    });
}

#[test]
fn member_stays_a_learner_while_it_catches_up() {
    run(async |_, consensus| {
        for _ in 0..2 {
            let error = consensus.add_member(OTHER.0, OTHER.1).await.unwrap_err();
            assert!(matches!(error, Error::Unavailable { .. }), "the caller must retry: {error}");
            assert!(error.to_string().contains("has joined as a learner"), "{error}");
            let members = consensus.status().members;
            assert!(members.iter().any(|member| member.id == OTHER.0 && !member.voter));
        }

        // Other changes are possible meanwhile.
        let (added, removed) = tokio::join!(consensus.add_member(OTHER.0, OTHER.1), async {
            sleep(Duration::from_secs(1)).await;
            consensus.remove_member(OTHER.0).await
        });
        assert!(matches!(&added, Err(Error::BadRequest { .. })), "{added:?}");
        assert_eq!(removed, Ok(()));
        assert_eq!(consensus.status().members.len(), 1);
    });
}

#[test]
fn change_shows_in_the_membership_once_it_is_made() {
    // With threads: the answer to a change can overtake the news of it.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(with_leader(async |_, consensus| {
        for change in 0..2000 {
            let deadline = Instant::now() + DEADLINE;
            let address = Address(format!("there:{change}"));
            let node = BTreeMap::from([(NodeId(OTHER.0), address.clone())]);
            consensus.change(MembershipChange::SetNodes(node), deadline).await.unwrap();
            assert_eq!(consensus.membership().get_node(&NodeId(OTHER.0)), Some(&address));
        }
    }));
}

#[test]
fn impossible_change_is_refused_at_once() {
    run(async |_, consensus| {
        let deadline = Instant::now() + DEADLINE;
        let leader = BTreeSet::from([NodeId(consensus.0.id)]);
        let stranger = BTreeSet::from([NodeId(OTHER.0)]);
        for change in
            [MembershipChange::RemoveVoters(leader), MembershipChange::AddVoterIds(stranger)]
        {
            let refused = consensus.change(change, deadline).await;
            assert!(matches!(refused, Err(Error::BadRequest { .. })), "{refused:?}");
        }
    });
}

#[test]
fn address_of_another_member_is_refused() {
    run(async |service, consensus| {
        let id = Some(consensus.0.id);
        let address = OTHER.1.to_owned();
        let added = service
            .answer(
                &Caller::with_role(Role::Admin),
                Ok(Request::AddMember { address: address.clone(), id }),
            )
            .await;
        let Err(Error::BadRequest { why }) = &added else { panic!("{added:?}") };
        assert!(why.contains("--advertise"), "{why}");
        // A member that joins by itself retries until it is reachable.
        let unreachable = Request::AddMember { address: "unreachable:1".to_owned(), id };
        let added = service.answer(&Caller::with_role(Role::Admin), Ok(unreachable)).await;
        assert!(matches!(added, Err(Error::Unavailable { .. })), "{added:?}");

        // A member that moves retries until it is reachable at its new address.
        for address in [address, "unreachable:1".to_owned()] {
            let moved = service
                .answer(&Caller::with_role(Role::Admin), Ok(Request::MoveMember { address, id }))
                .await;
            assert!(matches!(moved, Err(Error::Unavailable { .. })), "{moved:?}");
        }
        let address = OTHER.1.to_owned();
        let stranger = Request::MoveMember { address: address.clone(), id: Some(OTHER.0) };
        let moved = service.answer(&Caller::with_role(Role::Admin), Ok(stranger.clone())).await;
        assert!(matches!(moved, Err(Error::BadRequest { .. })), "{moved:?}");

        let node = BTreeMap::from([(NodeId(OTHER.0), Address("away:1".into()))]);
        consensus
            .change(MembershipChange::AddNodes(node), Instant::now() + DEADLINE)
            .await
            .unwrap();
        assert_eq!(
            service.answer(&Caller::with_role(Role::Admin), Ok(stranger)).await,
            Ok(Answer::Done)
        );
        let members = consensus.status().members;
        assert!(members.iter().any(|it| it.id == OTHER.0 && it.address == address), "{members:?}");
    });
}

/// Commits the first step of a change that changes nothing.
async fn start_joint_change(consensus: &Consensus) {
    let before = consensus.membership();
    let voters: BTreeSet<_> = before.voter_ids().collect();
    let nodes: BTreeMap<_, _> = before.nodes().map(|(id, node)| (*id, node.clone())).collect();
    let joint = Membership::new(vec![voters.clone(), voters], nodes).unwrap();
    consensus.0.raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    assert!(is_joint(&consensus.membership()));
}

/// Runs a test with a leader that is the only member.
fn run(work: impl AsyncFnOnce(MetastoreService, Consensus)) {
    block_on(with_leader(work));
}

async fn with_leader(work: impl AsyncFnOnce(MetastoreService, Consensus)) {
    let disk = MemoryDisk::new();
    let storage = Storage::open(Arc::new(disk), Executor::Inline, Bootstrap::NewCluster).unwrap();
    let local = LocalMember {
        identity: storage.identity.clone(),
        address: LEADER_ADDRESS.into(),
        process: Uuid::nil(),
        certificate: None,
    };
    let (service, consensus) =
        MetastoreService::start(local, &storage, Arc::new(SilentMember)).await.unwrap();
    let raft = &consensus.0.raft;
    raft.wait(Some(DEADLINE)).state(ServerState::Leader, "a leader").await.unwrap();
    consensus.confirm().await.unwrap();
    work(service, consensus).await;
}

/// A transport with one member, [`OTHER`], that identifies itself and fails all other requests.
struct SilentMember;

#[async_trait]
impl PeerTransport for SilentMember {
    async fn request(&self, _: Uuid, _: &str, _: Frame, _: Duration) -> Result<Frame, String> {
        Err("it does not answer".into())
    }

    async fn identify(&self, address: &str) -> Result<Uuid, String> {
        let known = (address == OTHER.1).then_some(OTHER.0);
        known.ok_or_else(|| "no answer".into())
    }
}
