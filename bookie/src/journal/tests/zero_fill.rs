//! Files that have zeros ahead of their records.

use super::files::{open_from, replay_start};
use super::*;
use crate::journal::zero_fill::LOW_LOAD_BATCHES;

/// The length of a file, which is no multiple of a block.
const JOURNAL_FILE: u32 = 40 * BLOCK + 100;

/// Returns a journal under low load, with three blocks of zeros ahead: in tests, four blocks are reserved at a time.
pub(super) fn with_zeros_ahead() -> (MemoryDisk, JournalWriter, Records) {
    let disk = MemoryDisk::new();
    create(&disk, JOURNAL).unwrap();
    let (mut writer, ..) = try_open(&disk, JOURNAL_FILE).unwrap();
    let mut all = Vec::new();
    for _ in 0..=LOW_LOAD_BATCHES {
        all.extend(commit(&mut writer, &payloads(&["alone"])).unwrap());
    }
    assert_eq!(bytes_ahead(&disk, &writer), [0; 3 * BLOCK as usize]);
    (disk, writer, all)
}

fn bytes_ahead(disk: &MemoryDisk, writer: &JournalWriter) -> Vec<u8> {
    let position = writer.position();
    read(disk, &position.file.to_string()).split_off(position.offset as usize)
}

#[test]
fn a_new_file_has_zeros_from_its_first_batch_on() {
    let (disk, mut writer, mut all) = with_zeros_ahead();
    // This batch stays in the buffer, and must not be written again in place of zeros.
    all.extend(commit(&mut writer, &[vec![1; 6000]]).unwrap());
    written(writer.commit(vec![Append::end_file(())])).unwrap();
    let syncs = disk.data_syncs();
    all.extend(commit(&mut writer, &payloads(&["in the second"])).unwrap());
    assert_eq!(disk.data_syncs(), syncs + 1);
    assert_eq!(bytes_ahead(&disk, &writer), [0; 3 * BLOCK as usize]);

    // Zeros are neither corruption in the first file, nor a torn tail in the second.
    let (_, shown, replayed) = reopen(&disk);
    assert_eq!((shown, replayed), (all, ReplayReport::default()));
}

#[test]
fn a_full_disk_takes_records_up_to_its_last_block_and_does_not_fail_the_journal() {
    let (disk, mut writer, mut all) = with_zeros_ahead();
    disk.set_capacity_bytes(Some((writer.position().offset + 5 * BLOCK) as usize));
    for _ in 0..5 {
        all.extend(commit(&mut writer, &payloads(&["fits"])).unwrap());
    }
    assert!(matches!(writer.commit(vec![append(b"waits", ())]), CommitOutcome::Unwritten(..)));
    disk.set_capacity_bytes(None);
    all.extend(commit(&mut writer, &payloads(&["waits"])).unwrap());
    assert_eq!(reopen(&disk).1, all);
}

#[test]
fn zeros_in_place_of_an_earlier_batch_are_corruption() {
    let (disk, mut writer, _) = with_zeros_ahead();
    let lost = writer.position().offset;
    commit(&mut writer, &payloads(&["lost"])).unwrap();
    commit(&mut writer, &payloads(&["later"])).unwrap();
    disk.open(&name(1)).unwrap().write_at(lost.into(), &[0; BLOCK as usize]).unwrap();
    assert_eq!(reopen(&disk).2.corruptions, [range(1, lost, lost + BLOCK)]);
}

#[test]
fn zeros_do_not_hide_that_a_file_is_older_than_the_index() {
    let (disk, mut writer, all) = with_zeros_ahead();
    let older = disk.copy();
    let older_end = writer.position().offset;
    commit(&mut writer, &[vec![0; 6000]]).unwrap();
    let start = replay_start(&writer);
    let lost = range(1, older_end, start.position.offset);
    assert_eq!(open_from(&older, &start).2.corruptions, [lost]);

    // A payload of zeros is no loss, even after a corrupt record that the index knows.
    disk.flip_bit(&name(1), all[3].0.offset as usize, 0);
    assert_eq!(open_from(&disk, &start).2, ReplayReport::default());
}
