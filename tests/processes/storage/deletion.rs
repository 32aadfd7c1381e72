//! Writers and readers of a deleted ledger get an error that reports the deletion.

use futures::TryStreamExt;
use inkfast::ledger::{EntryId, LedgerReader, LedgerWriter};
use inkfast::{Client, Error};
use inkfast_metastore::{Scan, Transaction};

use super::{append, create, library};
use crate::harness::{Cluster, Library, wait_until};

const BOOKIES: usize = 3;
const ENTRIES: u64 = 20;

fn payload_bytes(_: u64) -> usize {
    100
}

/// A ledger that is open for writing and for reading.
struct OpenLedger {
    writer: LedgerWriter,
    reader: LedgerReader,
}

impl OpenLedger {
    async fn create(client: &Client) -> Result<Self, Error> {
        let writer = create(client, BOOKIES, 2).await?;
        append(&writer, 0..ENTRIES, payload_bytes).await?;
        Ok(Self { reader: client.open_ledger(writer.id()).await?, writer })
    }

    /// Panics unless the next append reports a fence, and a read the deletion.
    async fn assert_deleted(&self) {
        let error = append(&self.writer, ENTRIES..ENTRIES + 1, payload_bytes).await.unwrap_err();
        assert!(matches!(error, Error::Fenced(_)), "{error}");
        let error = self.read().await.unwrap_err();
        assert!(error.to_string().contains("was deleted"), "{error}");
    }

    async fn read(&self) -> Result<(), Error> {
        let last = EntryId::new(ENTRIES - 2);
        self.reader.read(EntryId::FIRST..=last).try_for_each(|_| async { Ok(()) }).await
    }

    fn is_reported_deleted(&self, library: &Library) -> bool {
        let read = library.run(self.read());
        read.is_err_and(|error| error.to_string().contains("was deleted"))
    }
}

#[test]
fn open_writers_and_readers_learn_that_their_ledger_was_deleted() {
    let mut cluster = Cluster::start(BOOKIES);
    let (library, client) = library(&cluster);
    let ledgers: Vec<_> =
        (0..3).map(|_| library.run(OpenLedger::create(&client)).unwrap()).collect();
    let [at_once, after_restart, after_outage] = &ledgers[..] else { unreachable!() };
    // This bookie misses the deletion.
    cluster.bookies[2].kill();
    for ledger in &ledgers {
        library.run(client.delete_ledger(ledger.writer.id())).unwrap();
    }
    for ledger in &ledgers {
        wait_until("the deletion is noticed", || ledger.is_reported_deleted(&library));
    }
    // A reader may learn of the deletion from the metastore, before the bookies do.
    for bookie in &mut cluster.bookies[..2] {
        wait_until("the bookie has collected all ledgers", || {
            let log = bookie.process().log();
            let counts = log.lines().filter_map(|it| it.split_once("deleted ledgers ledgers="));
            counts.map(|(_, count)| count.parse::<usize>().unwrap()).sum::<usize>() == ledgers.len()
        });
    }
    library.run(at_once.assert_deleted());

    for bookie in &mut cluster.bookies[..2] {
        bookie.kill();
        bookie.restart();
    }
    wait_until("the deletion is reported", || after_restart.is_reported_deleted(&library));
    library.run(after_restart.assert_deleted());

    // Only the bookie that missed the deletion runs.
    cluster.bookies[2].restart();
    cluster.bookies[0].kill();
    cluster.bookies[1].kill();
    wait_until("the restarted bookie notices the deletion", || {
        after_outage.is_reported_deleted(&library)
    });
    cluster.restart_killed();
    wait_until("the deletion is reported", || after_outage.is_reported_deleted(&library));
    library.run(after_outage.assert_deleted());
}

/// A writer probes a failed bookie with a request for ledger 0.
#[test]
fn a_restarted_bookie_is_used_again_after_ledger_0_was_deleted() {
    let mut cluster = Cluster::start(BOOKIES);
    let (library, client) = library(&cluster);
    let first = library.run(OpenLedger::create(&client)).unwrap();
    assert_eq!(first.writer.id().get(), 0);
    library.run(client.delete_ledger(first.writer.id())).unwrap();
    wait_until("the deletion is noticed", || first.is_reported_deleted(&library));

    let writer = library.run(create(&client, BOOKIES, BOOKIES)).unwrap();
    library.run(append(&writer, 0..ENTRIES, payload_bytes)).unwrap();
    cluster.bookies[0].kill();
    cluster.bookies[0].restart();
    library.run(append(&writer, ENTRIES..2 * ENTRIES, payload_bytes)).unwrap();
}

/// No bookie knows the ledger, so each must learn of the deletion from the metastore.
#[test]
fn a_ledger_deleted_before_its_first_entry_rejects_appends() {
    let mut cluster = Cluster::start(BOOKIES);
    let (library, client) = library(&cluster);
    let writer = library.run(create(&client, BOOKIES, BOOKIES)).unwrap();
    library.run(client.delete_ledger(writer.id())).unwrap();
    // A bookie that has begun a second round of later deletions has ended the round of this one.
    for round in 1..=2 {
        let later = library.run(OpenLedger::create(&client)).unwrap();
        library.run(client.delete_ledger(later.writer.id())).unwrap();
        for bookie in &mut cluster.bookies {
            wait_until("the bookie has collected the ledger", || {
                bookie.process().log().matches("collected deleted ledgers").count() >= round
            });
        }
    }
    let error = library.run(append(&writer, 0..1, payload_bytes)).unwrap_err();
    assert!(matches!(error, Error::Fenced(_)), "{error}");
}

#[test]
fn a_deletion_record_of_an_existing_ledger_erases_nothing() {
    let mut cluster = Cluster::start(BOOKIES);
    let (library, client) = library(&cluster);
    let kept = library.run(OpenLedger::create(&client)).unwrap();
    let id = kept.writer.id();
    let store = library.store();
    let key = |folder: &str| format!("{folder}/{:016}", id.get());
    let listed = library.run(store.get(&key("ledgers"))).unwrap().unwrap();
    // A bookie looks up the deletion record only if the record of its replica is gone too.
    let mut forgery = Transaction::new().put(key("deleted"), listed.value);
    let mut repair = Transaction::new();
    for replica in library.run(store.scan(Scan::new("holdings/"))).unwrap().entries {
        forgery = forgery.delete(replica.key.clone());
        repair = repair.put(replica.key, replica.value);
    }
    library.run(store.commit(forgery)).unwrap();
    // A bookie that has noticed a later deletion has also noticed this one.
    let later = library.run(OpenLedger::create(&client)).unwrap();
    library.run(client.delete_ledger(later.writer.id())).unwrap();
    for bookie in &mut cluster.bookies {
        bookie.process().wait_for_log("collected deleted ledgers");
    }
    library.run(kept.read()).unwrap();
    library.run(append(&kept.writer, ENTRIES..2 * ENTRIES, payload_bytes)).unwrap();
    for bookie in &mut cluster.bookies {
        bookie.process().wait_for_log(&key("ledgers"));
    }

    library.run(store.commit(repair)).unwrap();
    library.run(client.delete_ledger(id)).unwrap();
    wait_until("the deletion is noticed", || kept.is_reported_deleted(&library));
}
