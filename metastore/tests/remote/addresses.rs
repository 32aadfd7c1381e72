//! An address that leads to another member than the one that advertises it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;

use inkfast_metastore::Metastore;
use tokio::net::UdpSocket;

use super::fake::{Cluster, Requests};
use super::{LONG, put};

/// Puts member 0 behind a NAT. Its entry for the first source port is stale, and leads to member 1.
async fn cluster_with_stale_nat_entry() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    let front = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    cluster.members[0].address = front.local_addr().unwrap().to_string();
    let right = cluster.members[0].endpoint.local_addr();
    let stale = cluster.members[1].endpoint.local_addr();
    tokio::spawn(async move {
        let mut flows = BTreeMap::new();
        let mut datagram = vec![0; 1 << 16];
        while let Ok((bytes, client)) = front.recv_from(&mut datagram).await {
            let server = if flows.is_empty() { stale } else { right };
            if let Entry::Vacant(flow) = flows.entry(client) {
                let back = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
                back.connect(server).await.unwrap();
                tokio::spawn(forward_responses(back.clone(), front.clone(), client));
                flow.insert(back);
            }
            flows[&client].send(&datagram[..bytes]).await.unwrap();
        }
    });
    cluster
}

async fn forward_responses(back: Arc<UdpSocket>, front: Arc<UdpSocket>, client: SocketAddr) {
    let mut datagram = vec![0; 1 << 16];
    while let Ok(bytes) = back.recv(&mut datagram).await {
        front.send_to(&datagram[..bytes], client).await.unwrap();
    }
}

#[tokio::test]
async fn leader_is_found_although_its_address_has_led_to_another_member() {
    let cluster = cluster_with_stale_nat_entry().await;
    cluster.elect(0, 1);
    // The wrong member gives no hint: only member 2 reports a status.
    cluster.members[1].hang();
    cluster.members[1].set_requests(Requests::Refused(None));
    cluster.client_of_all(LONG).commit(put("key")).await.unwrap();
}

#[tokio::test]
async fn status_from_the_wrong_member_is_followed_by_that_of_the_right_one() {
    let cluster = cluster_with_stale_nat_entry().await;
    cluster.elect(2, 1);
    let store = cluster.client_of_all(LONG);
    for responder in [1, 0] {
        let report = store.report(&cluster.members[0].address).await.unwrap();
        assert_eq!(report.status.id, cluster.members[responder].id);
    }
}
