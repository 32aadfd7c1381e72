//! Tests of the doctor on directories with known damage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use inkfast_disk::MemoryDisk;
use inkfast_protocol::gate::AddSource;
use inkfast_protocol::{BookieId, Entry, EntryHeader, EntryId, LedgerId, WriterId};
use tokio::sync::mpsc;

use super::*;
use crate::directories::identity::{self, BookieIdentity, DirectoryIdentity};
use crate::directories::numbers::FORGOTTEN_BELOW;
use crate::index::Checkpoint;
use crate::journal::RecordLocation;
use crate::metrics::DirectoryMetrics;
use crate::store::AddRequest;

const JOURNAL: Uuid = Uuid::from_u128(3);
const ENTRIES: u64 = 100;

/// Creates a bookie's directory with three ledgers: one is deleted, and one is fenced. The index is
/// complete, unless the bookie was killed.
async fn directory(killed: bool) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let bookie = BookieIdentity {
        id: BookieId(Uuid::from_u128(1)),
        cluster: Uuid::from_u128(2),
        name: "b1".to_owned(),
        reset_key: [7; 64],
    };
    let label = DirectoryIdentity { bookie, journal: JOURNAL, journals: BTreeSet::from([JOURNAL]) };
    identity::format(&disk, Path::new("d"), &label).unwrap();
    let opening = Arc::new(disk.clone());
    let memory = MemoryBudget::LITTLE;
    let metrics = DirectoryMetrics::none();
    let opened =
        Store::open(opening, JOURNAL, Executor::Inline, memory, no_ledger_ids(), metrics).await;
    let (store, _, task) = opened.unwrap();
    for id in 0..ENTRIES {
        add(&store, 1 + id % 3, id).await;
    }
    store.delete(ledger(3)).await.unwrap();
    store.fence(ledger(2)).await.unwrap();
    if killed {
        let copy = disk.copy();
        task.abort();
        return copy;
    }
    drop(store);
    task.await.unwrap();
    disk
}

async fn add(store: &Store, ledger: u64, id: u64) {
    let header = EntryHeader {
        ledger: self::ledger(ledger),
        entry: EntryId::new(id),
        last_add_confirmed: None,
        length: 0,
        written_at_ms: 0,
    };
    let entry = Entry::encode(header, "x".repeat(2000).as_bytes());
    let writer = WriterId(Uuid::from_u128(1));
    let source = Arc::new(AddSource::Writer { id: writer, fragment: "brief".into() });
    let (outcomes, mut received) = mpsc::unbounded_channel();
    store.add(&mut vec![AddRequest::first(&source, entry)], &outcomes).await.unwrap();
    received.recv().await.unwrap().result.unwrap();
}

fn ledger(id: u64) -> LedgerId {
    LedgerId::new(id).unwrap()
}

fn contents(disk: &MemoryDisk) -> BTreeMap<String, Vec<u8>> {
    let read = |name: String| {
        let handle = disk.open(&name).unwrap();
        let mut bytes = vec![0; usize::try_from(handle.len_bytes().unwrap()).unwrap()];
        handle.read_at(0, &mut bytes).unwrap();
        (name, bytes)
    };
    disk.list().unwrap().into_iter().map(read).collect()
}

/// Examines a disk, and asserts that nothing on it has changed.
fn examine(disk: &MemoryDisk) -> Report {
    let before = contents(disk);
    let directory = OfflineDirectory::new(Arc::new(disk.clone()), Path::new("d")).unwrap();
    let report = examination::examine(&directory);
    drop(directory);
    assert!(contents(disk) == before, "the examination has changed the disk");
    report
}

/// Returns the entries that the journal has lost.
fn lost_entries(report: &Report) -> BTreeSet<(u64, u64)> {
    let problems = report.problems.iter().filter(|problem| problem.in_journal);
    let entries = problems.flat_map(|problem| &problem.entries);
    entries.map(|(ledger, entry)| (ledger.get(), entry.get())).collect()
}

fn descriptions(report: &Report) -> String {
    let descriptions = report.problems.iter().map(|problem| problem.description.as_str());
    descriptions.collect::<Vec<_>>().join("; ")
}

