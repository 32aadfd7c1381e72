//! What the leader knows of the other members: distant ones, and those with a full disk.

use inkfast_disk::{Space, SpaceLevel};

use super::*;

const FAR: Duration = Duration::from_millis(140);

#[test]
fn distant_members_work_with_their_setting() {
    block_on(async {
        let network = LocalTransport::default();
        let round_trip = Duration::from_millis(200);
        network.state().timing = Timing::new(round_trip);
        network.state().round_trip = round_trip;
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let mut all = vec![storage];
        for _ in 0..2 {
            let other = network.follow(&all[0]).await;
            leader.check_distance(other.identity.id, "there:1").await.unwrap();
            leader.add_member(other.identity.id, &address_of(other.identity.id)).await.unwrap();
            all.push(other);
        }
        leader.propose(put("key", 1)).await.unwrap();
        leader.confirm().await.unwrap();
        let term = leader.leading_term();
        sleep(Duration::from_secs(15)).await;
        assert_eq!(leader.leading_term(), term, "there was no need for an election");
        assert_eq!(leader.warnings(), Vec::<String>::new());

        network.state().members.remove(&all[0].identity.id);
        leader.0.raft.shutdown().await.unwrap();
        // Two members may be elected shortly after each other, while their requests are on the way.
        let written = async {
            loop {
                if let Some(elected) = network.find_leader()
                    && elected.propose(put("key", 1)).await.is_ok()
                    && elected.confirm().await.is_ok()
                {
                    return;
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(20), written).await.expect("no other member leads");
    });
}

#[test]
fn distant_member_is_refused_without_the_setting() {
    block_on(async {
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let near = network.join(&storage).await;
        leader.check_distance(near, "near:1").await.unwrap();
        leader.add_member(near, "near:1").await.unwrap();
        let joining = network.join(&storage).await;
        let refusal = async || leader.check_distance(joining, "far:1").await.unwrap_err();

        network.state().round_trip = FAR;
        let expect = |error: Error, parts: &[&str]| {
            assert!(
                matches!(error, Error::BadRequest { .. }),
                "the member must not retry: {error}"
            );
            let error = error.to_string();
            assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        };
        expect(refusal().await, &["far:1", "the leader", "141 ms", "80 ms", "--round-trip 180ms"]);
        // It could not lead, although the present leader is near.
        network.state().distant_pair = Some([near, joining]);
        expect(refusal().await, &["far:1", "near:1", "141 ms", "80 ms", "--round-trip 180ms"]);
        network.state().round_trip = Duration::from_millis(79);
        leader.check_distance(joining, "far:1").await.unwrap();
    });
}

#[test]
fn member_that_is_slow_for_a_while_is_not_refused() {
    block_on(async {
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let joining = network.join(&storage).await;
        network.state().round_trip = FAR;
        let (checked, ()) = tokio::join!(leader.check_distance(joining, "busy:1"), async {
            sleep(Duration::from_secs(4)).await;
            network.state().round_trip = Duration::ZERO;
        });
        checked.unwrap();
    });
}

/// The leader runs only every 50 ms, and each request needs many such turns.
#[test]
fn overloaded_leader_takes_its_own_delays_for_no_distance() {
    block_on(async {
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let joining = network.join(&storage).await;
        network.state().round_trip = Duration::from_millis(700);
        let overload = async {
            loop {
                tokio::time::advance(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            checked = leader.check_distance(joining, "near:1") => checked.unwrap(),
            () = overload => unreachable!(),
        }
    });
}

#[test]
fn one_slow_answer_among_failures_shows_no_distance() {
    block_on(async {
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let joining = network.join(&storage).await;
        network.state().round_trip = FAR;
        let (checked, ()) = tokio::join!(leader.check_distance(joining, "gone:1"), async {
            sleep(FAR).await;
            network.state().members.remove(&joining);
        });
        checked.unwrap();
    });
}

/// Both need the setting: the new member may lead one day.
#[test]
fn new_member_needs_the_setting_of_the_others() {
    block_on(async {
        let network = LocalTransport::default();
        network.state().timing = Timing::new(FAR);
        network.state().round_trip = FAR;
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let equal = network.join(&storage).await;
        leader.check_distance(equal, "equal:1").await.unwrap();
        network.state().timing = Timing::default();
        let other = network.join(&storage).await;
        let refused = leader.check_distance(other, "other:1").await.unwrap_err().to_string();
        assert!(refused.contains("the limit is 80 ms"), "{refused}");
    });
}

#[test]
fn leader_warns_of_distant_members() {
    block_on(async {
        let network = LocalTransport::default();
        let (all, leader) = start_three(&network).await;
        sleep(Duration::from_secs(15)).await;
        assert_eq!(leader.warnings(), Vec::<String>::new());
        network.state().round_trip = FAR;
        sleep(Duration::from_secs(15)).await;
        // No answer to a heartbeat arrives within the normal timeout.
        assert!(leader.slowdown() > 1);
        leader.confirm().await.unwrap();
        let warnings = leader.warnings();
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        let id = all[1].identity.id.to_string();
        assert!(warnings.iter().any(|it| it.contains(&id) && it.contains("--round-trip")));

        network.state().round_trip = Duration::ZERO;
        sleep(Duration::from_secs(15)).await;
        let leader = network.leader();
        leader.confirm().await.unwrap();
        assert_eq!((leader.warnings(), leader.slowdown()), (Vec::<String>::new(), 1));
    });
}

/// One of three members may run out of disk space, but not two.
#[test]
fn majority_needs_free_disk_space() {
    block_on(async {
        let network = LocalTransport::default();
        let (all, leader) = start_three(&network).await;
        let set_free = async |member: usize, free_bytes| {
            all[member].store.space().set(Space { device: 1, capacity_bytes: 1 << 40, free_bytes });
            sleep(Duration::from_secs(5)).await;
        };
        assert_eq!(leader.space_shortage(), None);
        set_free(1, 1000).await;
        assert_eq!(leader.space_shortage(), None);
        set_free(2, 200 << 20).await;
        let (level, why) = leader.space_shortage().unwrap();
        assert_eq!(level, SpaceLevel::Low);
        assert!(why.contains(&all[1].identity.id.to_string()), "{why}");
        assert!(why.contains(&all[2].identity.id.to_string()), "{why}");

        set_free(2, 1 << 30).await;
        assert_eq!(leader.space_shortage(), None);
        // Now every change needs the member with the full disk.
        network.state().members.remove(&all[2].identity.id);
        sleep(Duration::from_secs(5)).await;
        assert!(leader.space_shortage().is_some());
        set_free(1, 1 << 30).await;
        assert_eq!(leader.space_shortage(), None);
        // The leader would stop, although the others have space.
        set_free(0, 1000).await;
        assert_eq!(leader.space_shortage().unwrap().0, SpaceLevel::Full);
        assert!(leader.warnings()[0].contains("nearly full"), "{:?}", leader.warnings());
    });
}
