//! The writers of logs: how others follow them, takeovers on a condition, and what they tell.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use inkfast::{BatchWriter, Error, Items, Leader, Log, PAYLOAD_BYTES_MAX};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::{TIMEOUT, start};

async fn next(leaders: &mut Items<Leader>) -> Leader {
    timeout(TIMEOUT, leaders.next()).await.unwrap().unwrap().unwrap()
}

#[tokio::test]
async fn clients_and_standbys_follow_the_leader() {
    let (cluster, client) = start(3).await;
    let log = client.log("service");
    let mut leaders = cluster.client().await.unwrap().log("service").leaders();
    let none = next(&mut leaders).await;
    assert_eq!((none.epoch, none.announcement), (None, None));

    let first = log.take_over().after(None).announce("first:1").await.unwrap();
    let leader = next(&mut leaders).await;
    assert_eq!((leader.epoch, leader.announcement), (Some(first.epoch()), Some("first:1".into())));

    assert_eq!(log.info().await.unwrap().announcement, Some("first:1".into()));

    // Clients go from one leader to the next, and see no moment without any.
    let second = log.take_over().after(first.epoch()).announce("second:1").await.unwrap();
    let leader = next(&mut leaders).await;
    let epoch = Some(second.epoch());
    assert_eq!((leader.epoch, leader.announcement), (epoch, Some("second:1".into())));
    assert!(timeout(TIMEOUT, first.closed()).await.unwrap().is_fenced());

    second.close().await.unwrap();
    let leader = next(&mut leaders).await;
    assert_eq!((leader.epoch, leader.announcement), (epoch, None));

    let third = log.take_over().announce("third:1").await.unwrap();
    assert_eq!(next(&mut leaders).await.announcement, Some("third:1".into()));
    drop(third);
    assert_eq!(next(&mut leaders).await.announcement, None);

    let fourth = log.take_over().announce("fourth:1").await.unwrap();
    assert_eq!(next(&mut leaders).await.announcement, Some("fourth:1".into()));
    // This one announces nothing, and the one before learns of it although it appends nothing.
    let fifth = log.take_over().await.unwrap();
    let leader = next(&mut leaders).await;
    assert_eq!((leader.epoch, leader.announcement), (Some(fifth.epoch()), None));
    assert!(fourth.append("late").await.is_err_and(|error| error.is_fenced()));
    cluster.stop().await;
}

#[test]
fn a_standby_learns_that_the_leader_has_died() {
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let (cluster, client) = start(3).await;
        let mut leaders = client.log("service").leaders();
        assert_eq!(next(&mut leaders).await.epoch, None);
        // All that it does ends with its runtime, as with its process.
        let process = Runtime::new().unwrap();
        let (died, epoch) = process
            .spawn({
                let config = cluster.config();
                async move {
                    let client = inkfast::Client::connect(config).await.unwrap();
                    let lease = Duration::from_secs(2);
                    let taken = client.log("service").take_over().announce("a:1").with_lease(lease);
                    let writer = taken.await.unwrap();
                    let epoch = writer.epoch();
                    (writer, epoch)
                }
            })
            .await
            .unwrap();
        assert_eq!(next(&mut leaders).await.announcement, Some("a:1".into()));
        process.shutdown_background();
        let gone = next(&mut leaders).await;
        assert_eq!((gone.epoch, gone.announcement), (Some(epoch), None));
        drop(died);
        cluster.stop().await;
    });
}

