//! Reads from the tail cache and from disk.

use std::time::Duration;

use inkfast_protocol::LedgerId;
use proptest::prelude::*;

use super::*;

/// So small that most records are read from disk.
const RECENT_BYTES: usize = 64 << 10;

/// Writes batches of payloads with these lengths. The `cache` keeps them in memory, if there is
/// one.
fn write(writer: &mut JournalWriter, batches: &[Vec<usize>], cache: Option<&Reader>) -> Records {
    let mut all = Records::new();
    for (number, sizes) in batches.iter().enumerate() {
        let byte = u8::try_from(number % 256).unwrap();
        let appends = sizes.iter().map(|size| append(&vec![byte; *size], vec![byte; *size]));
        let batch = written(writer.commit(appends.collect())).unwrap();
        if let Some(reader) = cache {
            reader.cache_batch(batch.position, &batch.bytes);
        }
        let written =
            batch.appends.into_iter().map(|durable| (durable.locations[0], durable.token));
        all.extend(written);
    }
    all
}

fn reader(disk: &MemoryDisk) -> Reader {
    Reader::new(Arc::new(disk.clone()), JOURNAL, Executor::Inline, RECENT_BYTES)
}

fn locations(records: &Records) -> Vec<RecordLocation> {
    records.iter().map(|(location, _)| *location).collect()
}

async fn assert_read(reader: &Reader, records: &Records) {
    let read = reader.read_many(locations(records), 0).await;
    assert_eq!(read.len(), records.len());
    for (read, (_, payload)) in read.into_iter().zip(records) {
        assert_eq!(read.unwrap(), payload);
    }
}

#[tokio::test]
async fn the_latest_batches_are_read_from_a_bounded_cache() {
    let (disk, mut writer) = new_journal();
    let reader = reader(&disk);
    let all = write(&mut writer, &vec![vec![1000, 1, 2000]; 50], Some(&reader));
    disk.fail_reads(&name(1), true);
    let mut in_memory = Records::new();
    for (location, payload) in all.iter().rev() {
        let Ok(read) = reader.read(*location).await else { break };
        assert_eq!(read, payload);
        in_memory.push((*location, payload.clone()));
    }
    assert_eq!(in_memory.len(), 3 * RECENT_BYTES / BLOCK as usize);
    assert_read(&reader, &in_memory).await;
    disk.fail_reads(&name(1), false);
    assert_read(&reader, &all).await;
}

#[tokio::test]
async fn payloads_that_are_read_together_share_one_allocation() {
    let (disk, mut writer) = new_journal();
    let reader = reader(&disk);
    let all = write(&mut writer, &[vec![10, 5000, 10], vec![10]], Some(&reader));
    let without = self::reader(&disk);
    for reader in [reader, without] {
        let wanted = [all[0].0, all[2].0, all[3].0];
        let read = reader.read_many(wanted.to_vec(), 0).await;
        let addresses: Vec<_> =
            read.into_iter().map(|read| read.unwrap().as_ptr().addr()).collect();
        assert_eq!(addresses[1..], [addresses[0] + 10, addresses[0] + 20]);
    }
}

#[tokio::test]
async fn adjacent_records_are_read_with_one_access() {
    let (disk, mut writer) = new_journal();
    let all = write(&mut writer, &[vec![100; 50], vec![30_000, 100, 3_000, 100]], None);
    let reader = reader(&disk);
    // This reads the header of the file.
    reader.read(all[0].0).await.unwrap();
    let before = disk.reads();
    assert_read(&reader, &all[..50].to_vec()).await;
    assert_eq!(disk.reads() - before, 1);
    // Not across a wide gap, and not backwards.
    let some = [0, 51, 53, 49].map(|index| all[index].clone()).to_vec();
    assert_read(&reader, &some).await;
    assert_eq!(disk.reads() - before, 4);

    let large = write(&mut writer, &[vec![400 << 10; 5]], None);
    assert_read(&reader, &large).await;
    assert_eq!(disk.reads() - before, 7);
}

#[tokio::test]
async fn a_corrupt_record_does_not_affect_its_neighbours() {
    let (disk, mut writer) = new_journal();
    let all = write(&mut writer, &[vec![100; 9]], None);
    let bad = all[4].0;
    disk.flip_bit(&name(1), bad.offset as usize + 30, 0);
    let read = reader(&disk).read_many(locations(&all), 0).await;
    for (read, (location, payload)) in read.into_iter().zip(&all) {
        match read {
            Ok(read) => assert_eq!(read, payload),
            Err(error) => {
                assert!(matches!(error, ReadError::Corrupt { offset, .. } if offset == bad.offset));
                assert_eq!(*location, bad);
            }
        }
    }
    // Neither does a record after the end of the file.
    let end = all[8].0.offset;
    disk.open(&name(1)).unwrap().set_len(end.into()).unwrap();
    let read = reader(&disk).read_many(locations(&all), 0).await;
    let bad: Vec<_> = (0..9).filter(|index| read[*index].is_err()).collect();
    assert_eq!(bad, [4, 8]);
    assert!(matches!(read[8], Err(ReadError::Corrupt { .. })));
}