/// Returns the location of each entry that is not deleted.
fn locations(disk: &MemoryDisk) -> BTreeMap<(u64, u64), RecordLocation> {
    let mut locations = BTreeMap::new();
    let index = Index::open(&disk.copy(), JOURNAL, 1 << 20).unwrap();
    let last = index.for_each_location(None, 100, &mut |ledger, entry, location| {
        locations.insert((ledger.get(), entry.get()), location.record);
    });
    last.unwrap();
    locations
}

#[tokio::test]
async fn a_sound_directory_has_no_problems_even_after_a_kill() {
    for killed in [false, true] {
        let disk = directory(killed).await;
        let report = examine(&disk);
        assert_eq!(report.problems, [], "killed: {killed}");
        assert_eq!(report.bookie, BookieId(Uuid::from_u128(1)));
        assert_eq!(report.entries, ENTRIES);
        assert!(matches!(report.index, IndexReport::Sound(Some(_))), "{:?}", report.index);
        assert_eq!(report.unindexed > 0, killed, "{}", report.unindexed);
        assert!(report.journal_files.len() > 2);
        assert!(report.journal_files.values().all(|file| file.is_whole));
    }
}

#[tokio::test]
async fn the_records_of_a_forgotten_ledger_are_no_problem_below_the_bound() {
    let disk = directory(false).await;
    let opening = Arc::new(disk.clone());
    let memory = MemoryBudget::LITTLE;
    let metrics = DirectoryMetrics::none();
    let opened =
        Store::open(opening, JOURNAL, Executor::Inline, memory, no_ledger_ids(), metrics).await;
    let (store, _, task) = opened.unwrap();
    store.forget_tombstones(vec![ledger(3)]).await.unwrap();
    drop(store);
    task.await.unwrap();

    for (bound, is_sound) in [(3, false), (4, true)] {
        FORGOTTEN_BELOW.raise(&disk, bound).unwrap();
        let report = examine(&disk);
        assert_eq!(report.problems.is_empty(), is_sound, "{}", descriptions(&report));
    }
}

#[tokio::test]
async fn flipped_bits_are_reported_with_their_entries() {
    let disk = directory(false).await;
    let locations = locations(&disk);
    let bad = [(1, 0), (1, 45), (2, 49), (2, 82)];
    for key in bad {
        let location = locations[&key];
        disk.flip_bit(&location.file.to_string(), location.offset as usize + 300, 2);
    }
    let report = examine(&disk);
    assert_eq!(lost_entries(&report), bad.into(), "{}", descriptions(&report));
    for key in bad {
        let RecordLocation { file, offset, .. } = locations[&key];
        assert!(!report.journal_files[&file].is_whole);
        let named = format!("{file} is corrupt: ");
        let at = format!("bytes at offset {offset}");
        assert!(descriptions(&report).contains(&named) && descriptions(&report).contains(&at));
    }
}

#[tokio::test]
async fn missing_journal_files_are_reported_including_the_last() {
    let disk = directory(false).await;
    let locations = locations(&disk);
    let journal_files: Vec<_> = examine(&disk).journal_files.into_keys().collect();
    for number in journal_files {
        let disk = disk.copy();
        disk.remove(&number.to_string()).unwrap();
        let report = examine(&disk);
        let lost = locations.iter().filter(|(_, location)| location.file == number);
        assert_eq!(
            lost_entries(&report),
            lost.map(|(key, _)| *key).collect(),
            "{}",
            descriptions(&report)
        );
        assert!(!report.journal_files[&number].is_whole, "{number}");
        assert!(descriptions(&report).contains(&number.to_string()), "{}", descriptions(&report));
    }
}

#[tokio::test]
async fn a_journal_that_ends_before_the_position_of_the_index_is_damaged() {
    let disk = directory(false).await;
    let report = examine(&disk);
    let (&last, file) = report.journal_files.last_key_value().unwrap();
    disk.open(&last.to_string()).unwrap().set_len(u64::from(file.bytes) - 4096).unwrap();
    let report = examine(&disk);
    assert!(descriptions(&report).contains("is lost"), "{}", descriptions(&report));
}

