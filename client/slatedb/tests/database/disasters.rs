//! Databases whose log is archived, deleted, or has a gap.

use std::error::Error;
use std::ops::Bound;
use std::time::Duration;

use inkfast::ledger::{LedgerId, LedgerState};
use inkfast::{Bytes, Client, Retention};
use slatedb::config::{FlushOptions, FlushType};
use slatedb::wal::WalFileRange;
use slatedb::{Db, DbReader, DbReaderMode};

use crate::{Outcome, PATH, Setup};

/// Creates the log with one record and then a gap, as a restore does. Returns the end of the gap.
async fn restore(setup: &Setup, record: Bytes) -> Result<u64, Box<dyn Error>> {
    let admin = Client::connect(setup.cluster.admin_config()).await?;
    let log = admin.log(PATH);
    let writer = log.take_over().after(None).await?;
    writer.append(record).await?.await?;
    let ledger = LedgerId::new(writer.epoch()).expect("an epoch is a ledger's id");
    // A forced end leaves a gap. It requires a recovery that has begun, and has not finished.
    let mut stored = admin.catalog().ledger(ledger).await?;
    let version = stored.version;
    let mut in_recovery = stored.value.clone();
    in_recovery.state = LedgerState::InRecovery;
    admin.catalog().replace(&mut stored, version, in_recovery).await?;
    admin.force_end(&admin.examine_remains(ledger).await?, "a disaster".to_owned()).await?;
    Ok(log.take_over().await?.close().await?)
}

async fn flush_memtable(db: &Db) -> Outcome {
    Ok(db.flush_with_options(FlushOptions { flush_type: FlushType::MemTable }).await?)
}

/// Loses the second of two writes from the log. If the object store has it, the replay begins inside the gap.
async fn continue_after_a_gap(is_in_object_store: bool) -> Outcome {
    let mut setup = Setup::new(3).await?;
    let log = setup.cluster.client().await?.log(PATH);
    let db = setup.open().await?;
    db.put("archived", "1").await?;
    db.put("later", "1").await?;
    db.flush().await?;
    if is_in_object_store {
        flush_memtable(&db).await?;
    }
    drop(db);
    let archived = log.read(..).next().await.expect("the log is empty")?;
    log.delete().await?;
    if is_in_object_store {
        // This attempt must not create a log, or the restore fails.
        assert!(setup.open().await.is_err(), "the database has opened without its log");
    }
    let end = restore(&setup, archived.bytes).await?;

    let plain = setup.wal.clone();
    for (path, accepted) in [("another", end), (PATH, end - 1)] {
        setup.wal = plain.clone().with_accepted_gap(path, accepted);
        let refusal = setup.open().await.err().expect("the gap was skipped").to_string();
        assert!(refusal.contains(&format!("it continues at {end}")), "{refusal}");
    }

    setup.wal = plain.clone().with_accepted_gap(PATH, end);
    let db = setup.open().await?;
    db.put("new", "1").await?;
    db.flush().await?;
    let reader = DbReader::builder(PATH, setup.store()?)
        .with_wal_reader(setup.wal.reader(PATH))
        .with_reader_mode(DbReaderMode::FollowLatest)
        .build()
        .await?;
    assert!(reader.get("new").await?.is_some());
    reader.close().await?;
    // The next instance replays the records on both sides of the gap.
    drop(db);
    let db = setup.open().await?;
    flush_memtable(&db).await?;
    db.close().await?;

    setup.wal = plain;
    let db = setup.open().await?;
    for (key, is_present) in [("archived", true), ("later", is_in_object_store), ("new", true)] {
        assert_eq!(db.get(key).await?.is_some(), is_present, "{key}");
    }
    db.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_opens_once_its_gap_is_accepted() -> Outcome {
    continue_after_a_gap(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_is_ahead_of_its_restored_log_keeps_its_rows() -> Outcome {
    continue_after_a_gap(true).await
}

#[tokio::test(flavor = "multi_thread")]
async fn trims_wait_for_the_archiver_that_the_policy_names() -> Outcome {
    let setup = Setup::new(3).await?;
    let log = setup.cluster.client().await?.log(PATH);
    let writer = log.take_over().await?;
    writer.append("flushed").await?.await?;
    log.roll().await?;

    let collector = setup.wal.garbage_collector(PATH);
    let archived = Retention::default().with_archiver("archiver".parse()?);
    for (policy, first) in [(archived, 0), (Retention::default(), 1)] {
        log.set_retention(policy).await?;
        let referenced = vec![WalFileRange(Bound::Excluded(1), Bound::Unbounded)];
        collector.collect(referenced, Duration::ZERO, false).await?;
        assert_eq!(log.first().await?, first, "{policy:?}");
    }
    setup.cluster.stop().await;
    Ok(())
}
