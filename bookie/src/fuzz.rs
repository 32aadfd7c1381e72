//! Fuzz tests of the formats on disk: any bytes are read without a panic, and only records that
//! were written are read.
//!
//! A *target* takes the bytes of a file or a payload, and returns the values that it could read.
//! Each target runs on random bytes, on valid bytes with random changes, and on the files in
//! `testdata/fuzz`: a few valid ones, and all that have ever caused a failure.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use inkfast_disk::{BLOCK_BYTES, Disk, Executor, MemoryDisk};
use inkfast_protocol::{BookieId, Entry, EntryHeader, EntryId, LedgerId};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index as Choice;
use uuid::Uuid;

use crate::directories::identity::{self, BookieIdentity, DirectoryIdentity};
use crate::index::{self, Checkpoint, Index, IndexError};
use crate::journal::{
    self, JournalFileNumber, JournalPosition, JournalSettings, Reader, RecordLocation, ScanItem,
};
use crate::record;

const JOURNAL: Uuid = Uuid::from_u128(9);
const JOURNAL_FILE: JournalFileNumber = JournalFileNumber::FIRST;

/// Takes bytes, and returns the values that were read from them, formatted.
type Target = fn(&[u8]) -> BTreeSet<String>;

const TARGETS: [(&str, Target); 4] = [
    ("journal_file", journal_file),
    ("index", index),
    ("payload", payload),
    ("identity", identity),
];

fn disk_with(name: &str, bytes: &[u8]) -> Arc<MemoryDisk> {
    let disk = MemoryDisk::new();
    disk.create(name).unwrap().write_at(0, bytes).unwrap();
    Arc::new(disk)
}

fn bytes_of(disk: &MemoryDisk, name: &str) -> Vec<u8> {
    let file = disk.open(name).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Scans and opens a journal whose only file has these bytes.
fn journal_file(bytes: &[u8]) -> BTreeSet<String> {
    let disk = disk_with(&JOURNAL_FILE.to_string(), bytes);
    let mut read = BTreeSet::new();
    let mut note = |location: RecordLocation, kind: u8, payload: &[u8]| {
        read.insert(format!("{location:?} {kind} {payload:?}"));
    };
    let reader = Reader::new(disk.clone(), JOURNAL, Executor::Inline, 0);
    let end = u32::try_from(bytes.len()).unwrap();
    let mut from = (end > 0).then_some(0);
    while let Some(offset) = from {
        let mut visit = |found: ScanItem<'_>| {
            if let ScanItem::Record(location, kind, payload) = found {
                note(location, kind, payload);
            }
        };
        from = reader.scan(JOURNAL_FILE, offset..end, 1 << 20, &mut visit).unwrap_or(None);
    }
    let settings = JournalSettings { journal: JOURNAL, file_bytes_max: 1 << 20 };
    let opened = journal::open(disk, settings, None, &mut |location, kind, payload| {
        note(location, kind, payload);
        Ok(())
    });
    drop(opened);
    read
}

/// Reads the whole contents of an index; nothing if any part is unreadable.
fn index(bytes: &[u8]) -> BTreeSet<String> {
    let disk = disk_with(index::FILE, bytes);
    let read = || {
        let index = Index::open(&*disk, JOURNAL, 1 << 20)?;
        let mut read = BTreeSet::new();
        read.insert(format!("{:?} {:?}", index.replay_start()?, index.omission()?));
        read.insert(format!("{:?}", index.journal_files()?));
        read.insert(format!("{:?}", index.ledgers(None, 1000)?));
        index.for_each_location(None, 1000, &mut |ledger, entry, location| {
            read.insert(format!("{ledger} {entry} {location:?}"));
        })?;
        Ok::<_, IndexError>(read)
    };
    read().unwrap_or_default()
}

/// Decodes a record. The first byte is its kind, the rest its payload.
fn payload(bytes: &[u8]) -> BTreeSet<String> {
    let Some((kind, payload)) = bytes.split_first() else { return BTreeSet::new() };
    record::decode(*kind, payload).into_iter().map(|read| format!("{read:?}")).collect()
}

/// Reads the identity file of a directory.
fn identity(bytes: &[u8]) -> BTreeSet<String> {
    let loaded = identity::load(&*disk_with(identity::FILE, bytes), Path::new("d"));
    loaded.into_iter().flatten().map(|label| format!("{label:?}")).collect()
}

fn an_entry(id: u64) -> Entry {
    let header = EntryHeader {
        ledger: LedgerId::new(7).unwrap(),
        entry: EntryId::new(id),
        last_add_confirmed: None,
        length: 1,
        written_at_ms: 5,
    };
    Entry::encode(header, format!("payload {id}").as_bytes())
}

fn a_journal_file() -> Vec<u8> {
    let disk = Arc::new(MemoryDisk::new());
    journal::create(&*disk, JOURNAL).unwrap();
    let settings = JournalSettings { journal: JOURNAL, file_bytes_max: 1 << 20 };
    let (tail, _) = journal::open(disk.clone(), settings, None, &mut |_, _, _| Ok(())).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let (appender, mut completions) = tail.start(Executor::Inline);
        for id in 0..6 {
            let payloads = [2 * id, 2 * id + 1].map(|id| an_entry(id).encoded()).into();
            appender.push(journal::Append { kind: record::ENTRY, payloads, token: () });
            assert!(completions.next().await.unwrap().is_some());
        }
    });
    bytes_of(&disk, &JOURNAL_FILE.to_string())
}

