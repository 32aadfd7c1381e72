//! The storage of bookies: crashes lose no confirmed entry, and deleted ledgers free their space.
//!
//! The functions here are shared by these tests. They write entries whose bytes follow from ledger
//! and number, so that every read can be checked, and look at the files and the process of a
//! bookie.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::ledger::{CreateOptions, EntryId, LedgerId, LedgerWriter};
use inkfast::{Client, Error, Replication};

use crate::harness::{Cluster, Library, Random, wait_until};

mod crashes;
mod deletion;
mod garbage_collection;
mod resources;

/// The payload of a large entry.
const LARGE_BYTES: usize = 64 << 10;
/// A payload repeats after this many bytes. It is a prime, so that no two blocks of an entry are equal.
const PATTERN_BYTES: usize = 251;
/// A little less than a full journal file.
const JOURNAL_FILE_BYTES: u64 = 255 << 20;

/// Returns the client library for a cluster, and a connected client.
fn library(cluster: &Cluster) -> (Library, Client) {
    let library = Library::new(cluster.home().join("certs"), vec![cluster.metastore.address]);
    let client = library.client();
    (library, client)
}

/// Returns a payload that no other entry has.
fn payload(ledger: LedgerId, entry: u64, bytes: usize) -> Bytes {
    let mut random = Random::new(ledger.get() << 32 ^ entry);
    let mut pattern = [ledger.get().to_le_bytes(), entry.to_le_bytes()].concat();
    while pattern.len() < PATTERN_BYTES {
        pattern.extend_from_slice(&random.next().to_le_bytes());
    }
    let mut payload = pattern[..PATTERN_BYTES].repeat(bytes.div_ceil(PATTERN_BYTES));
    payload.truncate(bytes);
    payload.into()
}

async fn create(client: &Client, bookies: usize, ack_quorum: usize) -> Result<LedgerWriter, Error> {
    let replication = Replication::new(bookies, bookies, ack_quorum).unwrap();
    client.create_ledger(CreateOptions::default().with_replication(replication)).await
}

/// Appends these entries, with as many in flight as the writer admits, and waits until all are
/// confirmed.
async fn append(
    writer: &LedgerWriter,
    entries: std::ops::Range<u64>,
    bytes: impl Fn(u64) -> usize,
) -> Result<(), Error> {
    let mut appends = Vec::new();
    for entry in entries {
        let append = writer.append(payload(writer.id(), entry, bytes(entry))).await?;
        assert_eq!(append.entry(), EntryId::new(entry));
        appends.push(append);
    }
    try_join_all(appends).await.map(drop)
}

/// Writes several ledgers at the same time, so that their entries alternate in the log, and closes
/// them.
async fn write_interleaved(client: &Client, ledgers: usize, entries: u64) -> Vec<LedgerId> {
    let write = || async {
        let writer = create(client, 1, 1).await?;
        append(&writer, 0..entries, |_| LARGE_BYTES).await?;
        let ledger = writer.id();
        writer.close().await.map(|_| ledger)
    };
    try_join_all((0..ledgers).map(|_| write())).await.unwrap()
}

/// Reads a closed ledger. Returns its number of entries. Panics if an entry differs from its
/// payload.
async fn read_and_check(
    client: &Client,
    ledger: LedgerId,
    bytes: impl Fn(u64) -> usize,
) -> Result<u64, Error> {
    let reader = client.open_ledger(ledger).await?;
    let Some(last) = reader.last_add_confirmed().await? else { return Ok(0) };
    let mut read = Box::pin(reader.read(EntryId::FIRST..=last));
    let mut next = 0;
    while let Some(entry) = read.try_next().await? {
        assert_eq!(entry.id(), EntryId::new(next), "ledger {ledger}");
        let is_equal = entry.payload() == payload(ledger, next, bytes(next));
        assert!(is_equal, "ledger {ledger}, entry {next}: the payload differs");
        next += 1;
    }
    assert_eq!(next, last.get() + 1, "ledger {ledger}: the read ended early");
    Ok(next)
}

/// Checks closed ledgers of large entries.
async fn check_large(client: &Client, ledgers: &[LedgerId], entries: u64) {
    for &ledger in ledgers {
        assert_eq!(
            read_and_check(client, ledger, |_| LARGE_BYTES).await.unwrap(),
            entries,
            "ledger {ledger}"
        );
    }
}

async fn delete(client: &Client, ledgers: &[LedgerId]) {
    try_join_all(ledgers.iter().map(|&ledger| client.delete_ledger(ledger))).await.unwrap();
}

/// Returns the disk space of a directory's files.
fn disk_bytes(dir: &Path) -> u64 {
    files(dir).map(|(_, bytes)| bytes).sum()
}

/// Returns the disk space of the journal files, without the spare ones.
fn log_bytes(dir: &Path) -> u64 {
    files(dir).filter(|(name, _)| name.starts_with("log-")).map(|(_, bytes)| bytes).sum()
}

/// Returns the sorted names of the journal files, without the spare ones.
fn log_names(dir: &Path) -> Vec<String> {
    let names = files(dir).map(|(name, _)| name).filter(|name| name.starts_with("log-"));
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

/// Returns the names of a directory's files, and their disk space.
fn files(dir: &Path) -> impl Iterator<Item = (String, u64)> {
    fs::read_dir(dir).unwrap().filter_map(|entry| {
        let entry = entry.unwrap();
        // A file that was renamed since is skipped.
        let blocks = entry.metadata().ok()?.blocks();
        Some((entry.file_name().into_string().unwrap(), blocks * 512))
    })
}

/// Waits until the journal files take no more space than this.
fn wait_for_garbage_collection(dir: &Path, bytes_max: u64) {
    wait_until("the log is small enough", || log_bytes(dir) <= bytes_max);
}

/// Returns the number after `NAME:` in a file of `/proc/PID`.
fn proc_value(pid: u32, file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.unwrap_or_else(|| panic!("no {name} in {text}"))
}
