//! Names of logs: which ones a new log can have, and that old logs keep theirs.

use futures::TryStreamExt;
use inkfast::ledger::{LedgerId, LedgerMetadata};
use inkfast::{Error, Record};
use inkfast_catalog::Key;
use inkfast_metastore::{Metastore, Transaction};

use crate::{metastore, start};

#[tokio::test]
async fn an_invalid_name_is_refused() {
    let (cluster, client) = start(3).await;
    for name in ["", "a:b", "a\nb", &"x".repeat(256)] {
        let refused = client.log(name).take_over().await;
        assert!(matches!(&refused, Err(Error::Invalid(why)) if why.contains("log name")));
        assert!(matches!(client.log(name).read(..).next().await, Some(Err(Error::Invalid(_)))));
    }
    cluster.stop().await;
}

/// The first release has accepted such names.
#[tokio::test]
async fn only_a_new_log_is_refused_a_name_that_looks_like_another() {
    const NAME: &str = " or\u{200b}ders";
    let (cluster, client) = start(3).await;
    let log = client.log(NAME);
    let refused = log.take_over().await;
    assert!(matches!(&refused, Err(Error::Invalid(_))), "{refused:?}");

    let writer = client.log("orders").take_over().await.unwrap();
    writer.append("a").await.unwrap().await.unwrap();
    writer.close().await.unwrap();
    let store = metastore(&cluster);
    let stored = store.get("logs/orders:").await.unwrap().unwrap();
    let renamed = Transaction::new().put(format!("logs/{NAME}:"), stored.value);
    let id = LedgerId::new(writer.epoch()).unwrap();
    let segment =
        LedgerMetadata { log: Some(NAME.to_owned()), ..client.ledger_metadata(id).await.unwrap() };
    let renamed = renamed.put(Key::Ledger(id), segment.encode().unwrap());
    store.commit(renamed.delete("logs/orders:")).await.unwrap();

    assert_eq!(client.list_logs().await.unwrap(), [NAME]);
    let writer = log.take_over().await.unwrap();
    writer.append("b").await.unwrap().await.unwrap();
    let records: Vec<Record> = log.read(..).try_collect().await.unwrap();
    assert_eq!(records.iter().map(|record| &record.bytes[..]).collect::<Vec<_>>(), [b"a", b"b"]);
    assert_eq!(log.info().await.unwrap().end, 2);
    log.trim(1).await.unwrap();
    log.delete().await.unwrap();
    let refused = log.take_over().await;
    assert!(matches!(&refused, Err(Error::Invalid(_))), "{refused:?}");
    cluster.stop().await;
}