#[tokio::test]
async fn a_missing_or_damaged_index_is_no_problem_of_the_journal() {
    let disk = directory(false).await;
    let without = disk.copy();
    without.remove(crate::index::FILE).unwrap();
    let report = examine(&without);
    assert_eq!(report.index, IndexReport::Missing);
    assert!(report.problems.iter().all(|problem| !problem.in_journal), "{}", descriptions(&report));
    let mut corrupt = 0;
    let blocks = contents(&disk)[crate::index::FILE].len() / 4096;
    for block in 0..blocks {
        let disk = disk.copy();
        disk.flip_bit(crate::index::FILE, block * 4096 + 100, 2);
        let report = examine(&disk);
        assert!(
            report.problems.iter().all(|problem| !problem.in_journal),
            "{}",
            descriptions(&report)
        );
        // Pages that redb does not use can be damaged without harm.
        corrupt += usize::from(matches!(report.index, IndexReport::Corrupt(_)));
    }
    assert!(corrupt > 3, "{corrupt} of {blocks} blocks");
}

/// Examines a directory whose index has lost the entries of a ledger.
async fn examine_emptied(moved: bool) -> Report {
    let disk = directory(false).await;
    let index = Index::open(&disk, JOURNAL, 1 << 20).unwrap();
    let known = index.replay_start().unwrap().unwrap();
    let mut stored = index.ledger(ledger(1)).unwrap().unwrap();
    stored.moved = moved;
    let checkpoint = Checkpoint {
        position: known.position,
        journal_files: known.files,
        verified: BTreeMap::new(),
        omission: None,
        corrupt: BTreeSet::new(),
        ledgers: BTreeMap::from([(ledger(1), stored)]),
        entries: BTreeMap::new(),
        emptied: BTreeSet::from([ledger(1)]),
        forgotten: BTreeSet::new(),
    };
    index.commit(&checkpoint).unwrap();
    drop(index);
    examine(&disk)
}

#[tokio::test]
async fn entries_that_were_moved_to_other_bookies_are_no_problem() {
    assert_eq!(descriptions(&examine_emptied(true).await), "");
}

#[tokio::test]
async fn entries_that_the_index_lacks_are_reported() {
    let report = examine_emptied(false).await;
    let [problem] = &report.problems[..] else { panic!("{}", descriptions(&report)) };
    assert!(
        !problem.in_journal && problem.description.contains("missing from the index"),
        "{problem:?}"
    );
    assert_eq!(problem.entries.len() as u64, ENTRIES.div_ceil(3));
}

#[tokio::test]
async fn an_unreadable_journal_file_is_reported_and_the_rest_is_examined() {
    let disk = directory(false).await;
    let number = *examine(&disk).journal_files.first_key_value().unwrap().0;
    disk.fail_reads(&number.to_string(), true);
    let directory = OfflineDirectory::new(Arc::new(disk.clone()), Path::new("d")).unwrap();
    let report = examination::examine(&directory);
    assert!(
        descriptions(&report).contains("cannot be read at offset"),
        "{}",
        descriptions(&report)
    );
    assert!(!report.journal_files[&number].is_whole);
    assert!(report.entries > 0);
    let lost = locations(&disk).values().filter(|location| location.file == number).count();
    assert_eq!(lost_entries(&report).len(), lost);
}

#[tokio::test]
async fn a_journal_of_a_newer_format_is_refused_and_not_called_lost() {
    let disk = directory(false).await;
    let last = examine(&disk).journal_files.into_keys().next_back().unwrap();
    let handle = disk.open(&last.to_string()).unwrap();
    let mut header = [0; 4096];
    handle.read_at(0, &mut header).unwrap();
    header[12] = 9;
    let end = 20 + u32::from_le_bytes(header[16..20].try_into().unwrap()) as usize;
    let checksum = crc32c::crc32c(&header[12..end]);
    header[8..12].copy_from_slice(&checksum.to_le_bytes());
    handle.write_at(0, &header).unwrap();
    let report = examine(&disk);
    assert!(report.refused);
    assert_eq!(lost_entries(&report), BTreeSet::new(), "{}", descriptions(&report));
    let [problem] = &report.problems[..] else { panic!("{}", descriptions(&report)) };
    assert!(problem.description.contains("format version 9"), "{problem:?}");
}

#[tokio::test]
async fn a_damaged_identity_file_is_reported_and_the_rest_is_examined() {
    let disk = directory(false).await;
    disk.flip_bit(identity::FILE, 50, 2);
    let report = examine(&disk);
    let [problem] = &report.problems[..] else { panic!("{}", descriptions(&report)) };
    assert!(
        !problem.in_journal && problem.description.contains("'bookie' is corrupt"),
        "{problem:?}"
    );
    assert_eq!(report.entries, ENTRIES);
}
