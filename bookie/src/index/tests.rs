//! Tests of the index against a model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use inkfast_disk::{MemoryDisk, Unsynced};
use inkfast_protocol::WriterId;
use proptest::prelude::*;

use super::location_rows::ROW_ENTRIES_MAX;
use super::*;
use crate::journal::{JournalPosition, RecordLocation};

mod failures;
mod measure;
mod pages;

const JOURNAL: Uuid = Uuid::from_u128(0xa11);
/// So small that most rows are read from the file.
const CACHE_BYTES: usize = 16 << 10;

fn open(disk: &MemoryDisk) -> Result<Index, IndexError> {
    Index::open(disk, JOURNAL, CACHE_BYTES)
}

fn ledger(id: u64) -> LedgerId {
    LedgerId::new(id).unwrap()
}

fn entries_of(ids: impl IntoIterator<Item = u64>) -> Vec<EntryId> {
    ids.into_iter().map(EntryId::new).collect()
}

fn position(batches: u32) -> JournalPosition {
    let file = JournalFileNumber(1 + batches / 8);
    JournalPosition { file, offset: batches % 8 * 4096, sequence: batches.into() }
}

/// Returns the locations of entries that are written as one batch, with payloads of this length.
fn locations(
    ids: impl IntoIterator<Item = u64>,
    batch: u32,
    payload_bytes: u32,
) -> Vec<(EntryId, EntryLocation)> {
    let location = |(number, id): (u32, u64)| {
        let offset = batch % 8 * 4096 + number * (24 + payload_bytes).next_multiple_of(8);
        (
            EntryId::new(id),
            RecordLocation { file: position(batch).file, offset, payload_bytes }.into(),
        )
    };
    (0..).zip(ids).map(location).collect()
}

/// Returns all files of a journal of at most 1000 batches. The end of the newest one depends on the
/// batch.
fn journal_files(batches: u32) -> BTreeMap<JournalFileNumber, u32> {
    let end = |number: u32| (number == position(batches).file.0).then_some(batches);
    (1..=126).map(|number| (JournalFileNumber(number), end(number).unwrap_or(number))).collect()
}

/// Creates a checkpoint that changes nothing but the position.
fn checkpoint(batches: u32) -> Checkpoint {
    Checkpoint {
        position: position(batches),
        journal_files: journal_files(batches),
        verified: BTreeMap::new(),
        omission: None,
        corrupt: BTreeSet::new(),
        ledgers: BTreeMap::new(),
        entries: BTreeMap::new(),
        emptied: BTreeSet::new(),
        forgotten: BTreeSet::new(),
    }
}

fn stored_ledger(seed: u32) -> StoredLedger {
    let writer = WriterId(Uuid::from_u128(seed.into()));
    StoredLedger {
        moved: seed.is_multiple_of(5),
        writer: seed.is_multiple_of(2).then(|| (writer, Bytes::from(vec![7; seed as usize % 9]))),
        fenced: seed.is_multiple_of(3),
        deleted: seed.is_multiple_of(5),
        last_add_confirmed: seed.checked_sub(3).map(|last| EntryId::new(last.into())),
        first: seed.is_multiple_of(7).then_some(EntryId::FIRST),
        last: Some(EntryId::new(seed.into())),
        state_files: (1..=seed % 4).map(JournalFileNumber).collect(),
    }
}

/// The expected contents of an index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    position: Option<JournalPosition>,
    omission: Option<IndexOmission>,
    /// How often damage was found in a journal file.
    corrupt: BTreeMap<JournalFileNumber, u32>,
    journal_files: BTreeMap<JournalFileNumber, u32>,
    verified: BTreeMap<JournalFileNumber, u64>,
    ledgers: BTreeMap<LedgerId, StoredLedger>,
    entries: BTreeMap<LedgerId, BTreeMap<EntryId, EntryLocation>>,
}

impl Model {
    fn commit(&mut self, checkpoint: &Checkpoint) {
        self.position = Some(checkpoint.position);
        self.omission = checkpoint.omission;
        checkpoint.corrupt.iter().for_each(|number| *self.corrupt.entry(*number).or_default() += 1);
        self.journal_files.clone_from(&checkpoint.journal_files);
        self.verified.extend(&checkpoint.verified);
        self.ledgers.extend(checkpoint.ledgers.clone());
        for (ledger, entries) in &checkpoint.entries {
            self.entries.entry(*ledger).or_default().extend(entries.iter().copied());
        }
        for ledger in &checkpoint.emptied {
            self.entries.remove(ledger);
        }
    }

