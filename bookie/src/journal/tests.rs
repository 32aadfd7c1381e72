//! Tests of the journal on disks that lose power, tear writes and decay.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use inkfast_disk::{Disk, Executor, MemoryDisk, OsDisk, Unsynced};
use smallvec::SmallVec;
use uuid::Uuid;

use super::record::BatchId;
use super::writer::CommitOutcome;
use super::*;

mod corruption;
mod files;
mod power_loss;
mod queue;
mod reader;
mod scan;
mod torn_tail;
mod zero_fill;

const JOURNAL: Uuid = Uuid::from_u128(0xa11);
/// The offset of the first record of a file in these tests.
const START: u32 = BLOCK;
const BLOCK: u32 = 4096;
/// The length of a file that takes one small batch.
const SMALL: u32 = 2 * BLOCK;
/// The length of a file that takes several batches.
const SEVERAL: u32 = 6 * BLOCK;

/// Records that were written or replayed.
type Records = Vec<(RecordLocation, Vec<u8>)>;

fn settings(file_bytes_max: u32) -> JournalSettings {
    JournalSettings { journal: JOURNAL, file_bytes_max }
}

fn try_open(
    disk: &MemoryDisk,
    file_bytes_max: u32,
) -> Result<(JournalWriter, Records, ReplayReport), JournalError> {
    let mut shown = Vec::new();
    let (writer, replayed) = open(
        Arc::new(disk.clone()),
        settings(file_bytes_max),
        None,
        &mut |location, kind, payload| {
            assert_eq!(usize::from(kind), payload.len() % 256);
            shown.push((location, payload.to_vec()));
            Ok(())
        },
    )?;
    Ok((writer, shown, replayed))
}

fn reopen(disk: &MemoryDisk) -> (JournalWriter, Records, ReplayReport) {
    try_open(disk, JOURNAL_FILE_BYTES_MAX).unwrap()
}

/// Creates a journal on a new disk.
fn new_journal() -> (MemoryDisk, JournalWriter) {
    let disk = MemoryDisk::new();
    create(&disk, JOURNAL).unwrap();
    let (writer, shown, replayed) = reopen(&disk);
    assert_eq!((shown, replayed), (vec![], ReplayReport::default()));
    (disk, writer)
}

fn append<T>(payload: &[u8], token: T) -> Append<T> {
    let kind = u8::try_from(payload.len() % 256).unwrap();
    Append { kind, payloads: SmallVec::from([Bytes::copy_from_slice(payload)]), token }
}

fn commit(writer: &mut JournalWriter, payloads: &[Vec<u8>]) -> Result<Records, JournalError> {
    let appends = payloads.iter().map(|payload| append(payload, payload.clone())).collect();
    let durable = written(writer.commit(appends))?;
    Ok(durable.appends.into_iter().map(|durable| (durable.locations[0], durable.token)).collect())
}

fn written<T>(committed: CommitOutcome<T>) -> Result<DurableBatch<T>, JournalError> {
    match committed {
        CommitOutcome::Durable(batch) => Ok(batch),
        CommitOutcome::Unwritten(error, _) | CommitOutcome::Failed(error) => Err(error),
    }
}

fn payloads(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Creates a journal with three batches: of one, of three and of two records.
fn six_records() -> (MemoryDisk, Records) {
    let (disk, mut writer) = new_journal();
    let mut all = commit(&mut writer, &payloads(&["first"])).unwrap();
    all.extend(commit(&mut writer, &payloads(&["second", "", "fourth, longer"])).unwrap());
    all.extend(commit(&mut writer, &payloads(&["fifth", "the sixth"])).unwrap());
    (disk, all)
}

/// Creates a journal of three files with one record each.
fn three_files() -> (MemoryDisk, Records) {
    let disk = MemoryDisk::new();
    create(&disk, JOURNAL).unwrap();
    let (mut writer, ..) = try_open(&disk, SMALL).unwrap();
    let records = ["one", "two", "three"].map(|text| {
        let payload = [text.as_bytes(), &[b'.'; 100]].concat();
        commit(&mut writer, &[payload]).unwrap().remove(0)
    });
    assert_eq!(disk.list().unwrap(), [name(1), name(2), name(3)]);
    (disk, records.to_vec())
}

fn read(disk: &MemoryDisk, name: &str) -> Vec<u8> {
    let handle = disk.open(name).unwrap();
    let mut bytes = vec![0; usize::try_from(handle.len_bytes().unwrap()).unwrap()];
    handle.read_at(0, &mut bytes).unwrap();
    bytes
}

fn name(number: u32) -> String {
    JournalFileNumber(number).to_string()
}

/// Returns the end of a batch after its last record.
fn batch_end(location: RecordLocation) -> u32 {
    location.end().next_multiple_of(BLOCK)
}

fn range(file: u32, offset: u32, end: u32) -> JournalCorruption {
    JournalCorruption::Range { file: JournalFileNumber(file), offset, bytes: end - offset }
}

#[tokio::test]
async fn records_are_replayed_and_read_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    replay_and_read(Arc::new(OsDisk::open(dir.path()).unwrap())).await;
}

