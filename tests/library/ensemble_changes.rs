//! Ensemble changes: a writer replaces bookies that fail.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use inkfast::ledger::{BookieId, CreateOptions, EntryId, Fragment, LedgerState, LedgerWriter};
use inkfast::{Client, Error, Replication};
use inkfast_protocol::writer::CasOutcome;
use inkfast_testing::Cluster;
use tokio::time::timeout;

use crate::events::Warnings;
use crate::{TIMEOUT, payloads, start};

const WRITERS: usize = 1000;

fn options(replication: Replication) -> CreateOptions {
    CreateOptions::default().with_replication(replication)
}

async fn append(writer: &LedgerWriter, payload: &str) -> Result<EntryId, Error> {
    let append = writer.append(payload.to_owned()).await?;
    timeout(TIMEOUT, append).await.unwrap()
}

/// Stops a bookie, waits until the writer has replaced it, and starts it again.
async fn replace(cluster: &mut Cluster, bookie: BookieId, client: &Client, writer: &LedgerWriter) {
    let index = cluster.bookies().position(|(id, _)| id == bookie).unwrap();
    cluster.stop_bookie(index).await;
    let replaced = async {
        loop {
            append(writer, "on").await.unwrap();
            let metadata = client.ledger_metadata(writer.id()).await.unwrap();
            if !metadata.last_fragment().ensemble.contains(&bookie) {
                return;
            }
        }
    };
    timeout(TIMEOUT, replaced).await.unwrap();
    cluster.start_bookie(index).await.unwrap();
}

/// Replaces every bookie of the first ensemble, one after the other.
async fn replace_the_ensemble(replication: Replication, bookies: usize) {
    let (mut cluster, client) = start(bookies).await;
    let writer = client.create_ledger(options(replication)).await.unwrap();
    let reader = client.open_ledger(writer.id()).await.unwrap();
    let first = reader.metadata().last_fragment().ensemble.clone();
    append(&writer, "first").await.unwrap();
    for bookie in &first {
        replace(&mut cluster, *bookie, &client, &writer).await;
    }
    let last = append(&writer, "last").await.unwrap();
    let ledger = writer.id();
    assert_eq!(writer.close().await.unwrap(), Some(last));

    let metadata = client.ledger_metadata(ledger).await.unwrap();
    assert!(matches!(metadata.state, LedgerState::Closed { last: end, .. } if end == Some(last)));
    let now: BTreeSet<_> = metadata.last_fragment().ensemble.iter().collect();
    assert!(first.iter().any(|bookie| !now.contains(bookie)), "{first:?} {metadata:?}");
    // The reader was opened before the first change, so it must find the new ensembles.
    let read = payloads(&reader).await;
    assert_eq!(read.len() as u64, last.get() + 1);
    assert_eq!(read[0], "first");
    assert_eq!(read[read.len() - 1], "last");
    assert!(read[1..read.len() - 1].iter().all(|payload| payload == "on"));
    cluster.stop().await;
}

#[tokio::test]
async fn writer_and_reader_survive_the_replacement_of_an_ensemble() {
    replace_the_ensemble(Replication::DEFAULT, 6).await;
}

#[tokio::test]
async fn writer_and_reader_survive_the_replacement_of_a_striped_ensemble() {
    replace_the_ensemble(Replication::new(5, 3, 2).unwrap(), 7).await;
}