    /// Returns the expected rows of the journal files.
    fn infos(&self) -> BTreeMap<JournalFileNumber, JournalFileInfo> {
        let info = |(number, bytes): (&JournalFileNumber, &u32)| {
            let entries = self.entries.values().flat_map(BTreeMap::values);
            let live = entries.filter(|location| location.record.file == *number);
            let states = self.ledgers.values().filter(|it| it.state_files.contains(number));
            let info = JournalFileInfo {
                bytes: *bytes,
                live_bytes: live.map(|location| location.record.stored_bytes()).sum(),
                pins: u32::try_from(states.count()).unwrap()
                    + self.corrupt.get(number).copied().unwrap_or_default(),
                scattered_bytes: 0,
                verified_at_ms: self.verified.get(number).copied(),
            };
            (*number, info)
        };
        self.journal_files.iter().map(info).collect()
    }

    /// Compares all contents of an index, and asks it for entries that it does not have.
    fn assert_equals(&self, index: &Index) -> Result<(), IndexError> {
        let journal_files = self.journal_files.clone();
        assert_eq!(
            index.replay_start()?,
            self.position.map(|position| ReplayStart { position, files: journal_files })
        );
        assert_eq!(exact_part(index.journal_files()?), self.infos());
        assert_eq!(index.omission()?, self.omission);
        let all: Vec<_> = self.ledgers.clone().into_iter().collect();
        let mut found = Vec::new();
        loop {
            let next = index.ledgers(found.last().map(|(id, _)| *id), 3)?;
            if next.is_empty() {
                break;
            }
            found.extend(next);
        }
        assert_eq!(found, all);
        for id in 0..8 {
            assert_eq!(index.ledger(ledger(id))?, self.ledgers.get(&ledger(id)).cloned());
            self.assert_entries(index, ledger(id))?;
        }
        Ok(())
    }

    fn assert_entries(&self, index: &Index, ledger: LedgerId) -> Result<(), IndexError> {
        let none = BTreeMap::new();
        let has = self.entries.get(&ledger).unwrap_or(&none);
        let around = has.keys().flat_map(|id| [id.get().saturating_sub(1), id.get(), id.get() + 1]);
        let asked: BTreeSet<_> = around.chain([0, 1 << 61]).map(EntryId::new).collect();
        let asked: Vec<_> = asked.into_iter().collect();
        let expected: Vec<_> = asked.iter().map(|id| has.get(id).copied()).collect();
        assert_eq!(index.find(ledger, &asked)?, expected);
        for (id, location) in asked.iter().zip(&expected).step_by(97) {
            assert_eq!(index.find(ledger, &[*id])?, [*location]);
        }

        let mut found = Vec::new();
        loop {
            let next = index.locations(ledger, found.last().map(|(id, _)| *id), 700)?;
            if next.is_empty() {
                break;
            }
            found.extend(next);
        }
        assert_eq!(found, has.clone().into_iter().collect::<Vec<_>>());
        Ok(())
    }
}

/// Generates entries of one ledger: some ranges of ids, with omissions and overlaps.
fn any_entries() -> impl Strategy<Value = Vec<(EntryId, EntryLocation)>> {
    let range = (0..6000_u64, 1..1500_u64, 1..4_usize);
    (prop::collection::vec(range, 1..4), 0..1000_u32, any::<bool>()).prop_map(
        |(ranges, batch, far)| {
            let ids: BTreeSet<u64> = ranges
                .into_iter()
                .flat_map(|(from, count, step)| (from..from + count).step_by(step))
                .map(|id| if far { id << 40 } else { id })
                .collect();
            locations(ids, batch, 1000)
        },
    )
}

fn any_omission() -> impl Strategy<Value = IndexOmission> {
    (any::<Option<u32>>(), any::<Option<u32>>(), any::<bool>()).prop_map(
        |(ledger, file, corrupt)| IndexOmission {
            complete_from: ledger.map(|id| self::ledger(id.into())),
            unread_before: file.map(JournalFileNumber),
            corrupt,
        },
    )
}

