//! A leader whose lease expires while Raft's clock is slow.

use tokio::time::Instant;

use super::*;

/// Raises the slowdown to 16, and disconnects the followers until the leader's lease of 8 s has expired. More than
/// 13 s of the quiet period are left then. Returns the followers.
async fn expire_slow_lease(
    network: &LocalTransport,
    leader: &Consensus,
) -> BTreeMap<Uuid, Consensus> {
    let mut followers = network.state().members.clone();
    followers.remove(&leader.0.id);
    // Election timeouts are random, so an election would end the quiet period at a different time in each run.
    for follower in followers.values() {
        follower.0.raft.runtime_config().elect(false);
    }
    for round_trip_ms in [120, 240, 480, 960] {
        network.state().round_trip = Duration::from_millis(round_trip_ms);
        sleep(Duration::from_secs(10)).await;
    }

    network.state().members.retain(|id, _| *id == leader.0.id);
    network.state().round_trip = Duration::ZERO;
    sleep(Duration::from_secs(9)).await;
    assert_eq!(leader.slowdown(), 16);
    let proposed = timeout(Duration::from_secs(1), leader.propose(put("key", 1))).await;
    assert!(matches!(proposed, Ok(Err(Error::NotLeader { .. }))), "{proposed:?}");
    followers
}

#[test]
fn slow_leader_serves_again_as_soon_as_a_majority_responds() {
    block_on(async {
        let network = LocalTransport::default();
        let (_all, leader) = start_three(&network).await;
        let mut followers = expire_slow_lease(&network, &leader).await;

        let (id, follower) = followers.pop_first().unwrap();
        network.state().members.insert(id, follower);
        let reconnected_at = Instant::now();
        let served = async {
            while leader.propose(put("key", 1)).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
            leader.confirm().await.unwrap();
        };
        timeout(Duration::from_secs(60), served).await.expect("the leader never served again");
        let stall = reconnected_at.elapsed();
        assert!(stall < Duration::from_secs(1), "the leader served nothing for {stall:?}");
    });
}

/// The followers' clocks are slow too, so they need the whole period for an election.
#[test]
fn slow_leader_stays_quiet_without_a_majority() {
    block_on(async {
        let network = LocalTransport::default();
        let (_all, leader) = start_three(&network).await;
        let _followers = expire_slow_lease(&network, &leader).await;

        network.state().appends = 0;
        sleep(Duration::from_secs(13)).await;
        assert_eq!(network.state().appends, 0);
        sleep(Duration::from_secs(3)).await;
        assert!(network.state().appends > 0, "the quiet period has not ended");
    });
}
