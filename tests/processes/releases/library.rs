//! The data of a release that only the library writes and reads: custom metadata, a request id, cursors,
//! properties, batches and an announcement.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast::ledger::{CreateOptions, Uuid};
use inkfast::{BatchWriter, Bytes, Client, Error, LogWriter, Retention};
use tokio::runtime::Runtime;

const REQUEST: Uuid = Uuid::from_u128(0xb82_1692);
const ANNOUNCEMENT: &str = "node1:8080";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The log, the name and the position of each cursor.
const CURSORS: [(&str, &str, u64); 3] =
    [("orders", "billing", 150), ("orders", "audit", 250), ("expiring", "slow", 45)];

#[test]
#[ignore = "writes a part of the data of a new release, for scripts/release-data"]
fn write() {
    let runtime = Runtime::new().unwrap();
    let _leader = runtime.block_on(write_all()).unwrap();
    // The leader dies with its runtime, and leaves its segment open and its announcement in place.
    drop(runtime);
}

async fn write_all() -> Result<LogWriter, Error> {
    let client = Client::from_env().await?;
    let writer = client.create_ledger(options()).await?;
    for number in 1..=20 {
        writer.append(format!("{number}\n")).await?.await?;
    }
    writer.close().await?;

    for (log, name, position) in CURSORS {
        let cursor = client.log(log).cursor(name);
        cursor.set(position, cursor.get().await?.1).await?;
    }

    let mut properties = client.log("orders").properties().await?;
    properties.values = custom_metadata();
    client.log("orders").set_properties(&mut properties).await?;

    let batches = BatchWriter::new(client.log("batches").take_over().await?);
    let mut appends = Vec::new();
    for command in commands() {
        appends.push(batches.append(command).await?);
    }
    for append in appends {
        append.await?;
    }
    batches.writer().close().await?;

    let log = client.log("led");
    let leader = log.take_over().announce(ANNOUNCEMENT).with_lease(DAY).await?;
    for number in 1..=30 {
        leader.append(format!("{number}\n")).await?.await?;
    }
    // Now the bookies know that the last record is confirmed.
    log.tail(29).next().await.unwrap()?;
    Ok(leader)
}

/// Panics unless the cluster has what [`write`] wrote.
pub(super) async fn assert_readable(client: &Client) {
    let found = client.list_ledgers(Some("custom")).next().await.unwrap().unwrap();
    assert_eq!((found.custom, found.request), (custom_metadata(), Some(REQUEST)));
    let again = client.create_ledger(options()).await.err();
    let is_known =
        matches!(again, Some(Error::AlreadyCreated { ledger, .. }) if ledger == found.ledger);
    assert!(is_known, "{again:?}");

    for (log, name, position) in CURSORS {
        assert_eq!(client.log(log).cursor(name).get().await.unwrap().0, position);
    }
    let listed = client.log("orders").cursors().await.unwrap();
    assert_eq!(listed.keys().collect::<Vec<_>>(), ["audit", "billing"]);
    let kept = Retention::default().with_age(36500 * DAY).with_bytes(100 << 30);
    assert_eq!(client.log("kept").retention().await.unwrap(), kept.with_ignored_cursors(true));

    let (mut records, mut read) = (client.log("batches").read(..), Vec::new());
    while let Some(record) = records.next().await {
        read.extend(record.unwrap().commands().unwrap());
    }
    assert_eq!(read, commands().collect::<Vec<_>>());

    let leader = client.log("led").leaders().next().await.unwrap().unwrap();
    assert_eq!(leader.announcement, Some(Bytes::from(ANNOUNCEMENT)));
}

/// Panics unless the cluster has the properties that [`write`] has written since 0.1.3.
pub(super) async fn assert_properties(client: &Client) {
    assert_eq!(client.log("orders").properties().await.unwrap().values, custom_metadata());
}

fn custom_metadata() -> BTreeMap<String, Bytes> {
    BTreeMap::from([
        ("purpose".to_owned(), Bytes::from("compat")),
        ("bytes".to_owned(), Bytes::from(vec![0, 1, 2, 255])),
    ])
}

fn options() -> CreateOptions {
    let options = CreateOptions::default().with_namespace("custom");
    options.with_custom_metadata(custom_metadata()).with_request(REQUEST)
}

fn commands() -> impl Iterator<Item = String> {
    (0..100).map(|number| format!("set x {number}"))
}