fn any_checkpoint() -> impl Strategy<Value = Checkpoint> {
    let id = || (0..8_u64).prop_map(ledger);
    let entries = prop::collection::btree_map(id(), any_entries(), 0..4);
    let ledgers = prop::collection::btree_map(id(), (0..60_u32).prop_map(stored_ledger), 0..4);
    let verified =
        prop::collection::btree_map((1..20_u32).prop_map(JournalFileNumber), 0..9_u64, 0..4);
    let emptied = prop::collection::btree_set(id(), 0..2);
    let corrupt = prop::collection::btree_set((1..20_u32).prop_map(JournalFileNumber), 0..2);
    let omission = (prop::option::of(any_omission()), corrupt);
    (0..1000_u32, verified, omission, ledgers, entries, emptied).prop_map(
        |(batch, verified, (omission, corrupt), ledgers, entries, emptied)| Checkpoint {
            verified,
            omission,
            corrupt,
            ledgers,
            entries,
            emptied,
            ..checkpoint(batch)
        },
    )
}

/// Leaves out the estimate of scattered bytes, which depends on how the entries were divided into checkpoints.
fn exact_part(
    mut infos: BTreeMap<JournalFileNumber, JournalFileInfo>,
) -> BTreeMap<JournalFileNumber, JournalFileInfo> {
    infos.values_mut().for_each(|info| info.scattered_bytes = 0);
    infos
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: if measure::long() { 240 } else { 8 },
        ..ProptestConfig::default()
    })]

    #[test]
    fn an_index_returns_what_was_committed(
        steps in prop::collection::vec((any_checkpoint(), any::<bool>()), 1..8),
    ) {
        let disk = MemoryDisk::new();
        let mut index = open(&disk).unwrap();
        let mut model = Model::default();
        model.assert_equals(&index).unwrap();
        for (checkpoint, reopens) in steps {
            if model.position.is_some_and(|position| checkpoint.position < position) {
                let refused = index.commit(&checkpoint).unwrap_err();
                prop_assert!(matches!(refused, IndexError::Refused(_)), "{refused}");
            } else {
                let infos = index.commit(&checkpoint).unwrap();
                model.commit(&checkpoint);
                prop_assert_eq!(exact_part(infos), model.infos());
            }
            if reopens {
                drop(index);
                index = open(&disk).unwrap();
            }
            model.assert_equals(&index).unwrap();
        }
    }

    #[test]
    fn any_location_is_found_again(
        any in prop::collection::btree_map(0..=u64::MAX - 1, (any::<(u32, u32, u32)>(), 1..4_u16), 1..300),
    ) {
        let mut all = BTreeMap::new();
        for (id, ((file, offset, payload_bytes), entries)) in any {
            let record = RecordLocation { file: JournalFileNumber(file), offset, payload_bytes };
            let ids = (id..u64::MAX).take(entries.into()).map(EntryId::new);
            all.extend(ids.map(|id| (id, EntryLocation { record, entries })));
        }
        let all: Vec<_> = all.into_iter().collect();
        let index = open(&MemoryDisk::new()).unwrap();
        let entries = [(ledger(1), all.clone())].into();
        index.commit(&Checkpoint { entries, ..checkpoint(1) }).unwrap();
        prop_assert_eq!(index.locations(ledger(1), None, usize::MAX).unwrap(), all);
    }
}

#[test]
fn a_ledger_that_grows_slowly_has_few_rows() {
    let index = open(&MemoryDisk::new()).unwrap();
    for batch in 0..100 {
        let from = u64::from(batch) * 20;
        let entries = [(ledger(3), locations(from..from + 20, batch, 100))].into();
        index.commit(&Checkpoint { entries, ..checkpoint(batch) }).unwrap();
    }
    let rows = row_lengths(&index, 3);
    assert_eq!(rows.iter().sum::<usize>(), 2000);
    assert!(rows.iter().rev().skip(1).all(|entries| *entries >= 128), "{rows:?}");
}

#[test]
fn a_long_checkpoint_joins_a_short_row_and_fills_its_rows() {
    let index = open(&MemoryDisk::new()).unwrap();
    let all = locations(0..10_000, 1, 100);
    for (batch, part) in [(1, &all[..7]), (2, &all[7..])] {
        let entries = [(ledger(3), part.to_vec())].into();
        index.commit(&Checkpoint { entries, ..checkpoint(batch) }).unwrap();
    }
    assert_eq!(index.locations(ledger(3), None, usize::MAX).unwrap(), all);
    let rows = row_lengths(&index, 3);
    assert!(rows.iter().all(|entries| (128..=ROW_ENTRIES_MAX).contains(entries)), "{rows:?}");
}

