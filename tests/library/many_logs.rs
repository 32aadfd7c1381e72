//! More logs in one client than it has watches and leases.

use std::collections::BTreeSet;

use futures::future::join_all;
use inkfast_metastore::{Metastore, Scan};
use tokio::time::timeout;

use crate::{TIMEOUT, append, metastore, start};

#[tokio::test]
async fn announced_writers_share_a_lease_and_each_notices_its_fence() {
    let (cluster, client) = start(3).await;
    let logs: Vec<_> = (0..300).map(|number| client.log(&format!("log-{number:03}"))).collect();
    let writers =
        join_all(logs.iter().map(|log| log.campaign("address").with_lease(10 * TIMEOUT))).await;
    let mut writers: Vec<_> = writers.into_iter().map(Result::unwrap).collect();
    let announced = metastore(&cluster).scan(Scan::new("leaders/")).await.unwrap().entries;
    assert_eq!(announced.len(), 300);
    assert_eq!(announced.iter().map(|it| it.lease).collect::<BTreeSet<_>>().len(), 1);

    let other = cluster.client().await.unwrap();
    for writer in writers.iter().step_by(30) {
        other.log(writer.log().name()).take_over().await.unwrap();
        assert!(timeout(TIMEOUT, writer.closed()).await.unwrap().is_fenced());
    }
    writers.pop().unwrap().close().await.unwrap();
    assert_eq!(logs[299].info().await.unwrap().announcement, None);
    drop(writers.pop());
    timeout(TIMEOUT, other.log("log-298").campaign("other")).await.unwrap().unwrap();
    assert_eq!(writers.iter().filter(|writer| !writer.is_closed()).count(), 288);
    assert_eq!(logs[297].info().await.unwrap().announcement.unwrap(), "address");
    cluster.stop().await;
}

#[tokio::test]
async fn a_scan_of_all_logs_agrees_with_each_log() {
    let (cluster, client) = start(3).await;
    let mut writers = Vec::new();
    for (name, records) in [("closed", 1), ("empty", 0), ("open", 2), ("open", 3)] {
        writers.push(client.log(name).take_over().announce(name).await.unwrap());
        append(writers.last().unwrap(), records).await;
    }
    writers[0].close().await.unwrap();
    // An open log is summarized once its bookies know that its last record is confirmed.
    let summarized = async {
        loop {
            let logs = inkfast_control::listing::scan_logs(&client, true).await.unwrap();
            if logs.values().all(Option::is_some) {
                return logs;
            }
        }
    };
    let logs = timeout(TIMEOUT, summarized).await.unwrap();
    assert_eq!(Vec::from_iter(logs.keys()), ["closed", "empty", "open"]);
    for (name, scanned) in logs {
        assert_eq!(
            format!("{:?}", scanned.unwrap()),
            format!("{:?}", client.log(&name).info().await.unwrap())
        );
    }
    cluster.stop().await;
}