#[tokio::test]
async fn records_are_replayed_and_read_with_buffered_io() {
    let dir = tempfile::tempdir().unwrap();
    replay_and_read(Arc::new(OsDisk::open(dir.path()).unwrap().with_buffered_io())).await;
}

async fn replay_and_read(disk: Arc<OsDisk>) {
    create(&*disk, JOURNAL).unwrap();
    let mut expected = Vec::new();
    for round in 0..3 {
        let mut shown = Vec::new();
        let (writer, replayed) =
            open(disk.clone(), settings(30_000), None, &mut |location, _, payload| {
                shown.push((location, payload.to_vec()));
                Ok(())
            })
            .unwrap();
        assert_eq!((shown, replayed), (expected.clone(), ReplayReport::default()));

        let (appender, mut completions) = writer.start(Executor::Threads);
        for size in 0..100_usize {
            appender.ready().await.unwrap();
            appender.push(append(&vec![round; size], vec![round; size]));
        }
        drop(appender);
        while let Some(batch) = completions.next().await.unwrap() {
            expected.extend(
                batch.appends.into_iter().map(|durable| (durable.locations[0], durable.token)),
            );
        }
    }
    assert_eq!(expected.len(), 300);
    let reader = Reader::new(disk, JOURNAL, Executor::Threads, 0);
    let locations = expected.iter().map(|(location, _)| *location).collect();
    for (read, (_, payload)) in reader.read_many(locations, 0).await.into_iter().zip(&expected) {
        assert_eq!(read.unwrap(), payload);
    }
}

#[test]
fn refusals_name_the_reason() {
    let (disk, _) = six_records();
    let error = create(&disk, JOURNAL).unwrap_err().to_string();
    assert!(error.contains("holds records"), "{error}");
    let mut other = settings(JOURNAL_FILE_BYTES_MAX);
    other.journal = Uuid::nil();
    let error = open(Arc::new(disk.clone()), other, None, &mut |_, _, _| Ok(())).err().unwrap();
    assert!(error.to_string().contains("belongs to the journal 0000"), "{error}");
    let mut refuse = |_: RecordLocation, _: u8, _: &[u8]| Err("an unknown kind".to_owned());
    let error =
        open(Arc::new(disk), settings(JOURNAL_FILE_BYTES_MAX), None, &mut refuse).err().unwrap();
    assert!(error.to_string().ends_with("record at offset 4096: an unknown kind"), "{error}");
    let error = try_open(&MemoryDisk::new(), JOURNAL_FILE_BYTES_MAX).err().unwrap();
    assert!(matches!(error, JournalError::NoFile));
}

#[test]
fn a_record_with_unknown_flags_is_refused() {
    let (disk, all) = six_records();
    let (location, payload) = &all[5];
    let seed = record::ChecksumSeed::new(JOURNAL, JournalFileNumber(1));
    let batch = BatchId { sequence: 3, start: location.offset };
    let payload_bytes = location.payload_bytes;
    let mut stored = vec![0; record::stored_bytes(payload.len())];
    let header = record::RecordHeader { payload_bytes, kind: 9, flags: 0x81, batch };
    record::encode(&mut stored, 0, seed, header, payload);
    disk.open(&name(1)).unwrap().write_at(u64::from(location.offset), &stored).unwrap();
    let error = try_open(&disk, JOURNAL_FILE_BYTES_MAX).err().unwrap().to_string();
    assert!(error.contains("flags 0x81 of a newer format"), "{error}");
}

impl Reader {
    /// Reads the payload of one record.
    pub(crate) async fn read(&self, location: RecordLocation) -> Result<Bytes, ReadError> {
        Ok(self.read_many(vec![location], 0).await.remove(0)?.freeze())
    }
}