#[test]
fn a_row_that_is_full_is_split() {
    let index = open(&MemoryDisk::new()).unwrap();
    let full = locations((0..ROW_ENTRIES_MAX as u64).map(|id| id * 2), 1, 100);
    let entries = [(ledger(3), full)].into();
    index.commit(&Checkpoint { entries, ..checkpoint(1) }).unwrap();
    assert_eq!(row_lengths(&index, 3), [ROW_ENTRIES_MAX]);
    let entries = [(ledger(3), locations([7], 2, 100))].into();
    index.commit(&Checkpoint { entries, ..checkpoint(2) }).unwrap();
    assert_eq!(row_lengths(&index, 3), [ROW_ENTRIES_MAX / 2 + 1, ROW_ENTRIES_MAX / 2]);
}

/// Returns the number of entries in each row of a ledger.
fn row_lengths(index: &Index, id: u64) -> Vec<usize> {
    let mut rows = Vec::new();
    let mut next = EntryId::FIRST;
    index
        .database
        .read(|transaction| {
            let table = transaction.open_table(LOCATIONS)?;
            while let Some(row) = location_rows::first_ending_from(&table, ledger(id), next)? {
                rows.push(row.entries.len());
                next = row.last().next();
            }
            Ok(())
        })
        .unwrap();
    rows
}

#[test]
fn readers_are_not_disturbed_by_commits() {
    let index = open(&MemoryDisk::new()).unwrap();
    let all = locations(0..3000, 1, 100);
    let entries = [(ledger(1), all.clone())].into();
    index.commit(&Checkpoint { entries, ..checkpoint(1) }).unwrap();
    let asked = entries_of(0..3000);
    let expected: Vec<_> = all.iter().map(|(_, location)| Some(*location)).collect();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for batch in 2..40 {
                let grows = locations(0..u64::from(batch) * 100, batch, 100);
                let entries = [(ledger(0), grows.clone()), (ledger(2), grows)].into();
                let emptied = [ledger(u64::from(batch % 2) * 2)].into();
                index.commit(&Checkpoint { entries, emptied, ..checkpoint(batch) }).unwrap();
            }
        });
        while !writer.is_finished() {
            assert_eq!(index.find(ledger(1), &asked).unwrap(), expected);
        }
    });
}

#[test]
fn an_index_of_another_journal_is_refused() {
    let disk = MemoryDisk::new();
    drop(open(&disk).unwrap());
    let refused = Index::open(&disk, Uuid::from_u128(1), CACHE_BYTES).err().unwrap();
    assert!(matches!(&refused, IndexError::Refused(why) if why.contains("journal")), "{refused}");
}

#[test]
fn a_removed_index_is_empty_when_it_is_opened_again() {
    let disk = MemoryDisk::new();
    Index::remove(&disk).unwrap();
    let index = open(&disk).unwrap();
    index.commit(&checkpoint(1)).unwrap();
    drop(index);
    Index::remove(&disk).unwrap();
    disk.crash(Unsynced::Lost);
    assert_eq!(disk.list().unwrap(), Vec::<String>::new());
    assert_eq!(open(&disk).unwrap().replay_start().unwrap(), None);
}

#[test]
fn a_journal_file_without_live_bytes_and_pins_is_dead() {
    let index = open(&MemoryDisk::new()).unwrap();
    let dead = |checkpoint: Checkpoint| {
        let infos = index.commit(&checkpoint).unwrap();
        let dead = infos.into_iter().filter(|(number, info)| number.0 <= 3 && info.is_dead());
        dead.map(|(number, _)| number.0).collect::<Vec<_>>()
    };
    let state = |file| StoredLedger {
        state_files: [JournalFileNumber(file)].into(),
        ..StoredLedger::default()
    };
    let [one, two] = [1, 2].map(ledger);
    let entries = [(one, locations(0..300, 1, 9)), (two, locations(0..300, 9, 9))].into();
    assert_eq!(dead(Checkpoint { entries, ..checkpoint(20) }), [3]);
    let ledgers = [(one, state(3)), (two, state(1))].into();
    assert_eq!(dead(Checkpoint { ledgers, ..checkpoint(20) }), []);
    // Move all entries of the second journal file but one to the third, then the last one.
    let entries = [(two, locations(1..300, 16, 9))].into();
    assert_eq!(dead(Checkpoint { entries, ..checkpoint(21) }), []);
    let entries = [(two, locations(0..1, 16, 9))].into();
    assert_eq!(dead(Checkpoint { entries, ..checkpoint(22) }), [2]);
    let emptied = [one].into();
    assert_eq!(dead(Checkpoint { emptied, ..checkpoint(23) }), [2]);
    let ledgers = [(two, state(3))].into();
    assert_eq!(dead(Checkpoint { ledgers, ..checkpoint(24) }), [1, 2]);
}