#[tokio::test]
async fn without_a_spare_a_restarted_bookie_is_used_again() {
    let (mut cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    // Each restarted bookie is needed for the ack quorum when the next one stops.
    for number in [0, 1, 2, 0] {
        cluster.stop_bookie(number).await;
        append(&writer, "without").await.unwrap();
        cluster.start_bookie(number).await.unwrap();
    }
    let ledger = writer.id();
    writer.close().await.unwrap();
    let metadata = client.ledger_metadata(ledger).await.unwrap();
    assert_eq!(metadata.fragments.len(), 1, "{metadata:?}");
    assert_eq!(payloads(&client.open_ledger(ledger).await.unwrap()).await, ["without"; 4]);
    cluster.stop().await;
}

#[tokio::test]
async fn appends_without_an_ack_quorum_fail_after_the_deadline() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let mut config = cluster.config();
    config.deadlines.quorum = Duration::from_secs(1);
    let client = Client::connect(config).await.unwrap();
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    append(&writer, "confirmed").await.unwrap();
    let stopped: Vec<_> = cluster.bookies().take(2).map(|(id, _)| id).collect();
    cluster.stop_bookie(0).await;
    cluster.stop_bookie(1).await;
    let failed = append(&writer, "never").await;
    let Err(Error::WriterEnded { why, .. }) = &failed else { panic!("{failed:?}") };
    assert!(stopped.iter().all(|bookie| why.contains(&bookie.to_string())), "{why}");
    assert!(writer.append("late").await.is_err_and(|error| error.has_ended()));
    // The ledger ends at the last confirmed entry.
    assert_eq!(writer.close_at_last_add_confirmed().await.unwrap(), Some(EntryId::FIRST));
    cluster.stop().await;
}

#[tokio::test]
async fn readers_see_the_last_entry_of_an_idle_writer() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    let last = append(&writer, "last").await.unwrap();
    let reader = cluster.client().await.unwrap().open_ledger(writer.id()).await.unwrap();
    let seen = async { while reader.last_add_confirmed().await.unwrap() != Some(last) {} };
    timeout(TIMEOUT, seen).await.unwrap();
    assert_eq!(payloads(&reader).await, ["last"]);
    cluster.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_thousand_writers_of_one_client_survive_the_loss_of_a_bookie() {
    let (mut cluster, client) = start(4).await;
    let mut writers = Vec::new();
    for _ in 0..WRITERS {
        writers.push(client.create_ledger(CreateOptions::default()).await.unwrap());
    }
    let write = async |writer: &LedgerWriter| append(writer, "before").await;
    try_join_all(writers.iter().map(write)).await.unwrap();
    cluster.stop_bookie(0).await;
    let write = async |writer: &LedgerWriter| append(writer, "after").await;
    for confirmed in join_all(writers.iter().map(write)).await {
        assert_eq!(confirmed.unwrap(), EntryId::new(1));
    }
    let ledgers: Vec<_> = writers.iter().map(LedgerWriter::id).collect();
    try_join_all(writers.iter().map(LedgerWriter::close)).await.unwrap();
    for ledger in ledgers.into_iter().step_by(100) {
        let reader = client.open_ledger(ledger).await.unwrap();
        assert_eq!(payloads(&reader).await, ["before", "after"]);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_writer_warns_at_half_the_limit_of_fragments() {
    let warnings = Warnings::start();
    let (mut cluster, client) = start(3).await;
    let writer = client.create_ledger(options(Replication::new(1, 1, 1).unwrap())).await.unwrap();
    writer.append_all(vec!["x"; 5000]).await.unwrap();
    writer.flush().await.unwrap();
    replace(&mut cluster, writer.status().bookies[0], &client, &writer).await;
    assert_eq!(warnings.take("many fragments"), [""; 0]);

    // Splitting the first fragment gives the ledger 4,999, without that many failures.
    let admin = Client::connect(cluster.admin_config()).await.unwrap();
    let mut known = admin.catalog().ledger(writer.id()).await.unwrap();
    let mut split = known.value.clone();
    let ensemble = split.fragments[0].ensemble.clone();
    let pieces = (0..4998).map(|entry| Fragment {
        first: EntryId::new(entry),
        length_before: entry,
        ensemble: ensemble.clone(),
    });
    split.fragments = pieces.chain([known.value.last_fragment().clone()]).collect();
    let version = known.version;
    let outcome = admin.catalog().replace(&mut known, version, split).await.unwrap();
    assert!(matches!(outcome, CasOutcome::Won(_)));

    replace(&mut cluster, writer.status().bookies[0], &client, &writer).await;
    let [warning] = &warnings.take("many fragments")[..] else { panic!("not one warning") };
    assert!(warning.contains("fragments=5000 limit=10000"), "{warning}");
    cluster.stop().await;
}