fn an_index() -> Vec<u8> {
    let disk = MemoryDisk::new();
    let ledger = LedgerId::new(7).unwrap();
    let location = |id: u64| {
        let offset = u32::try_from(id).unwrap() * 64 + 4096;
        (EntryId::new(id), RecordLocation { file: JOURNAL_FILE, offset, payload_bytes: 40 }.into())
    };
    let checkpoint = Checkpoint {
        position: JournalPosition { file: JOURNAL_FILE, offset: 1 << 20, sequence: 3 },
        journal_files: [(JOURNAL_FILE, 1 << 20)].into(),
        verified: [(JOURNAL_FILE, 77)].into(),
        omission: None,
        corrupt: BTreeSet::new(),
        ledgers: [(ledger, index::StoredLedger { fenced: true, ..Default::default() })].into(),
        entries: [(ledger, (0..600).map(location).collect())].into(),
        emptied: BTreeSet::new(),
        forgotten: BTreeSet::new(),
    };
    Index::open(&disk, JOURNAL, 1 << 20).unwrap().commit(&checkpoint).unwrap();
    bytes_of(&disk, index::FILE)
}

fn an_identity() -> Vec<u8> {
    let bookie = BookieIdentity {
        id: BookieId(Uuid::from_u128(1)),
        cluster: Uuid::from_u128(2),
        name: "b1".to_owned(),
        reset_key: [7; 64],
    };
    let label = DirectoryIdentity {
        bookie,
        journal: JOURNAL,
        journals: [JOURNAL, Uuid::from_u128(4)].into(),
    };
    let disk = MemoryDisk::new();
    identity::write(&disk, Path::new("d"), &label).unwrap();
    bytes_of(&disk, identity::FILE)
}

fn a_payload() -> Vec<u8> {
    [&[record::ENTRY][..], &an_entry(3).encoded()].concat()
}

/// Flips bits, copies a range to another offset, and truncates. Flips and copies begin at bytes
/// that are not 0, so that they rarely hit padding.
fn change(
    bytes: &mut Vec<u8>,
    flips: Vec<(Choice, u8)>,
    copy: Option<(Choice, Choice, usize)>,
    cut: Option<Choice>,
) {
    let nonzero: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    for (at, flip) in flips {
        bytes[*at.get(&nonzero)] ^= flip;
    }
    if let Some((from, to, length)) = copy {
        let from = *from.get(&nonzero);
        let to = *to.get(&nonzero);
        let length = length.min(bytes.len() - from.max(to));
        bytes.copy_within(from..from + length, to);
    }
    if let Some(cut) = cut {
        bytes.truncate(cut.index(bytes.len()));
    }
}

type Changes = (Vec<(Choice, u8)>, Option<(Choice, Choice, usize)>, Option<Choice>);

fn changes() -> impl Strategy<Value = Changes> {
    let flips = vec((any::<Choice>(), 1_u8..), 0..6);
    let copy = prop::option::of((any::<Choice>(), any::<Choice>(), 1..2 * BLOCK_BYTES));
    (flips, copy, prop::option::weighted(0.2, any::<Choice>()))
}

/// Runs a target on changed bytes. Returns whether they differ from the valid ones, and the values
/// read.
fn run_changed(
    target: Target,
    valid: Vec<u8>,
    (flips, copy, cut): Changes,
) -> (bool, BTreeSet<String>) {
    let mut changed = valid.clone();
    change(&mut changed, flips, copy, cut);
    let read = target(&changed);
    (changed != valid, read)
}

#[test]
fn the_unchanged_examples_are_read_completely() {
    assert_eq!(journal_file(&a_journal_file()).len(), 12);
    assert_eq!(index(&an_index()).len(), 603);
    assert_eq!(payload(&a_payload()).len(), 1);
    assert_eq!(identity(&an_identity()).len(), 1);
}

proptest! {
    #[test]
    fn random_bytes_are_read_without_panic(bytes: Vec<u8>) {
        for (name, target) in TARGETS.iter().filter(|(name, _)| *name != "payload") {
            prop_assert_eq!(target(&bytes).len(), 0, "{}", name);
        }
        payload(&bytes);
    }

    #[test]
    fn random_bytes_after_a_valid_header_are_no_records(bytes in vec(any::<u8>(), 0..20_000)) {
        let mut whole = a_journal_file();
        whole.truncate(BLOCK_BYTES);
        whole.extend(bytes);
        prop_assert_eq!(journal_file(&whole).len(), 0);
    }

    #[test]
    fn a_changed_journal_file_shows_only_written_records(changes in changes()) {
        let (_, read) = run_changed(journal_file, a_journal_file(), changes);
        prop_assert!(read.is_subset(&journal_file(&a_journal_file())));
    }

    #[test]
    fn a_changed_index_returns_the_same_or_nothing(changes in changes()) {
        let (_, read) = run_changed(index, an_index(), changes);
        prop_assert!(read.is_empty() || read == index(&an_index()));
    }

    #[test]
    fn a_changed_entry_or_identity_is_rejected(changes in changes()) {
        let (_, read) = run_changed(payload, a_payload(), changes.clone());
        let is_entry = |read: &String| read.contains("Entries");
        prop_assert!(!read.iter().any(is_entry) || read == payload(&a_payload()));
        let (changed, read) = run_changed(identity, an_identity(), changes);
        prop_assert_eq!(read.is_empty(), changed);
    }
}

#[test]
fn the_corpus_is_read_without_panic() {
    for (name, target) in TARGETS {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/fuzz").join(name);
        let files = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{folder:?}: {error}"));
        let mut count = 0;
        for file in files {
            target(&fs::read(file.unwrap().path()).unwrap());
            count += 1;
        }
        assert!(count > 0, "{folder:?} is empty");
    }
}
