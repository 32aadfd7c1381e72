//! The life of a ledger: created, written, read, closed, recovered, listed and deleted.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use futures::{StreamExt, TryStreamExt};
use inkfast::ledger::{CreateOptions, EntryId, LedgerState};
use inkfast::{Client, Error, PAYLOAD_BYTES_MAX, Replication};
use inkfast_catalog::Catalog;
use inkfast_metastore::{DEFAULT_TIMEOUT, Metastore, RemoteMetastore, Scan};
use inkfast_wire::{Endpoint, Identity, Net, Role};
use uuid::Uuid;

use crate::{TIMEOUT, payloads, start};

#[tokio::test]
async fn entries_are_numbered_in_the_order_of_the_calls() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    // More bytes than the budget for unconfirmed entries, so that most calls wait.
    let calls = (0..60_u8).map(|n| writer.append(vec![n; 200_000]));
    let appends = join_all(calls).await;
    for (n, append) in appends.into_iter().enumerate() {
        assert_eq!(append.unwrap().entry(), EntryId::new(n as u64));
    }
    assert_eq!(writer.flush().await.unwrap(), Some(EntryId::new(59)));
    let ledger = writer.id();
    assert_eq!(writer.close().await.unwrap(), Some(EntryId::new(59)));
    let read = payloads(&client.open_ledger(ledger).await.unwrap()).await;
    assert!((0..60_u8).zip(&read).all(|(n, payload)| payload[..] == vec![n; 200_000]));
    cluster.stop().await;
}

#[tokio::test]
async fn an_entry_over_the_limit_is_rejected_and_the_writer_continues() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    let refused = writer.append(vec![0; PAYLOAD_BYTES_MAX + 1]).await;
    assert!(matches!(refused, Err(Error::EntryTooLarge(bytes)) if bytes == PAYLOAD_BYTES_MAX + 1));
    let append = writer.append(vec![0; PAYLOAD_BYTES_MAX]).await.unwrap();
    assert_eq!(append.await.unwrap(), EntryId::FIRST);
    writer.append("").await.unwrap().await.unwrap();
    let ledger = writer.id();
    writer.close().await.unwrap();
    let read = payloads(&client.open_ledger(ledger).await.unwrap()).await;
    assert_eq!(read.iter().map(Bytes::len).collect::<Vec<_>>(), [PAYLOAD_BYTES_MAX, 0]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_recovered_ledger_fences_its_writer() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("a").await.unwrap().await.unwrap();
    let other = cluster.client().await.unwrap();
    let recovered = other.recover_ledger(writer.id()).await.unwrap();
    let end = LedgerState::Closed { last: Some(EntryId::FIRST), length: 1 };
    assert_eq!(recovered.metadata().state, end);

    let late = writer.append("b").await.unwrap().await;
    assert!(matches!(late, Err(Error::Fenced(_))), "{late:?}");
    assert!(matches!(writer.closed().await, Error::Fenced(_)));
    assert!(matches!(writer.append("c").await, Err(Error::Fenced(_))));
    let ledger = writer.id();
    // The recovery found the end that the writer would set, so closing succeeds.
    assert_eq!(writer.close_at_last_add_confirmed().await.unwrap(), Some(EntryId::FIRST));
    assert_eq!(client.ledger_metadata(ledger).await.unwrap(), recovered.metadata());
    cluster.stop().await;
}

