//! The shutdown of a batch writer, and what counts as a batch.

use futures::TryStreamExt;
use inkfast::{BatchWriter, Error, Log, PAYLOAD_BYTES_MAX};

use crate::start;

async fn command_sizes(log: &Log) -> Vec<usize> {
    let records: Vec<_> = log.read(..).try_collect().await.unwrap();
    records
        .iter()
        .flat_map(|record| record.commands().unwrap())
        .map(|command| command.len())
        .collect()
}

#[tokio::test]
async fn closing_keeps_every_accepted_command() {
    let (cluster, client) = start(3).await;
    for closes_inner in [false, true] {
        let log = client.log(&format!("inner-{closes_inner}"));
        let writer = BatchWriter::new(log.take_over().await.unwrap());
        // The largest command does not fit into a record with the small ones.
        let sizes: Vec<_> = (0..200).chain([PAYLOAD_BYTES_MAX - 64]).chain(0..800).collect();
        for size in &sizes {
            drop(writer.append(vec![1; *size]).await.unwrap());
        }
        let end = if closes_inner { writer.writer().close().await } else { writer.close().await };
        assert_eq!(end.unwrap(), log.end().await.unwrap());
        assert_eq!(command_sizes(&log).await, sizes);
        assert!(matches!(writer.append("late").await.unwrap().await, Err(Error::Closed(_))));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_flush_fails_if_an_accepted_command_got_no_record() {
    let (cluster, client) = start(3).await;
    let writer = BatchWriter::new(client.log("x").take_over().await.unwrap());
    drop(writer.append("first").await.unwrap());
    assert_eq!(writer.flush().await.unwrap(), 1);
    client.log("x").take_over().await.unwrap();
    writer.writer().closed().await;
    assert_eq!(writer.flush().await.unwrap(), 1);
    assert!(writer.append("late").await.unwrap().await.unwrap_err().is_fenced());
    assert!(writer.flush().await.unwrap_err().is_fenced());
    cluster.stop().await;
}

#[tokio::test]
async fn other_records_are_not_batches() {
    let (cluster, client) = start(3).await;
    let writer = client.log("x").take_over().await.unwrap();
    drop(writer.append_all(["12345678\n", "hi", "", "\n\x01ahi"]).await.unwrap());
    assert_eq!(writer.flush().await.unwrap(), 4);
    for record in writer.read(..).try_collect::<Vec<_>>().await.unwrap() {
        assert!(matches!(record.commands(), Err(Error::Invalid(_))), "{record:?}");
    }
    cluster.stop().await;
}