#[tokio::test]
async fn a_stale_page_cache_is_bypassed() {
    let (disk, mut writer) = new_journal();
    let all = write(&mut writer, &[vec![100; 9]], None);
    let reader = reader(&disk);
    reader.read(all[0].0).await.unwrap();
    for victim in [0, 3, 8] {
        let (location, _) = all[victim];
        disk.corrupt_cache(&name(1), location.offset as usize + 9..location.offset as usize + 40);
        assert_read(&reader, &all).await;
    }
}

#[tokio::test]
async fn disk_errors_and_missing_files_are_not_reported_as_corruption() {
    let (disk, mut writer) = new_journal();
    let all = write(&mut writer, &[vec![100; 2]], None);
    let [before, after] = [reader(&disk), reader(&disk)];
    before.read(all[0].0).await.unwrap();
    disk.fail_reads(&name(1), true);
    for reader in [&before, &after] {
        for read in reader.read_many(locations(&all), 0).await {
            assert!(matches!(read, Err(ReadError::Log(JournalError::Io { .. }))), "{read:?}");
        }
    }
    disk.fail_reads(&name(1), false);
    disk.remove(&name(1)).unwrap();
    let read = after.read(all[0].0).await;
    assert!(matches!(read, Err(ReadError::Missing { .. })), "{read:?}");
}

#[tokio::test]
async fn long_reads_bypass_the_page_cache() {
    let (disk, mut writer) = new_journal();
    let all = write(&mut writer, &[vec![1000; 100]], None);
    let reader = reader(&disk);
    reader.read(all[0].0).await.unwrap();
    let begin = all[0].0.offset as usize;
    let end = all[99].0.end() as usize;
    disk.corrupt_cache(&name(1), begin..end);
    let before = disk.reads();
    // The range begins and ends within blocks.
    assert_read(&reader, &all[7..92].to_vec()).await;
    assert_eq!(disk.reads() - before, 1);
    // A short read uses the cache, and bypasses it only because the cache is stale.
    disk.corrupt_cache(&name(1), begin..end);
    assert_read(&reader, &all[..1].to_vec()).await;
    assert_eq!(disk.reads() - before, 3);
    // The former contents of a recycled buffer do not count as the end of a shorter file.
    assert_read(&reader, &all).await;
    disk.open(&name(1)).unwrap().set_len(all[50].0.offset.into()).unwrap();
    let read = reader.read_many(locations(&all), 0).await;
    assert!(read.iter().enumerate().all(|(index, read)| read.is_ok() == (index < 50)));
}

#[tokio::test(start_paused = true)]
async fn a_long_access_is_divided_beside_a_writer() {
    let (disk, mut writer) = new_journal();
    let all = write(&mut writer, &[vec![10_000; 100]], None);
    let reader = reader(&disk);
    assert_read(&reader, &all).await;
    assert_eq!(reader.throttle().completed_reads(), 1);
    tokio::time::advance(Duration::from_secs(1)).await;
    reader.throttle().on_written(4096, Duration::from_millis(1));
    assert_read(&reader, &all).await;
    assert_eq!(reader.throttle().completed_reads(), 1 + 2);
}

#[tokio::test(start_paused = true)]
async fn a_block_is_loaded_once_for_a_dense_read_or_many_accesses_of_several_ledgers() {
    let (disk, mut writer) = new_journal();
    let all = locations(&write(&mut writer, &[vec![1000; 200]], None));
    let reader = reader(&disk);
    reader.read(all[0]).await.unwrap();
    let loads = async |ledger: u8, count| {
        let records = all.iter().copied().skip(ledger.into()).step_by(10);
        let records: Vec<_> = records.take(count).collect();
        let before = disk.reads();
        let ledger = LedgerId::new(ledger.into()).unwrap();
        reader.note_dense_blocks(ledger, &records);
        reader.load_shared_blocks(ledger, &records).await;
        disk.reads() - before
    };
    assert_eq!([loads(1, 4).await, loads(1, 4).await], [0, 0]);
    assert_eq!([loads(1, 20).await, loads(2, 20).await], [1, 0]);
    // By now, the page cache may have evicted the block.
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!([loads(1, 2).await, loads(2, 2).await, loads(3, 2).await], [0, 0, 1]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn any_selection_of_records_is_read(
        batches in prop::collection::vec(prop::collection::vec(0_usize..9000, 1..8), 1..20),
        wanted: Vec<prop::sample::Index>,
        keep: bool,
    ) {
        let disk = MemoryDisk::new();
        create(&disk, JOURNAL).unwrap();
        let (mut writer, ..) = try_open(&disk, SEVERAL).unwrap();
        let reader = reader(&disk);
        let all = write(&mut writer, &batches, keep.then_some(&reader));
        let wanted: Records = wanted.iter().map(|index| index.get(&all).clone()).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            assert_read(&reader, &all).await;
            assert_read(&reader, &wanted).await;
        });
    }
}