#[tokio::test]
async fn a_takeover_on_a_condition_takes_the_log_from_no_other() {
    let (cluster, client) = start(3).await;
    let log = client.log("service");
    let dead = log.take_over().await.unwrap().epoch();
    let mut standbys: Vec<Log> = Vec::new();
    for _ in 0..4 {
        standbys.push(cluster.client().await.unwrap().log("service"));
    }
    let taken = standbys.iter().map(|log| log.take_over().after(dead));
    let taken = timeout(TIMEOUT, join_all(taken)).await.unwrap();
    let (won, lost): (Vec<_>, Vec<_>) = taken.into_iter().partition(Result::is_ok);
    assert_eq!(won.len(), 1, "{won:?} {lost:?}");
    assert!(lost.iter().flatten().next().is_none());
    for lost in lost {
        assert!(matches!(lost, Err(Error::Fenced(_))), "{lost:?}");
    }
    let writer = won.into_iter().next().unwrap().unwrap();
    // Those that come late do not disturb it.
    for after in [Some(dead), None] {
        let late = log.take_over().after(after).await;
        assert!(matches!(late, Err(Error::Fenced(_))), "{late:?}");
    }
    writer.append("mine").await.unwrap().await.unwrap();
    writer.close().await.unwrap();

    log.delete().await.unwrap();
    assert!(log.take_over().after(writer.epoch()).await.is_err_and(|error| error.is_fenced()));
    log.take_over().after(None).await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn a_writer_tells_what_it_waits_for() {
    let (mut cluster, client) = start(4).await;
    let writer = client.log("orders").take_over().await.unwrap();
    writer.append("a").await.unwrap().await.unwrap();
    let idle = writer.status();
    assert_eq!((idle.unconfirmed_records, idle.unconfirmed_bytes, idle.end), (0, 0, 1));
    assert_eq!((idle.bookies.len(), idle.missing_bookies, idle.bookie_failures), (3, 0, 0));
    assert!(idle.oldest_unconfirmed.is_none() && !idle.latency.is_zero());

    let ids: Vec<_> = cluster.bookies().map(|(id, _)| id).collect();
    for (number, id) in ids.iter().enumerate() {
        if idle.bookies.contains(id) {
            cluster.pause_bookie(number).await;
        }
    }
    let late = writer.append("b").await.unwrap();
    let waiting = writer.status();
    assert_eq!((waiting.unconfirmed_records, waiting.end), (1, 2));
    assert!(waiting.unconfirmed_bytes > 0 && waiting.oldest_unconfirmed.is_some());
    for number in 0..ids.len() {
        cluster.resume_bookie(number);
    }
    timeout(TIMEOUT, late).await.unwrap().unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn commands_share_records_and_are_confirmed_one_by_one() {
    const COMMANDS: usize = 5000;
    let (cluster, client) = start(3).await;
    let log = client.log("service");
    let writer = BatchWriter::new(log.take_over().await.unwrap());
    let mut appends = Vec::new();
    for number in 0..COMMANDS {
        appends.push(writer.append(number.to_string()).await.unwrap());
    }
    let mut positions = Vec::new();
    for append in appends {
        positions.push(timeout(TIMEOUT, append).await.unwrap().unwrap());
    }
    assert!(positions.is_sorted());
    let too_large = writer.append(vec![0; PAYLOAD_BYTES_MAX]).await;
    assert!(matches!(too_large, Err(Error::EntryTooLarge(_))));
    let largest = writer.append(vec![0; PAYLOAD_BYTES_MAX - 64]).await.unwrap();
    timeout(TIMEOUT, largest).await.unwrap().unwrap();

    let records: Vec<_> = log.read(..).try_collect().await.unwrap();
    assert!(records.len() < COMMANDS / 2, "{} records", records.len());
    let mut commands = Vec::new();
    for record in &records {
        for (index, command) in record.commands().unwrap().into_iter().enumerate() {
            commands.push(((record.position, index), command));
        }
    }
    assert_eq!(commands.len(), COMMANDS + 1);
    for (number, position) in positions.iter().enumerate() {
        let at = (position.record, position.index);
        assert_eq!(commands[number], (at, number.to_string().into()));
    }

    // Nothing of what a fenced writer appends is confirmed.
    let next = log.take_over().await.unwrap();
    let late = writer.append("late").await.unwrap();
    assert!(timeout(TIMEOUT, late).await.unwrap().unwrap_err().is_fenced());
    next.append([0xff, 0xff].to_vec()).await.unwrap().await.unwrap();
    let foreign = log.read(records.len() as u64..).next().await.unwrap().unwrap();
    assert!(matches!(foreign.commands(), Err(Error::Invalid(_))));
    cluster.stop().await;
}

#[tokio::test]
async fn a_standby_of_an_existing_log_does_not_replace_a_deleted_one() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let leader = log.campaign("leader").await.unwrap();
    let standby = tokio::spawn(log.campaign("standby").only_existing());
    leader.append("record").await.unwrap().await.unwrap();

    log.delete().await.unwrap();
    let refusal = match timeout(TIMEOUT, standby).await.unwrap().unwrap() {
        Err(refusal) => refusal,
        // A deletion first fences the leader, so the standby can win the old log just before that is deleted.
        Ok(_) => log.take_over().only_existing().await.unwrap_err(),
    };
    assert!(matches!(refusal, Error::LogNotFound(_)), "{refusal}");
    assert!(matches!(log.first().await, Err(Error::LogNotFound(_))));
    cluster.stop().await;
}