#[tokio::test]
async fn the_writer_of_a_deleted_ledger_is_fenced() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    let other = cluster.client().await.unwrap();
    other.recover_ledger(writer.id()).await.unwrap();
    other.delete_ledger(writer.id()).await.unwrap();
    let late = writer.append("a").await.unwrap().await;
    assert!(matches!(late, Err(Error::Fenced(_))), "{late:?}");
    let closed = writer.close().await;
    assert!(matches!(closed, Err(Error::Fenced(_))), "{closed:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_recovery_continues_after_a_restart_of_the_metastore() {
    let (mut cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("a").await.unwrap().await.unwrap();
    let mut config = cluster.config();
    config.deadlines.metastore = Duration::from_millis(100);
    // On a busy machine, the handshake alone can take longer than that.
    let connect = async {
        loop {
            match Client::connect(config.clone()).await {
                Err(error) if error.is_retryable() => {}
                connected => return connected.unwrap(),
            }
        }
    };
    let other = tokio::time::timeout(TIMEOUT, connect).await.unwrap();
    cluster.stop_metastore(0).await;
    let (recovered, started) =
        join(other.recover_ledger(writer.id()), cluster.start_metastore(0)).await;
    started.unwrap();
    let end = LedgerState::Closed { last: Some(EntryId::FIRST), length: 1 };
    assert_eq!(recovered.unwrap().metadata().state, end);
    cluster.stop().await;
}

#[tokio::test]
async fn a_flush_reports_the_failure_of_a_dropped_append() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("a").await.unwrap().await.unwrap();
    cluster.client().await.unwrap().recover_ledger(writer.id()).await.unwrap();
    // The confirmation of this append is never awaited.
    drop(writer.append("b").await.unwrap());
    writer.closed().await;
    let flushed = writer.flush().await;
    assert!(matches!(flushed, Err(Error::Fenced(_))), "{flushed:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn an_open_ledger_is_read_without_disturbing_its_writer() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    let reader = client.open_ledger(writer.id()).await.unwrap();
    assert_eq!(reader.last_add_confirmed().await.unwrap(), None);
    for payload in ["a", "b", "c"] {
        writer.append(payload).await.unwrap().await.unwrap();
    }
    // Each entry carries the confirmation of the entry before it. That of the last entry follows
    // soon.
    let last = Some(EntryId::new(2));
    assert!(reader.last_add_confirmed().await.unwrap() >= Some(EntryId::new(1)));
    let confirmed = async { while reader.last_add_confirmed().await.unwrap() < last {} };
    tokio::time::timeout(TIMEOUT, confirmed).await.unwrap();
    assert_eq!(payloads(&reader).await, ["a", "b", "c"]);
    let beyond = Box::pin(reader.read(EntryId::FIRST..=EntryId::new(3))).next().await.unwrap();
    assert!(matches!(beyond, Err(Error::NotConfirmed { .. })), "{beyond:?}");

    writer.append("d").await.unwrap().await.unwrap();
    writer.close().await.unwrap();
    assert_eq!(payloads(&reader).await, ["a", "b", "c", "d"]);
    let beyond = Box::pin(reader.read(EntryId::new(3)..=EntryId::new(4))).next().await.unwrap();
    assert!(matches!(beyond, Err(Error::BeyondEnd { .. })), "{beyond:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn simultaneous_reads_share_the_connections_of_their_client() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("a").await.unwrap().await.unwrap();
    let ledger = writer.id();
    writer.close().await.unwrap();
    // More reads than a bookie admits connections.
    let reader = cluster.client().await.unwrap().open_ledger(ledger).await.unwrap();
    for read in join_all((0..500).map(|_| payloads(&reader))).await {
        assert_eq!(read, ["a"]);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_ledger_without_entries_is_closed_and_recovered() {
    let (cluster, client) = start(3).await;
    let end = LedgerState::Closed { last: None, length: 0 };
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    let closed = writer.id();
    let open = client.create_ledger(CreateOptions::default()).await.unwrap().id();
    assert_eq!(writer.flush().await.unwrap(), None);
    assert_eq!(writer.close().await.unwrap(), None);
    assert_eq!(client.ledger_metadata(closed).await.unwrap().state, end);
    assert_eq!(client.recover_ledger(open).await.unwrap().metadata().state, end);
    cluster.stop().await;
}

#[tokio::test]
async fn a_repeated_request_creates_only_one_ledger() {
    let (cluster, client) = start(3).await;
    let options = CreateOptions::default().with_request(Uuid::from_u128(7));
    let writer = client.create_ledger(options.clone()).await.unwrap();
    let other = cluster.client().await.unwrap();
    for client in [&client, &other] {
        let again = client.create_ledger(options.clone()).await.err();
        assert!(
            matches!(again, Some(Error::AlreadyCreated { ledger, .. }) if ledger == writer.id()),
            "{again:?}"
        );
    }
    let ledgers: Vec<_> = client.list_ledgers(None).try_collect().await.unwrap();
    assert_eq!(ledgers.len(), 1);
    // After the deletion, the same request id creates a new ledger.
    client.delete_ledger(writer.id()).await.unwrap();
    assert_ne!(client.create_ledger(options).await.unwrap().id(), writer.id());
    cluster.stop().await;
}

#[tokio::test]
async fn simultaneous_equal_requests_create_only_one_ledger() {
    let (cluster, client) = start(3).await;
    for request in 0..10 {
        let options = CreateOptions::default().with_request(Uuid::from_u128(request));
        let calls = (0..3).map(|_| client.create_ledger(options.clone()));
        let (writers, refused): (Vec<_>, Vec<_>) =
            join_all(calls).await.into_iter().partition(Result::is_ok);
        assert_eq!(writers.len(), 1);
        for refused in refused {
            assert!(matches!(refused.err(), Some(Error::AlreadyCreated { .. })));
        }
    }
    cluster.stop().await;
}

/// The client remembers the request ids of only 1,024 failed creations.
#[tokio::test]
async fn each_of_many_simultaneous_requests_gets_its_writer() {
    let (cluster, client) = start(3).await;
    let create = |request| {
        client.create_ledger(CreateOptions::default().with_request(Uuid::from_u128(request)))
    };
    for created in join_all((0..1100).map(create)).await {
        created.unwrap();
    }
    cluster.stop().await;
}

#[tokio::test]
async fn ledgers_are_listed_by_namespace_until_they_are_deleted() {
    let (cluster, client) = start(3).await;
    let mut ids = Vec::new();
    for n in 0..6 {
        let options = CreateOptions::default().with_namespace(["even", "odd"][n % 2]);
        ids.push(client.create_ledger(options).await.unwrap().id());
    }
    client.delete_ledger(ids[1]).await.unwrap();
    let list = async |namespace| {
        let ledgers = client.list_ledgers(namespace).map_ok(|metadata| metadata.ledger);
        ledgers.try_collect::<Vec<_>>().await.unwrap()
    };
    assert_eq!(list(Some("odd")).await, [ids[3], ids[5]]);
    assert_eq!(list(Some("even")).await, [ids[0], ids[2], ids[4]]);
    assert_eq!(list(None).await, [ids[0], ids[2], ids[3], ids[4], ids[5]]);
    client.delete_ledger(ids[1]).await.unwrap();
    for error in
        [client.ledger_metadata(ids[1]).await.err(), client.recover_ledger(ids[1]).await.err()]
    {
        assert!(matches!(error, Some(Error::LedgerDeleted(id)) if id == ids[1]), "{error:?}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn an_ensemble_larger_than_the_cluster_is_rejected() {
    let (cluster, client) = start(3).await;
    let replication = Replication::new(4, 3, 2).unwrap();
    let options = CreateOptions::default().with_replication(replication);
    let refused = client.create_ledger(options).await.err();
    assert!(matches!(refused, Some(Error::NotEnoughBookies(_))), "{refused:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_bookie_registers_again_after_its_lease_ended() {
    let (cluster, _client) = start(3).await;
    let identity = Identity::load(cluster.dir(), Role::Admin, None).unwrap();
    let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
    let addresses = cluster.metastore_addresses().map(|address| address.to_string()).collect();
    let store = std::sync::Arc::new(RemoteMetastore::new(&endpoint, addresses, DEFAULT_TIMEOUT));
    let registered = store.scan(Scan::new("registrations/")).await.unwrap().entries;
    let lost = registered[0].lease.unwrap();
    store.end_lease(lost).await.unwrap();

    let bookie = registered[0].key.strip_prefix("registrations/").unwrap();
    let bookie = inkfast::ledger::BookieId(bookie.parse().unwrap());
    let catalog = Catalog::new(store);
    let again = async {
        while catalog.registration(bookie).await.unwrap().is_none() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, again).await.unwrap();
    cluster.stop().await;
}
